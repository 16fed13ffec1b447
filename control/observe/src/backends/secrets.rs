//! Redacts the credentials of backends from messages.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use resources::kinds::telemetry_backend::{AlertProtocol, BackendTarget};

use super::exporter::SettingsError;

/// The shortest value that is redacted. Shorter ones would match parts of ordinary words.
const LENGTH_MIN: usize = 4;

/// The values of headers and query parameters, which often are credentials, and the parts of a webhook's URL.
pub(super) struct Secrets(Vec<String>);

impl Secrets {
    pub(super) fn of(target: &BackendTarget) -> Self {
        let (url, headers) = match target {
            BackendTarget::Otlp { endpoint: url, headers }
            | BackendTarget::PrometheusRemoteWrite { url, headers }
            | BackendTarget::Alerts { url, headers, .. } => (url, headers),
            BackendTarget::File { .. } => return Self(Vec::new()),
        };
        // "Bearer TOKEN": a server may repeat only the token.
        let parts = headers.values().flat_map(|value| value.split_whitespace().chain([value.as_str()]));
        let query = url.split_once('?').map_or("", |(_, query)| query);
        let values = query.split('&').map(|parameter| parameter.split_once('=').map_or(parameter, |(_, value)| value));
        let is_webhook =
            matches!(target, BackendTarget::Alerts { protocol: AlertProtocol::Webhook | AlertProtocol::Slack, .. });
        // Slack has the credential in the path, and other services have it in the host name.
        let segments = url.split(['/', ':', '?']).skip(1).filter(|_| is_webhook);
        let mut secrets: Vec<_> =
            parts.chain(values).chain(segments).filter(|part| part.len() >= LENGTH_MIN).map(str::to_owned).collect();
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        Self(secrets)
    }

    /// The text without secrets.
    pub(super) fn redact(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, secret| text.replace(secret, types::secrets::REDACTED))
    }
}

/// Parses a URL. Credentials in it would appear in errors.
pub(super) fn url(text: &str) -> Result<Uri, SettingsError> {
    let uri: Uri = text.parse().map_err(|_| SettingsError::MalformedUrl)?;
    let authority = uri.authority().ok_or(SettingsError::NoHost)?;
    if authority.as_str().contains('@') {
        Err(SettingsError::CredentialsInUrl)
    } else if matches!(uri.scheme_str(), Some("http" | "https")) {
        Ok(uri)
    } else {
        Err(SettingsError::Scheme)
    }
}

/// Parses headers, and marks their values so that no library prints them.
pub(super) fn sensitive_headers(headers: &BTreeMap<String, String>) -> Result<HeaderMap, SettingsError> {
    let mut all = HeaderMap::new();
    for (name, value) in headers {
        let key = HeaderName::try_from(name).map_err(|_| SettingsError::HeaderName(name.clone()))?;
        let mut value = HeaderValue::try_from(value).map_err(|_| SettingsError::HeaderValue(name.clone()))?;
        value.set_sensitive(true);
        all.insert(key, value);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_that_a_server_echoes_are_redacted() {
        let headers = [("authorization".to_owned(), "Bearer s3cret".to_owned())].into();
        let secrets = Secrets::of(&BackendTarget::Otlp { endpoint: "http://a.test/?key=t0ken".to_owned(), headers });
        assert_eq!(secrets.redact("no route for /?key=t0ken"), "no route for /?key=(redacted)");
        assert_eq!(secrets.redact("s3cret is no valid token"), "(redacted) is no valid token");
        assert_eq!(secrets.redact("got Bearer s3cret"), "got (redacted)");
    }

    #[test]
    fn the_url_of_a_webhook_is_redacted() {
        let url = "https://hooks.test/T000/s3cret".to_owned();
        let secrets =
            Secrets::of(&BackendTarget::Alerts { url, headers: BTreeMap::new(), protocol: AlertProtocol::Slack });
        assert_eq!(secrets.redact("hooks.test:443: no /T000/s3cret"), "(redacted):443: no /(redacted)/(redacted)");
    }
}
