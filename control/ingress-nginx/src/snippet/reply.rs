//! Translates the directives that respond without a backend: `return`, and a `rewrite` that redirects.

use http::uri::Authority;
use model::{Action, PathRewrite, Redirect};

use super::format_of;

/// A response of the gateway itself.
#[derive(Clone, Debug)]
pub struct Reply {
    /// A redirect, or a response with a fixed status.
    pub action: Action,
    /// The format of its `Location`, for a URL that a [`Redirect`] cannot express.
    pub location: Option<String>,
}

impl Reply {
    pub(super) fn status(status: u32) -> Self {
        Self { action: Action::status(status), location: None }
    }

    /// Reads the arguments of a `return`. `pattern` is the expression for the path that has the groups `$1` to `$9`.
    pub(super) fn of_return(arguments: &[&str], pattern: Option<&str>) -> Option<Self> {
        let (status, text) = match *arguments {
            [url] if is_url(url) => (302, url),
            [status] => (status.parse().ok()?, ""),
            [status, text] => (status.parse().ok()?, text),
            _ => return None,
        };
        match status {
            ..200 | 600.. => None,
            // For status 444, nginx closes the connection without a response. The gateway responds with 403 instead.
            444 => Some(Self::status(403)),
            _ if text.is_empty() || [204, 304].contains(&status) => Some(Self::status(status)),
            301..=303 | 307 | 308 => Self::with_variables(status, text)
                .or_else(|| Self::with_groups(status, text, pattern.unwrap_or(PathRewrite::WHOLE_PATH), true)),
            _ if text.contains('$') => None,
            _ => Some(Self { action: Action::Respond { status, body: Some(text.as_bytes().into()) }, location: None }),
        }
    }

    /// A `rewrite` whose `pattern` matches the whole path. `None` unless the rewrite redirects.
    pub fn of_rewrite(pattern: &str, target: &str, flags: &[&str]) -> Option<Self> {
        let status = match flags {
            ["permanent"] => 301,
            ["redirect"] => 302,
            _ if is_url(target) => 302,
            _ => return None,
        };
        // nginx appends the request's query, unless the target ends with a question mark.
        let url = target.strip_suffix('?').unwrap_or(target);
        Self::with_groups(status, url, pattern, url != target).or_else(|| Self::with_variables(status, url))
    }

    /// A redirect to a URL with variables such as `$request_uri`. nginx makes a path absolute.
    fn with_variables(status: u32, url: &str) -> Option<Self> {
        let origin = if url.starts_with('/') { "$scheme://$best_http_host" } else { "" };
        Some(Self { location: Some(format_of(&format!("{origin}{url}"))?), ..Self::status(status) })
    }

    /// A redirect to a URL whose path may have `$uri` and the groups of `pattern`.
    fn with_groups(status: u32, url: &str, pattern: &str, drops_query: bool) -> Option<Self> {
        let without_query = url.strip_suffix("$is_args$args");
        let mut redirect =
            Redirect { status, drops_query: drops_query && without_query.is_none(), ..Redirect::default() };
        let mut path = without_query.unwrap_or(url);
        if let Some((scheme, rest)) = path.split_once("://").filter(|_| is_url(url)) {
            redirect.scheme = scheme.replace("$scheme", "");
            let after_own_host =
                ["$host", "$http_host", "$best_http_host"].into_iter().find_map(|variable| rest.strip_prefix(variable));
            let (host, after_host) = rest.split_at(rest.find(['/', '$', '?']).unwrap_or(rest.len()));
            path = after_own_host.unwrap_or(after_host);
            if after_own_host.is_none() {
                // After a dot or a hyphen, a capture group would be a part of the redirect's host, which cannot be
                // translated.
                redirect.host = host.parse::<Authority>().ok().filter(|_| !host.ends_with(['.', '-']))?.to_string();
            }
        }
        let substitution = substitution(&path.replace("$uri", "$0"))?;
        types::Substitution::new(types::Regex::parse(pattern, types::RegexUse::Rewrite).ok()?, &substitution).ok()?;
        redirect.path = Some(PathRewrite::Regex { pattern: pattern.to_owned(), substitution });
        Some(Self { action: Action::Redirect(redirect), location: None })
    }
}

/// Whether nginx takes the target of a `rewrite` or a `return` for a whole URL.
pub fn is_url(target: &str) -> bool {
    ["http://", "https://", "$scheme://"].iter().any(|scheme| target.starts_with(scheme))
}

/// RE2's replacement text for a path. `None` if the path has other variables than groups.
fn substitution(path: &str) -> Option<String> {
    let is_path = path.is_empty() || path.starts_with(['/', '$', '?']);
    let is_printable = path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    let has_only_groups = path.split('$').skip(1).all(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
    (is_path && is_printable && has_only_groups).then(|| path.replace('$', "\\"))
}
