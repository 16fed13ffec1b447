//! Keeps a tenant from using the identity of another namespace's proxy.
//!
//! A tenant's pod can relay a connection to any server. So the address of an endpoint does not decide which server a
//! proxy authenticates to. Only the names that the proxy accepts in the server's certificate decide that.

use model::Reason;
use resources::{Id, Kind, Spec, StoredResource, kinds::destination_rule::ClientTlsMode};

use crate::{
    mesh::{
        Snapshot,
        gateway_api::{NOT_PERMITTED, permit},
    },
    translate::source_of,
};

/// Whether a `DestinationRule` or a `ServiceEntry` chooses a caller's certificate, or the servers that get it.
pub(crate) fn directs_identity(stored: &StoredResource) -> bool {
    names_certificate(stored) || !accepted_identities(stored).is_empty()
}

/// Why the proxies of other namespaces must not follow the TLS settings of a tenant's resource.
pub(crate) fn misuse_of_identity(snapshot: &Snapshot, stored: &StoredResource) -> Option<Reason> {
    let id = stored.id();
    let is_permitted = |uri: &str| match uri.split('/').collect::<Vec<_>>()[..] {
        // Any Service may have this identity. Only a grant for all Services covers the empty name.
        [_, _, _, "ns", namespace, "sa", _] => permit(snapshot, id, &Id::new(Kind::Service, namespace, "")).is_ok(),
        _ => false,
    };
    let cause = if names_certificate(stored) {
        "the mode MUTUAL would choose their client certificate".to_owned()
    } else {
        let uri = accepted_identities(stored).into_iter().find(|uri| !is_permitted(uri))?;
        format!("{uri} needs a ReferenceGrant for all Services of its namespace")
    };
    let field = if id.kind == Kind::ServiceEntry { "spec.subjectAltNames" } else { "spec.trafficPolicy" };
    let message = format!("the proxies of other namespaces get no endpoints of this host, because {cause}");
    let suggestion = "set exportTo: [\".\"], or ask an administrator".to_owned();
    Some(Reason { code: NOT_PERMITTED, suggestion, ..Reason::new(source_of(id).at(field), message) })
}

/// The Secret or the file of a client certificate belongs to the caller.
fn names_certificate(stored: &StoredResource) -> bool {
    let Spec::DestinationRule(rule) = &stored.resource.spec else { return false };
    rule.tls_settings().any(|tls| tls.mode == ClientTlsMode::Mutual)
}

/// The SPIFFE IDs that callers accept in the mesh's mutual TLS.
fn accepted_identities(stored: &StoredResource) -> Vec<&String> {
    let mut names: Vec<_> = match &stored.resource.spec {
        Spec::ServiceEntry(entry) => entry.subject_alt_names.iter().collect(),
        Spec::DestinationRule(rule) => rule
            .tls_settings()
            .filter(|tls| tls.mode == ClientTlsMode::IstioMutual)
            .flat_map(|tls| &tls.subject_alt_names)
            .collect(),
        _ => Vec::new(),
    };
    names.retain(|name| types::SpiffeId::parse(name).is_ok());
    names
}
