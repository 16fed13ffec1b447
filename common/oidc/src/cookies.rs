//! The cookies of a login. Source: RFC 6265.

use http::{HeaderMap, HeaderValue, header::SET_COOKIE};

use crate::LoginError;

/// Browsers store 4,096 bytes for the name and the value of a cookie.
const CHUNK_BYTES: usize = 3_900;
const CHUNKS_MAX: usize = 8;
/// The beginning of the names of all cookies of logins.
const PREFIX: &str = "meshstore-login-";
/// Browsers let neither a sibling domain nor a plaintext response set a cookie with this prefix.
const HOST_ONLY: &str = "__Host-";
/// Browsers let no plaintext response set a cookie with this prefix.
const SECURE_ONLY: &str = "__Secure-";

/// Where browsers reach a site, such as `https://shop.example.com`.
#[derive(Clone, Debug)]
pub struct Origin(pub String);

/// The cookies of one request, and those that its response sets. A long value is split over several cookies.
pub struct Cookies {
    /// The site that the browser has requested.
    pub origin: Origin,
    received: Vec<(String, String)>,
    /// The `Set-Cookie` headers for the response.
    pub changes: HeaderMap,
}

impl Cookies {
    /// Begins the name of a cookie that the browser sends to all hosts of a domain, after the browser's own prefix.
    pub const DOMAIN_PREFIX: &str = "meshstore-login-domain-";

    /// `headers`: the values of the request's `Cookie` headers.
    pub fn new<'a>(origin: Origin, headers: impl Iterator<Item = &'a [u8]>) -> Self {
        let pairs = headers.flat_map(|header| header.split(|byte| *byte == b';')).filter(|pair| Self::is_own(pair));
        let pairs = pairs.filter_map(|pair| str::from_utf8(pair.trim_ascii()).ok()?.split_once('='));
        let received = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { origin, received, changes: HeaderMap::new() }
    }

    /// Whether a `NAME=VALUE` of a `Cookie` header belongs to a login.
    pub fn is_own(pair: &[u8]) -> bool {
        has_prefix(pair, HOST_ONLY, PREFIX) || Self::is_of_domain(pair)
    }

    /// Whether a `NAME=VALUE` of a `Cookie` header belongs to a login that spans a domain.
    pub fn is_of_domain(pair: &[u8]) -> bool {
        has_prefix(pair, SECURE_ONLY, Self::DOMAIN_PREFIX)
    }

    /// The value of any cookie of this host whose name begins with `start`.
    pub(crate) fn find(&self, start: &str) -> Option<&str> {
        let start = self.prefixed(start, None);
        let found = self.received.iter().find(|(name, value)| name.starts_with(&start) && !value.is_empty());
        found.map(|(_, value)| value.as_str())
    }

    /// The value that the browser has sent. Empty if it has none. Without a `domain`, a cookie is for this host only.
    pub fn get(&self, name: &str, domain: Option<&str>) -> String {
        (0..CHUNKS_MAX).map_while(|index| self.chunk(name, domain, index)).collect()
    }

    /// Stores a value in base64 for this many seconds. An empty value deletes the cookie.
    ///
    /// # Errors
    /// [`LoginError::TooLarge`].
    pub fn set(&mut self, name: &str, domain: Option<&str>, mut value: &str, seconds: u64) -> Result<(), LoginError> {
        if value.len() > CHUNK_BYTES * CHUNKS_MAX {
            return Err(LoginError::TooLarge);
        }
        let secure = if self.is_secure() { "; Secure" } else { "" };
        let scope = domain.map_or_default(|domain| format!("; Domain={domain}"));
        for index in 0..CHUNKS_MAX {
            let (chunk, rest) = value.split_at_checked(CHUNK_BYTES).unwrap_or((value, ""));
            value = rest;
            if chunk.is_empty() && self.chunk(name, domain, index).is_none() {
                continue;
            }
            let seconds = if chunk.is_empty() { 0 } else { seconds };
            // With `Strict`, the browser would not send the cookie when the provider redirects it back.
            let header = format!(
                "{}-{index}={chunk}{scope}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}",
                self.prefixed(name, domain)
            );
            if let Ok(header) = HeaderValue::try_from(header) {
                self.changes.append(SET_COOKIE, header);
            }
        }
        Ok(())
    }

    fn chunk(&self, name: &str, domain: Option<&str>, index: usize) -> Option<&str> {
        let wanted = format!("{}-{index}", self.prefixed(name, domain));
        self.received.iter().find(|(name, _)| *name == wanted).map(|(_, value)| value.as_str())
    }

    fn prefixed(&self, name: &str, domain: Option<&str>) -> String {
        let (of_browser, own) = if domain.is_some() { (SECURE_ONLY, Self::DOMAIN_PREFIX) } else { (HOST_ONLY, PREFIX) };
        format!("{}{own}{name}", if self.is_secure() { of_browser } else { "" })
    }

    /// Whether the browser uses HTTPS.
    pub fn is_secure(&self) -> bool {
        self.origin.0.starts_with("https://")
    }
}

fn has_prefix(pair: &[u8], of_browser: &str, own: &str) -> bool {
    let pair = pair.trim_ascii();
    pair.strip_prefix(of_browser.as_bytes()).unwrap_or(pair).starts_with(own.as_bytes())
}

#[cfg(test)]
impl Cookies {
    pub(crate) fn of_new_browser() -> Self {
        Self::new(Origin("https://shop.test".to_owned()), std::iter::empty())
    }

    /// The cookies of the browser's next request.
    pub(crate) fn returned(&self) -> Self {
        Self::new(self.origin.clone(), self.changes.values().map(HeaderValue::as_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_value_is_split_and_a_shorter_one_deletes_the_rest() {
        let long = "x".repeat(10_000);
        let mut first = Cookies::of_new_browser();
        first.set("a", None, &long, 60).unwrap();
        assert!(first.changes.values().all(|header| header.len() < 4096 && header.as_bytes().starts_with(b"__Host-")));
        let mut second = first.returned();
        assert_eq!(second.get("a", None), long);
        second.set("a", None, "short", 60).unwrap();
        let is_deleted = second.changes.values().map(|header| header.to_str().unwrap().contains("Max-Age=0"));
        assert_eq!(is_deleted.collect::<Vec<_>>(), [false, true, true]);
        assert!(second.set("a", None, &long.repeat(4), 60).is_err());
    }
}
