//! Session persistence: a cookie or a header names the endpoint that has served a client's first request.
//!
//! Unlike with consistent hashing, a new endpoint takes no session from another one. The proxy keeps no state, so each
//! replica decides alike. The value is no secret, and grants nothing: a client that forges it only chooses among its
//! route's endpoints.

use std::time::{SystemTime, UNIX_EPOCH};

use filters::protobuf::{XdsError, unpack};
use http::{HeaderName, HeaderValue, header::SET_COOKIE};
use message::{Headers, RequestHead};
use proto::{google::protobuf::Any, route as wire};

use crate::cluster::cookie;

/// The session persistence of one route.
#[derive(Debug)]
pub struct SessionPersistence {
    settings: wire::SessionPersistence,
    /// `None` for a cookie.
    header: Option<HeaderName>,
}

impl SessionPersistence {
    /// Its key in a route's `typed_filter_metadata`.
    pub const NAME: &str = "meshstore.session_persistence";

    pub(crate) fn compile(config: &Any) -> Result<Box<Self>, XdsError> {
        let settings: wire::SessionPersistence = unpack(config)?;
        // The name of a cookie is a token, too.
        let name = settings.name.parse().map_err(|error| XdsError::invalid("name", error))?;
        HeaderValue::from_str(&settings.cookie_attributes)
            .map_err(|error| XdsError::invalid("cookie_attributes", error))?;
        Ok(Box::new(Self { header: settings.is_header.then_some(name), settings }))
    }

    /// The key of the endpoint that a request's session names. `None` without a session, or if it has expired.
    pub fn endpoint_of(&self, request: &RequestHead, now: SystemTime) -> Option<u64> {
        let value = match &self.header {
            Some(name) => request.headers.get(name),
            None => cookie(request, &self.settings.name),
        };
        let (key, began) = str::from_utf8(value?).ok()?.split_once('.')?;
        let age = unix_seconds(now).saturating_sub(began.parse().ok()?);
        let lifetime = self.settings.lifetime_seconds;
        u64::from_str_radix(key, 16).ok().filter(|_| lifetime == 0 || age < lifetime)
    }

    /// Gives the client of a response a new session with the endpoint that has this key.
    pub fn begin(&self, key: u64, now: SystemTime, response: &mut Headers) {
        let value = format!("{key:016x}.{}", unix_seconds(now));
        let wire::SessionPersistence { name, cookie_attributes, .. } = &self.settings;
        match &self.header {
            Some(header) => response.insert(header, value),
            None => response.append(SET_COOKIE, format!("{name}={value}{cookie_attributes}")),
        }
    }
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_names_its_endpoint_until_it_expires() {
        let settings = wire::SessionPersistence { lifetime_seconds: 60, ..Default::default() };
        let persistence = SessionPersistence { settings, header: Some(HeaderName::from_static("x-session")) };
        let at = |seconds| UNIX_EPOCH + std::time::Duration::from_secs(seconds);
        let mut request = RequestHead::default();
        assert_eq!(persistence.endpoint_of(&request, at(100)), None);
        persistence.begin(7, at(100), &mut request.headers);
        assert_eq!([99, 159, 160].map(|now| persistence.endpoint_of(&request, at(now))), [Some(7), Some(7), None]);
    }
}
