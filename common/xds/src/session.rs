//! Session persistence: a cookie or a header names the endpoint that has served a client's first request.
//!
//! Unlike with consistent hashing, a new endpoint takes no session from another one. The proxy keeps no state, so each
//! replica decides alike. The value is no secret, and grants nothing: a client that forges it only chooses among its
//! route's endpoints.
//!
//! A server may set the same header itself, as an MCP server does. The proxy then wraps the server's value into its
//! own, and restores it in each request. Source: Envoy's envelope sessions.

use std::time::SystemTime;

use filters::protobuf::{XdsError, unpack};
use http::{HeaderName, HeaderValue, header::SET_COOKIE};
use message::{Headers, RequestHead};
use proto::{google::protobuf::Any, route as wire};
use types::unix_seconds;

use crate::cluster::cookie;

/// The session persistence of one route.
#[derive(Debug)]
pub struct SessionPersistence {
    settings: wire::SessionPersistence,
    /// The header that carries the session. `None` if a cookie carries it.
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

    /// Takes the session out of a request that has got this route. The server's own value replaces a wrapped one, also
    /// in an expired session. That precedes the filters, so that policies read the same value as the server.
    pub fn receive(&self, request: &mut RequestHead) {
        let Some(session) = self.session_of(request) else { return };
        match (&self.header, &session.server_value) {
            (Some(header), Some(value)) => request.headers.insert(header, value),
            // An MCP server would reject a session that it has not issued.
            (Some(header), None) => request.headers.remove(header),
            (None, _) => {}
        }
        request.extensions.insert(Received { name: self.settings.name.clone(), session });
    }

    /// The key of the endpoint that a request's session names. `None` without a session, or if it has expired.
    pub fn endpoint_of(&self, request: &RequestHead, now: SystemTime) -> Option<u64> {
        self.session_of(request).filter(|session| self.is_live(session, now)).map(|session| session.key)
    }

    /// Gives the client a session with the endpoint that has this key, unless it has one. A value that the server has
    /// set is always wrapped. A session keeps its start, so a server that repeats its value does not prolong it.
    pub fn respond(&self, request: &RequestHead, key: u64, now: SystemTime, response: &mut Headers) {
        let session = self.received(request);
        let continued = session.filter(|session| session.key == key && self.is_live(session, now));
        let of_response = self.header.as_ref().and_then(|header| response.get(header));
        if continued.is_some() && of_response.is_none() {
            return;
        }
        let own = format!("{key:016x}.{}", continued.map_or_else(|| unix_seconds(now), |session| session.began));
        let wire::SessionPersistence { name, cookie_attributes, .. } = &self.settings;
        let Some(header) = &self.header else {
            return response.append(SET_COOKIE, format!("{name}={own}{cookie_attributes}"));
        };
        let value = match of_response.or_else(|| session?.server_value.as_deref()) {
            Some(of_server) => [own.as_bytes(), b".", of_server].concat(),
            None => own.into_bytes(),
        };
        response.insert(header, value);
    }

    fn received<'a>(&self, request: &'a RequestHead) -> Option<&'a Session> {
        let received = request.extensions.get::<Received>()?;
        (received.name == self.settings.name).then_some(&received.session)
    }

    fn session_of(&self, request: &RequestHead) -> Option<Session> {
        self.received(request).cloned().or_else(|| match &self.header {
            Some(name) => Session::parse(request.headers.get(name)?),
            None => Session::parse(cookie(request, &self.settings.name)?),
        })
    }

    fn is_live(&self, session: &Session, now: SystemTime) -> bool {
        let lifetime = self.settings.lifetime_seconds;
        lifetime == 0 || unix_seconds(now).saturating_sub(session.began) < lifetime
    }
}

/// What a client sends: `KEY.BEGAN`, or `KEY.BEGAN.SERVER_VALUE`.
#[derive(Clone)]
struct Session {
    key: u64,
    /// Seconds since the Unix epoch.
    began: u64,
    server_value: Option<Vec<u8>>,
}

impl Session {
    fn parse(value: &[u8]) -> Option<Self> {
        let mut parts = value.splitn(3, |byte| *byte == b'.');
        let mut text = || str::from_utf8(parts.next()?).ok();
        let key = u64::from_str_radix(text().filter(|key| key.len() == 16)?, 16).ok()?;
        let began = text()?.parse().ok()?;
        Some(Self { key, began, server_value: parts.next().map(<[u8]>::to_vec) })
    }
}

/// Stored in a request's extensions, because the request may be routed again after its header was restored.
#[derive(Clone)]
struct Received {
    /// The name of the cookie or the header.
    name: String,
    session: Session,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_header() -> SessionPersistence {
        let settings = wire::SessionPersistence { lifetime_seconds: 60, ..Default::default() };
        SessionPersistence { settings, header: Some(HeaderName::from_static("x-session")) }
    }

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(seconds)
    }

    #[test]
    fn a_session_names_its_endpoint_until_it_expires() {
        let persistence = by_header();
        let mut request = RequestHead::default();
        assert_eq!(persistence.endpoint_of(&request, at(100)), None);
        persistence.respond(&RequestHead::default(), 7, at(100), &mut request.headers);
        assert_eq!([99, 159, 160].map(|now| persistence.endpoint_of(&request, at(now))), [Some(7), Some(7), None]);
    }

    /// The endpoint 7 responds at the time 120. `#` stands for the zeros of a key, and `-` for no header.
    #[test]
    fn the_value_of_the_server_is_wrapped_and_restored() {
        let headers = |value: &str| -> Headers {
            (value != "-").then(|| ("x-session", value.replace('#', &"0".repeat(15)))).into_iter().collect()
        };
        for (case, sent, server_gets, server_sets, client_gets) in [
            ("new", "-", "-", "a.b", "#7.120.a.b"),
            ("continued", "#7.100.a.b", "a.b", "-", "-"),
            ("repeated", "#7.100.a", "a", "a", "#7.100.a"),
            ("expired", "#7.10.a", "a", "-", "#7.120.a"),
            ("vanished endpoint", "#8.100.a", "a", "-", "#7.120.a"),
            ("no value of the server", "#7.100", "-", "-", "-"),
            ("wrapped twice", "#7.100.#8.100.a", "#8.100.a", "-", "-"),
            ("short key", "7.100.a", "7.100.a", "-", "#7.120"),
            ("overflow", "#7.99999999999999999999.a", "#7.99999999999999999999.a", "-", "#7.120"),
        ] {
            let persistence = by_header();
            let mut request = RequestHead { headers: headers(sent), ..RequestHead::default() };
            // A filter may have the request routed again.
            persistence.receive(&mut request);
            persistence.receive(&mut request);
            assert_eq!(request.headers.joined(), headers(server_gets).joined(), "{case}");
            let mut response = headers(server_sets);
            persistence.respond(&request, 7, at(120), &mut response);
            assert_eq!(response.joined(), headers(client_gets).joined(), "{case}");
        }
    }
}
