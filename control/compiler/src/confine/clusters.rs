//! Confines the resources that say how a proxy calls a host.
//!
//! A tenant's pod can relay a connection to any server. So the address of an endpoint does not decide which server a
//! proxy authenticates to. Only the names that the proxy accepts in the server's certificate decide that.

use std::sync::Arc;

use model::{Reason, Source};
use resources::{
    Id, Kind, Spec, StoredResource,
    kinds::destination_rule::{ClientTlsMode, DestinationRule},
};

use super::fields;
use crate::{
    mesh::{
        Host, Mesh, Snapshot,
        gateway_api::{NOT_PERMITTED, permit},
        namespace_trust::is_confined_in,
    },
    translate::source_of,
};

/// Removes those `rules` of a host that exceed the quota. Returns whether the proxies of `namespace` may get endpoints
/// of the host. They may not if they would call it without the TLS settings that a tenant has written, or if those
/// settings would misuse their identity.
pub(crate) fn confine_host(mesh: &Mesh, host: &Host, rules: &mut Vec<Arc<StoredResource>>, namespace: &str) -> bool {
    let exceeds_quota = |stored: &StoredResource| mesh.quota.excess_of_host(stored.id()).is_some();
    let has_tls = |stored: &StoredResource| {
        stored.withheld.is_some() || stored.spec().is_some_and(|rule: &DestinationRule| rule.tls_settings().count() > 0)
    };
    let is_unprotected = rules.iter().any(|rule| exceeds_quota(rule) && has_tls(rule));
    rules.retain(|rule| !exceeds_quota(rule));
    let mut policies = mesh.snapshot.attached_to_host(host);
    policies.retain(|stored| stored.id().kind == Kind::BackendTlsPolicy);
    let mut sources = rules.iter().chain([&host.stored]).map(Arc::as_ref).chain(policies);
    !is_unprotected
        && sources.all(|stored| {
            !exceeds_quota(stored)
                && fields::closure(stored, &Source::default(), namespace).is_none()
                && !(is_confined_in(&mesh.snapshot, stored, namespace)
                    && misused_identity(&mesh.snapshot, stored).is_some())
        })
}

/// Why the proxies of other namespaces must not accept the identities that a tenant's resource names.
pub(super) fn misused_identity(snapshot: &Snapshot, stored: &StoredResource) -> Option<Reason> {
    let id = stored.id();
    let is_permitted = |uri: &str| match uri.split('/').collect::<Vec<_>>()[..] {
        // Any Service of the namespace may have this identity. So the tenant needs a `ReferenceGrant` for all Services
        // there, and only such a grant covers the empty name.
        [_, _, _, "ns", namespace, "sa", _] => permit(snapshot, id, &Id::new(Kind::Service, namespace, "")).is_ok(),
        _ => false,
    };
    let uri = accepted_identities(stored).into_iter().find(|uri| !is_permitted(uri))?;
    let field = if id.kind == Kind::ServiceEntry { "spec.subjectAltNames" } else { "spec.trafficPolicy" };
    let message = format!(
        "the proxies of other namespaces get no endpoints of this host, because {uri} needs a ReferenceGrant for all \
         Services of its namespace"
    );
    let suggestion = "set exportTo: [\".\"], or ask an administrator".to_owned();
    Some(Reason { code: NOT_PERMITTED, suggestion, ..Reason::new(source_of(id).at(field), message) })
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
