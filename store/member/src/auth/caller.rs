//! The identity of a request's sender.

use std::{fmt, sync::Arc};

use aws_lc_rs::digest::{SHA256, digest};
use http::{HeaderMap, Request as HttpRequest};
use store::Principal;
use tls::PeerInfo;
use tonic::Request;
use types::SpiffeId;

use crate::wire::deadline::Deadline;

/// The headers with the token: of gRPC clients, and of HTTP clients. Source: etcd `rpctypes/metadatafields.go`.
const TOKEN_FIELDS: [&str; 2] = ["token", "authorization"];
/// The header that a gRPC gateway sets on the requests that it forwards. The client certificate is then the gateway's,
/// and does not identify the user.
const GATEWAY_FIELD: &str = "grpcgateway-accept";
/// Longest token that is accepted, bytes. A JWT with a 4096-bit RSA signature is shorter.
const TOKEN_BYTES_MAX: usize = 8 << 10;

/// The sender of a request.
#[derive(Clone, Debug)]
pub(crate) enum Caller {
    /// This member's own control plane, which has authenticated its callers, or the member itself.
    ControlPlane,
    /// A client on the network, with or without an identity of the mesh.
    Client {
        /// The authenticated user.
        principal: Principal,
        /// The client's token or common name. It is kept for streams, which authenticate their caller again.
        credential: Option<Credential>,
        /// When the client stops waiting for this call.
        deadline: Option<Deadline>,
    },
}

impl Caller {
    /// The caller that access control attached to a request. Without one, the caller is anonymous.
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        let caller = request.extensions().get().cloned();
        caller.unwrap_or_else(|| {
            let deadline = request.extensions().get().copied();
            Self::Client { principal: Principal::Anonymous, credential: None, deadline }
        })
    }

    /// The user whose permissions apply.
    pub(crate) fn principal(&self) -> Principal {
        match self {
            Self::ControlPlane => Principal::Trusted,
            Self::Client { principal, .. } => principal.clone(),
        }
    }

    /// `NAMESPACE/NAME`, if grants decide what this caller may do.
    pub(crate) fn service_account(&self) -> Option<&Arc<str>> {
        match self {
            Self::ControlPlane => None,
            Self::Client { principal, .. } => principal.service_account(),
        }
    }

    /// The call's deadline.
    pub(crate) fn deadline(&self) -> Option<Deadline> {
        match self {
            Self::ControlPlane => None,
            Self::Client { deadline, .. } => *deadline,
        }
    }

    /// Sets the user after authenticating again.
    pub(crate) fn set_user(&mut self, user: Principal) {
        if let Self::Client { principal, .. } = self {
            *principal = user;
        }
    }

    /// Removes the deadline, for work that continues after the call has ended.
    pub(crate) fn clear_deadline(&mut self) {
        if let Self::Client { deadline, .. } = self {
            *deadline = None;
        }
    }

    pub(crate) fn is_client(&self) -> bool {
        matches!(self, Self::Client { .. })
    }
}

/// The principal of an identity that mTLS has verified.
pub(crate) fn principal_of(id: &SpiffeId) -> Principal {
    if id.is_administrator() {
        return Principal::Administrator;
    }
    // No grant can name an identity that is not a service account.
    let account =
        id.service_account().map_or_else(|| id.to_string(), |(namespace, name)| format!("{namespace}/{name}"));
    Principal::ServiceAccount(account.into())
}

/// What a user of the store authenticates with.
#[derive(Clone, Debug)]
pub(crate) enum Credential {
    /// The token that a login returned.
    Token(Token),
    /// The common name of the client certificate, which the listener has verified.
    CommonName(Arc<str>),
}

impl Credential {
    /// The credential in a request. A token takes precedence over a certificate. Marks the token's header as sensitive,
    /// so that `Debug` does not print it.
    pub(crate) fn of<B>(request: &mut HttpRequest<B>, client_cert_auth: bool) -> Option<Self> {
        if let Some(token) = Token::of(request.headers_mut()) {
            return Some(Self::Token(token));
        }
        if !client_cert_auth || request.headers().contains_key(GATEWAY_FIELD) {
            return None;
        }
        let peer = request.extensions().get::<PeerInfo>()?;
        peer.common_name.clone().map(Self::CommonName)
    }
}

/// A token. `Debug` prints only a fingerprint.
#[derive(Clone)]
pub(crate) struct Token(Arc<str>);

impl Token {
    fn of(headers: &mut HeaderMap) -> Option<Self> {
        for field in TOKEN_FIELDS {
            headers.get_mut(field).into_iter().for_each(|value| value.set_sensitive(true));
        }
        let value = TOKEN_FIELDS.into_iter().find_map(|field| headers.get(field))?;
        // A malformed token becomes the empty token, which is always rejected.
        let text = value.to_str().ok().filter(|text| text.len() <= TOKEN_BYTES_MAX).unwrap_or_default();
        Some(Self(text.strip_prefix("Bearer ").unwrap_or(text).into()))
    }

    pub(crate) fn text(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(")?;
        let fingerprint = digest(&SHA256, self.0.as_bytes());
        fingerprint.as_ref().iter().take(4).try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str("…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credential_of(fields: &[(&str, &str)], common_name: Option<&str>) -> Option<Credential> {
        let mut request = HttpRequest::new(());
        for (field, value) in fields {
            let field: http::HeaderName = field.parse().expect("a field");
            request.headers_mut().insert(field, value.parse().expect("a value"));
        }
        let addr = ([127, 0, 0, 1], 1).into();
        let common_name = common_name.map(Into::into);
        request.extensions_mut().insert(PeerInfo { common_name, ..PeerInfo::without_certificate(addr) });
        let credential = Credential::of(&mut request, true);
        for (field, value) in fields.iter().filter(|(field, _)| TOKEN_FIELDS.contains(field)) {
            let debug = format!("{:?} {credential:?}", request.headers().get(*field));
            assert!(!debug.contains(value) && credential.is_some(), "{debug}");
        }
        credential
    }

    #[test]
    fn a_token_takes_precedence_over_a_certificate() {
        let text = |credential: Option<Credential>| match credential {
            Some(Credential::Token(token)) => format!("token {}", token.text()),
            Some(Credential::CommonName(name)) => format!("name {name}"),
            None => "nothing".to_owned(),
        };
        assert_eq!(text(credential_of(&[("token", "aa.1")], Some("cn"))), "token aa.1");
        assert_eq!(text(credential_of(&[("authorization", "bb.2")], None)), "token bb.2");
        assert_eq!(text(credential_of(&[("authorization", "Bearer cc.3")], None)), "token cc.3");
        assert_eq!(text(credential_of(&[("token", "aa.1"), ("authorization", "bb.2")], None)), "token aa.1");
        assert_eq!(text(credential_of(&[], Some("cn"))), "name cn");
        assert_eq!(text(credential_of(&[("grpcgateway-accept", "*/*")], Some("cn"))), "nothing");
        assert_eq!(text(credential_of(&[], None)), "nothing");
        assert_eq!(text(credential_of(&[("token", &"x".repeat(TOKEN_BYTES_MAX + 1))], None)), "token ");
        let mut plain = HttpRequest::new(());
        assert!(Credential::of(&mut plain, true).is_none());
    }

    #[test]
    fn a_request_without_access_control_has_no_user() {
        assert_eq!(Caller::of(&Request::new(())).principal(), Principal::Anonymous);
    }
}
