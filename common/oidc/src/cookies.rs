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
    /// `headers`: the values of the request's `Cookie` headers.
    pub fn new<'a>(origin: Origin, headers: impl Iterator<Item = &'a [u8]>) -> Self {
        let pairs = headers.flat_map(|header| header.split(|byte| *byte == b';')).filter(|pair| Self::is_own(pair));
        let pairs = pairs.filter_map(|pair| str::from_utf8(pair.trim_ascii()).ok()?.split_once('='));
        let received = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { origin, received, changes: HeaderMap::new() }
    }

    /// Whether a `NAME=VALUE` of a `Cookie` header belongs to a login.
    pub fn is_own(pair: &[u8]) -> bool {
        let pair = pair.trim_ascii();
        pair.strip_prefix(HOST_ONLY.as_bytes()).unwrap_or(pair).starts_with(PREFIX.as_bytes())
    }

    /// The value that the browser has sent. Empty if it has none.
    pub fn get(&self, name: &str) -> String {
        (0..CHUNKS_MAX).map_while(|index| self.chunk(name, index)).collect()
    }

    /// Stores a value in base64 for this many seconds. An empty value deletes the cookie.
    ///
    /// # Errors
    /// [`LoginError::TooLarge`].
    pub fn set(&mut self, name: &str, mut value: &str, seconds: u64) -> Result<(), LoginError> {
        if value.len() > CHUNK_BYTES * CHUNKS_MAX {
            return Err(LoginError::TooLarge);
        }
        let secure = if self.is_secure() { "; Secure" } else { "" };
        for index in 0..CHUNKS_MAX {
            let (chunk, rest) = value.split_at_checked(CHUNK_BYTES).unwrap_or((value, ""));
            value = rest;
            if chunk.is_empty() && self.chunk(name, index).is_none() {
                continue;
            }
            let seconds = if chunk.is_empty() { 0 } else { seconds };
            // With `Strict`, the browser would not send the cookie when the provider redirects it back.
            let header = format!(
                "{}={chunk}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}",
                self.full_name(name, index)
            );
            if let Ok(header) = HeaderValue::try_from(header) {
                self.changes.append(SET_COOKIE, header);
            }
        }
        Ok(())
    }

    fn chunk(&self, name: &str, index: usize) -> Option<&str> {
        let wanted = self.full_name(name, index);
        self.received.iter().find(|(name, _)| *name == wanted).map(|(_, value)| value.as_str())
    }

    fn full_name(&self, name: &str, index: usize) -> String {
        format!("{}{PREFIX}{name}-{index}", if self.is_secure() { HOST_ONLY } else { "" })
    }

    fn is_secure(&self) -> bool {
        self.origin.0.starts_with("https://")
    }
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
        first.set("a", &long, 60).unwrap();
        assert!(first.changes.values().all(|header| header.len() < 4096 && header.as_bytes().starts_with(b"__Host-")));
        let mut second = first.returned();
        assert_eq!(second.get("a"), long);
        second.set("a", "short", 60).unwrap();
        let is_deleted = second.changes.values().map(|header| header.to_str().unwrap().contains("Max-Age=0"));
        assert_eq!(is_deleted.collect::<Vec<_>>(), [false, true, true]);
        assert!(second.set("a", &long.repeat(4), 60).is_err());
    }
}
