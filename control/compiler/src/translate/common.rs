//! Values that several APIs write in the same way.

use filters::Htpasswd;
use model::{BasicAuth, Reason, Source, StringMatch};
use resources::{Id, kinds::secret::Secret};

use super::source_of;
use crate::mesh::Snapshot;

/// Basic authentication by the htpasswd file in a Secret, which the field `source` names.
pub(crate) fn basic_auth(snapshot: &Snapshot, secret: &Id, realm: &str, source: &Source) -> Result<BasicAuth, Reason> {
    let error = |message| Reason::new(source.clone(), message);
    let found = snapshot.secret(&secret.namespace, &secret.name).and_then(Secret::htpasswd);
    let htpasswd = found.ok_or_else(|| error(format!("there is no {secret} with the key \"auth\"")))?;
    Htpasswd::parse(&htpasswd).map_err(|why| error(format!("{secret} is invalid: {why}")))?;
    Ok(BasicAuth { realm: realm.to_owned(), secret: source_of(secret), htpasswd, exempt_ranges: Vec::new() })
}

/// Adds a query parameter with the request's URL to the format of a sign-in URL, unless it has that parameter.
pub(crate) fn with_return_url(format: &str, parameter: &str) -> String {
    if format.split(['?', '&']).skip(1).any(|pair| pair.split('=').next() == Some(parameter)) {
        return format.to_owned();
    }
    let separator = if format.contains('?') { '&' } else { '?' };
    format!("{format}{separator}{parameter}=%REQ(:scheme)%://%REQ(:authority)%%REQ(:path)%")
}

/// Matches an origin that may have wildcards. Browsers write an origin in lower case, and without the default port of
/// its scheme.
pub(super) fn origin_match(origin: &str) -> StringMatch {
    let origin = origin.to_ascii_lowercase();
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    match origin.strip_suffix(default_port).unwrap_or(&origin) {
        "*" => StringMatch::Regex(".*".to_owned()),
        origin if origin.contains('*') => StringMatch::Regex(origin.replace('.', r"\.").replace('*', "[^/:]+")),
        origin => StringMatch::Exact(origin.to_owned()),
    }
}
