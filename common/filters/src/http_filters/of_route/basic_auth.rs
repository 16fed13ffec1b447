//! HTTP Basic authentication. Source: RFC 7617.
//!
//! The endpoint never gets the password, as in ingress-nginx.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderValue, StatusCode, header::WWW_AUTHENTICATE};
use message::known::AUTHORIZATION;
use proto::route as wire;

use super::{Decision, FilterRequest, HttpFilter};
use crate::{DenialReason, Htpasswd, LocalReply, protobuf::XdsError, ranges::Ranges};

#[derive(Clone, Debug)]
struct BasicAuth {
    users: Arc<Htpasswd>,
    www_authenticate: HeaderValue,
    exempt: Ranges,
}

/// A password that is not known to be right.
#[derive(derive_more::Debug)]
#[debug("PasswordCheck {{ .. }}")]
pub struct PasswordCheck {
    filter: BasicAuth,
    user: String,
    password: Vec<u8>,
}

pub(super) fn compile(wire: &wire::BasicAuth) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let users = Htpasswd::parse(&wire.htpasswd).map_err(|error| XdsError::invalid("htpasswd", error))?;
    let challenge = format!("Basic realm=\"{}\"", wire.realm.replace('\\', "\\\\").replace('"', "\\\""));
    let www_authenticate = challenge.try_into().map_err(|error| XdsError::invalid("realm", error))?;
    Ok(Arc::new(BasicAuth { users: Arc::new(users), www_authenticate, exempt: Ranges::compile(&wire.exempt_ranges)? }))
}

impl HttpFilter for BasicAuth {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let credentials = request.head.headers.get_str(AUTHORIZATION).and_then(credentials);
        request.head.headers.remove(AUTHORIZATION);
        match credentials {
            _ if self.exempt.contain(request.client()) => Decision::Continue,
            None => Decision::LocalReply(self.challenge()),
            Some((user, password)) if self.users.is_verified(&user, &password) => Decision::Continue,
            Some((user, password)) => Decision::Password(PasswordCheck { filter: self.clone(), user, password }),
        }
    }

    fn is_rechecked(&self) -> bool {
        true
    }
}

impl BasicAuth {
    fn challenge(&self) -> LocalReply {
        LocalReply {
            headers: [(WWW_AUTHENTICATE, self.www_authenticate.clone())].into_iter().collect(),
            ..LocalReply::denying(DenialReason::Password, "basic_auth_denied", StatusCode::UNAUTHORIZED, "Unauthorized")
        }
    }
}

/// The user and the password in an `Authorization` header.
fn credentials(header: &str) -> Option<(String, Vec<u8>)> {
    let (_, encoded) = header.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = STANDARD.decode(encoded.trim()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some((str::from_utf8(parts.next()?).ok()?.to_owned(), parts.next()?.to_vec()))
}

impl PasswordCheck {
    /// Whether the password is right. This may block for a second.
    pub fn verify(&self) -> bool {
        self.filter.users.verify(&self.user, &self.password)
    }

    /// The response if the password is wrong.
    pub fn challenge(&self) -> LocalReply {
        self.filter.challenge()
    }
}
