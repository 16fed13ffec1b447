//! Hash policies: the key of a request for consistent hashing.
//!
//! - Hashes equal those of Envoy, so both kinds of proxies send a key to the same endpoint.

use std::net::IpAddr;

use filters::protobuf::XdsError;
use http::{HeaderName, HeaderValue, header::HOST};
use message::{RequestHead, known::COOKIE};
use proto::envoy::config::route::v3::route_action::{
    HashPolicy as WireHashPolicy,
    hash_policy::{Cookie, PolicySpecifier},
};
use twox_hash::XxHash64;

/// The part of a request that is hashed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashPolicy {
    /// All values of a header.
    Header(HeaderName),
    /// The request's method.
    Method,
    /// The path, with the query.
    Path,
    /// The value of a cookie. With `attributes`, a client without the cookie gets one, and the attributes follow its
    /// value in `set-cookie`.
    Cookie {
        /// The cookie's name.
        name: String,
        /// The attributes of a new cookie, such as `; Max-Age=60`.
        attributes: Option<String>,
    },
    /// The client's IP address.
    SourceIp,
    /// The first parameter with this name.
    QueryParameter(String),
}

/// The hash function of keys and endpoints.
pub fn xxhash(seed: u64, bytes: &[u8]) -> u64 {
    XxHash64::oneshot(seed, bytes)
}

/// The hash of a client's address.
pub fn hash_of_ip(client: IpAddr) -> u64 {
    xxhash(0, client.to_canonical().to_string().as_bytes())
}

impl HashPolicy {
    pub(super) fn compile(wire: WireHashPolicy) -> Result<Self, XdsError> {
        Ok(match wire.policy_specifier {
            Some(PolicySpecifier::Header(header)) if header.regex_rewrite.is_none() => match &*header.header_name {
                ":authority" => Self::Header(HOST),
                ":method" => Self::Method,
                ":path" => Self::Path,
                name => Self::Header(name.parse().map_err(|error| XdsError::invalid("header_name", error))?),
            },
            Some(PolicySpecifier::Cookie(cookie)) => {
                Self::Cookie { attributes: attributes(&cookie), name: cookie.name }
            }
            Some(PolicySpecifier::ConnectionProperties(connection)) if connection.source_ip => Self::SourceIp,
            Some(PolicySpecifier::QueryParameter(parameter)) => Self::QueryParameter(parameter.name),
            other => return Err(XdsError::Unsupported(format!("hash_policy {other:?}"))),
        })
    }

    /// The hash of a request, and the `set-cookie` header that its response needs. `None` if the request has no key.
    pub fn hash(&self, request: &RequestHead, client: impl FnOnce() -> IpAddr) -> Option<(u64, Option<HeaderValue>)> {
        let of_text = |text: &str| xxhash(0, text.as_bytes());
        let hash = match self {
            Self::Header(name) => {
                let mut values: Vec<_> = request.headers.get_all(name).collect();
                values.sort_unstable();
                (!values.is_empty()).then(|| values.into_iter().fold(0, xxhash))?
            }
            Self::Method => of_text(request.method.as_str()),
            Self::Path => of_text(request.uri.path_and_query()?.as_str()),
            Self::SourceIp => hash_of_ip(client()),
            Self::QueryParameter(name) => of_text(filters::query::parameter(request.uri.query()?, name)?),
            Self::Cookie { name, attributes } => {
                let Some(value) = cookie(request, name) else { return new_cookie(name, attributes.as_ref()?) };
                xxhash(0, value)
            }
        };
        Some((hash, None))
    }
}

/// The value of a cookie without its quotes, unless it is empty.
pub(crate) fn cookie<'a>(request: &'a RequestHead, name: &str) -> Option<&'a [u8]> {
    let mut pairs = request.headers.get_all(COOKIE).flat_map(|all| all.split(|byte| *byte == b';'));
    let value = pairs.find_map(|pair| pair.trim_ascii_start().strip_prefix(name.as_bytes())?.strip_prefix(b"="))?;
    let value = if let [b'"', inner @ .., b'"'] = value { inner } else { value };
    (!value.is_empty()).then_some(value)
}

/// The value is random. One from the connection, as in Envoy, would be the same for all users behind a load balancer.
fn new_cookie(name: &str, attributes: &str) -> Option<(u64, Option<HeaderValue>)> {
    let value = format!("{:016x}", rand::random::<u64>());
    let header = format!("{name}=\"{value}\"{attributes}").try_into().ok()?;
    Some((xxhash(0, value.as_bytes()), Some(header)))
}

fn attributes(cookie: &Cookie) -> Option<String> {
    let seconds = cookie.ttl?.seconds;
    let age = (seconds > 0).then(|| format!("; Max-Age={seconds}"));
    let path = (!cookie.path.is_empty()).then(|| format!("; Path={}", cookie.path));
    let others = cookie.attributes.iter().map(|attribute| match &*attribute.value {
        "" => format!("; {}", attribute.name),
        value => format!("; {}={value}", attribute.name),
    });
    Some(age.into_iter().chain(path).chain(others).chain(["; HttpOnly".to_owned()]).collect())
}

#[cfg(test)]
mod tests {
    use proto::{envoy::config::route::v3::route_action::hash_policy::CookieAttribute, google::protobuf::Duration};

    use super::*;

    #[test]
    fn a_new_cookie_gives_later_requests_the_hash_of_the_first() {
        for (seconds, expected) in [(60, " Max-Age=60; Path=/; Secure; HttpOnly"), (0, " Path=/; Secure; HttpOnly")] {
            let wire = Cookie {
                name: "id".to_owned(),
                ttl: Some(Duration { seconds, nanos: 0 }),
                path: "/".to_owned(),
                attributes: vec![CookieAttribute { name: "Secure".to_owned(), value: String::new() }],
            };
            let policy = HashPolicy::Cookie { attributes: attributes(&wire), name: wire.name };
            let hash = |cookies: &str| {
                let headers = [(COOKIE, cookies)].into_iter().collect();
                policy.hash(&RequestHead { headers, ..RequestHead::default() }, || [0; 4].into())
            };
            let Some((first, Some(set))) = hash("ids=1; id=") else { panic!("no cookie is set") };
            let (pair, attributes) = set.to_str().unwrap().split_once(';').unwrap();
            assert_eq!(attributes, expected);
            assert_eq!(hash(&format!("town=Köln; {pair}")), Some((first, None)));
        }
    }
}
