//! The filters by which an Envoy rejects what our proxy rejects without any configuration.

use model::{CallerMatch, Condition, FilterChain, MeshClients, RequestMatch, StringMatch, TlsMode};
use types::TrustDomain;

use super::{Level, NamedFilter, authorization::denying};
use crate::encode::tls::identities_outside;

/// Policies compare methods exactly, but many applications ignore their case.
pub(in crate::encode) fn deny_lower_case_methods() -> NamedFilter {
    let method = RequestMatch::Header(":method".to_owned(), StringMatch::Regex(".*[a-z].*".to_owned()));
    denying(Level::Http, "method-in-lower-case", &Condition::Always(true), &Condition::Match(method))
}

/// Denies the connections whose certificate names an identity that its CA may not issue. `None` if no such name could
/// matter on this chain.
///
/// - A peer's certificate may have an identity of another trust domain besides its own. Envoy would copy all of them
///   into `x-forwarded-client-cert`.
/// - A certificate of a gateway's client CA may have an identity of the mesh. A policy would match it as a principal.
pub(in crate::encode) fn deny_foreign_identities(
    chain: &FilterChain,
    has_policies: bool,
    own: &TrustDomain,
) -> Option<NamedFilter> {
    let expression = match &chain.tls.as_ref()?.mode {
        TlsMode::Mesh(MeshClients::Peer(trust_domain)) => identities_outside(trust_domain),
        TlsMode::Edge { clients: Some(_), .. } if has_policies => {
            format!(r"(?i)\C*spiffe://{}/\C*", own.as_str().replace('.', r"\."))
        }
        TlsMode::Mesh(_) | TlsMode::Edge { .. } => return None,
    };
    // Envoy matches a principal against each SAN, and against the subject.
    let identity = Condition::Match(CallerMatch::Identity(StringMatch::Regex(expression)));
    Some(denying(Level::Network, "identity-from-the-wrong-ca", &identity, &Condition::Always(true)))
}
