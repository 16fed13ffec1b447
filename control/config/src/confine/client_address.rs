//! Keeps a tenant from choosing the client address that another namespace's workload sees.
//!
//! A sidecar takes that address from the `x-forwarded-for` of a gateway, and its policies decide by it. A `ReferenceGrant` lets a
//! tenant call the workload, but not from any address. For its own backends a tenant may change the header, as snippets often do.

use model::{Action, Destination, HttpRoute, PolicyKind, Reason, Target};
use types::names::fold_header_name;

use super::Confinement;
use crate::mesh::gateway_api::NOT_PERMITTED;

/// Applications behind Istio's gateways read the second header.
const HEADERS: [&str; 2] = ["x-forwarded-for", "x-envoy-external-address"];
/// What nginx's `$proxy_add_x_forwarded_for` is translated to.
const UNCHANGED: &str = "%REQ(x-forwarded-for)%";

impl Confinement<'_> {
    /// Why the route is closed, if a tenant changes the header for a backend or a mirror in another namespace.
    pub(super) fn forged_client_address(self, route: &HttpRoute) -> Option<Reason> {
        let Action::Forward(backends) = &route.action else { return None };
        route.all_policies().filter(|policy| changes_header(&policy.kind)).find_map(|policy| {
            let namespace = &self.tenant(&policy.source)?.id().namespace;
            let is_foreign = |called: &&Destination| {
                let host = self.mesh.registry.resolve(&called.host, self.namespace);
                host.is_some_and(|host| host.namespace() != namespace)
            };
            let targets = backends.iter().filter_map(|backend| match &backend.target {
                Target::Destination(destination) => Some(destination),
                _ => None,
            });
            let mirrors = route.all_policies().filter(|policy| matches!(*policy.kind, PolicyKind::Mirror(..)));
            let foreign = targets.chain(mirrors.filter_map(|mirror| mirror.kind.destination())).find(is_foreign)?;
            let message = format!(
                "a tenant cannot change {} for {}, which is in another namespace",
                HEADERS.join(" or "),
                foreign.host
            );
            Some(Reason { code: NOT_PERMITTED, ..Reason::new(policy.source.clone(), message) })
        })
    }
}

fn changes_header(policy: &PolicyKind) -> bool {
    let PolicyKind::RequestHeaders(changes) = policy else { return false };
    let written = changes
        .set
        .iter()
        .chain(&changes.add)
        .filter(|(name, value)| !name.eq_ignore_ascii_case(HEADERS[0]) || *value != UNCHANGED);
    written.map(|(name, _)| name).chain(&changes.remove).any(|name| HEADERS.contains(&&*fold_header_name(name)))
}
