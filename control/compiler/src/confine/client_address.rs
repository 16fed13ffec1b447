//! Keeps a tenant from choosing the client address that another namespace's workload sees.
//!
//! A sidecar takes that address from the `x-forwarded-for` of a gateway, and its policies decide by it. A
//! `ReferenceGrant` lets a tenant call the workload, but not from any address. For its own backends a tenant may change
//! the header, as snippets often do.

use model::{AuthProtocol, Backend, Destination, HttpRoute, PolicyKind, Reason};
use types::names::fold_header_name;

use super::Confinement;
use crate::mesh::gateway_api::NOT_PERMITTED;

/// Applications behind Istio's gateways read the second header.
const HEADERS: [&str; 2] = ["x-forwarded-for", "x-envoy-external-address"];
/// What nginx's `$proxy_add_x_forwarded_for` is translated to.
const UNCHANGED: &str = "%REQ(x-forwarded-for)%";

impl Confinement<'_> {
    /// Why the route is closed, if a tenant changes the header for a service in another namespace.
    pub(super) fn forged_client_address(self, route: &HttpRoute) -> Option<Reason> {
        route.all_policies().filter(|policy| changes_header(&policy.kind)).find_map(|policy| {
            let namespace = &self.tenant(&policy.source)?.id().namespace;
            let is_foreign = |called: &&Destination| {
                let host = self.mesh.registry.resolve(&called.host, self.namespace);
                host.is_some_and(|host| host.namespace() != namespace)
            };
            let targets = route.backends().iter().filter_map(Backend::destination);
            let mirrors = route.all_policies().filter(|policy| matches!(*policy.kind, PolicyKind::Mirror(..)));
            let foreign = match &*policy.kind {
                PolicyKind::ExternalAuth(auth) => Some(&auth.service).filter(is_foreign),
                _ => targets.chain(mirrors.filter_map(|mirror| mirror.kind.destination())).find(is_foreign),
            }?;
            let message = format!(
                "a tenant cannot change {} for {}, which is in another namespace",
                HEADERS.join(" or "),
                foreign.host
            );
            Some(Reason { code: NOT_PERMITTED, ..Reason::new(policy.source.clone(), message) })
        })
    }
}

/// Whether a policy changes the header of the request, or that of its own authorization check.
fn changes_header(policy: &PolicyKind) -> bool {
    let is_protected = |name: &String| HEADERS.contains(&&*fold_header_name(name));
    let forges = |(name, value): (&String, &String)| {
        is_protected(name) && (!name.eq_ignore_ascii_case(HEADERS[0]) || value != UNCHANGED)
    };
    match policy {
        PolicyKind::RequestHeaders(changes) => {
            changes.set.iter().chain(&changes.add).any(forges) || changes.remove.iter().any(is_protected)
        }
        PolicyKind::ExternalAuth(auth) => {
            matches!(&auth.protocol, AuthProtocol::Http(http) if http.added_headers.iter().any(forges))
        }
        _ => false,
    }
}
