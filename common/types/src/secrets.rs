//! The one list of the headers and query parameters that carry credentials.
//!
//! Taps, access logs and spans apply it to requests. The crate `resources` applies it to the configuration, where it
//! decides what is redacted, what is encrypted at rest, and what a rollback does not replace.

/// What is shown instead of a secret. It is not valid base64.
pub const REDACTED: &str = "(redacted)";

/// A name with one of these words belongs to a credential.
const CREDENTIAL_WORDS: [&str; 7] = ["authorization", "cookie", "token", "secret", "password", "api-key", "apikey"];

/// Whether a header or a query parameter with this name carries a credential.
pub fn is_credential(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('_', "-");
    CREDENTIAL_WORDS.iter().any(|word| name.contains(word))
}

/// Replaces the credentials in the query of a request target or URL.
pub fn redact_query(target: &mut String) {
    let Some((path, query)) = target.split_once('?') else { return };
    // Only together with `state` is `code` an authorization code. Source: RFC 6749, section 4.1.2.
    let is_oauth_callback = query.split('&').any(|pair| pair.starts_with("state="));
    let redact = |pair: &str| match pair.split_once('=') {
        Some((name, value)) if is_credential(name) || is_jwt(value) || (is_oauth_callback && name == "code") => {
            format!("{name}={REDACTED}")
        }
        _ => pair.to_owned(),
    };
    *target = format!("{path}?{}", query.split('&').map(redact).collect::<Vec<_>>().join("&"));
}

/// A JWT is recognized by its form, because the caller's proxy does not know which parameters the callee reads.
fn is_jwt(value: &str) -> bool {
    // The header and the payload are JSON objects, and in base64 the character `{` begins with `e`.
    let is_json_object = |part: &str| part.len() >= 16 && part.starts_with('e');
    value.split('.').count() == 3 && value.split('.').take(2).all(is_json_object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_credentials_of_a_query_are_redacted() {
        for (target, expected) in [
            ("/token", "/token"),
            ("/?code=DE&host=eu.example.com&flag", "/?code=DE&host=eu.example.com&flag"),
            ("/?a=1&access_token=abc&API_KEY=k", "/?a=1&access_token=(redacted)&API_KEY=(redacted)"),
            ("/?t=eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhbm4ifQ.c2ln", "/?t=(redacted)"),
            ("https://a/?code=abc&state=1", "https://a/?code=(redacted)&state=1"),
        ] {
            let mut redacted = target.to_owned();
            redact_query(&mut redacted);
            assert_eq!(redacted, expected);
        }
    }
}
