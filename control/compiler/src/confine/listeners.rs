//! Confines the filter chains and the filters of a proxy's listeners.
//!
//! The policies of a tenant select only the proxies of its own namespace. Two kinds need more than that. A script runs
//! code, and an API product is in the gateways of all namespaces.

use std::sync::Arc;

use model::{ApiProduct, Cause, ChainAction, Feature, Filter, FilterKind, Listener, Source, Traffic};
use resources::{StoredResource, covers, kinds::editor_grant::EditorGrant};

use super::{Call, Confined, Confinement};
use crate::{mesh::namespace_trust::is_by_tenant, translate::resource_of};

/// The most bytes of tenants' scripts in all filter chains of a proxy. A tenant also chooses the number of chains.
const COPIED_BYTES_MAX: usize = 4 << 20;

impl<'a> Confinement<'a> {
    /// Confines all listeners of the proxy together, because their scripts share a limit.
    pub(crate) fn listeners(self, mut listeners: Vec<Listener>) -> Vec<Confined<Listener>> {
        for listener in &mut listeners {
            for chain in &mut listener.chains {
                if let ChainAction::Forward { hosts, backends } = &mut chain.action {
                    self.confine_backends(backends, Call { hosts, ..Call::default() }, &mut Vec::new());
                }
            }
            listener.filters.iter_mut().for_each(|filter| self.confine_filter(filter));
        }
        self.confine_scripts(&mut listeners);
        listeners.into_iter().map(Confined).collect()
    }

    fn confine_filter(self, filter: &mut Filter) {
        if let Some(reason) = self.closure(&filter.source) {
            filter.close(Cause::Unenforceable, &reason.message);
        }
        if filter.kind.destination().is_some()
            && let Some(destination) = Arc::make_mut(&mut filter.kind).destination_mut()
            && let Err(reason) = self.confine_destination(destination, Call::default())
        {
            filter.close(Cause::Unenforceable, &reason.message);
        }
        if matches!(*filter.kind, FilterKind::ApiProduct(_))
            && let FilterKind::ApiProduct(product) = Arc::make_mut(&mut filter.kind)
        {
            self.confine_product(product, &filter.source);
        }
    }

    /// Marks a tenant's API product as confined. In a namespace with tenants, it also lists the product's hosts that no
    /// `EditorGrant` covers.
    fn confine_product(self, product: &mut ApiProduct, source: &Source) {
        let grants = self.mesh.snapshot.all_in::<EditorGrant>(source.names().0);
        let grants: Vec<_> = grants.filter_map(|grant| grant.spec::<EditorGrant>()).collect();
        product.is_confined = self.tenant(source).is_some();
        if !grants.is_empty() || self.any_tenant(source).is_some() {
            let is_granted = |host: &str| grants.iter().flat_map(|grant| &grant.hostnames).any(|own| covers(own, host));
            product.ungranted_hosts = product.hosts.iter().filter(|host| !is_granted(host)).cloned().collect();
        }
    }

    /// Closes the scripts of tenants for which the proxy has no sandbox, or that exceed its limit.
    fn confine_scripts(self, listeners: &mut [Listener]) {
        let mut open = Vec::new();
        let mut bytes = 0;
        for listener in &mut *listeners {
            let for_requests = listener.chains.iter().filter(|chain| chain.carries(Traffic::Requests));
            let copies = if listener.shares_filters { 1 } else { for_requests.count() };
            for filter in &mut listener.filters {
                let FilterKind::Script(script) = &*filter.kind else { continue };
                if filter.closed.is_some() || self.any_tenant(&filter.source).is_none() {
                    continue;
                }
                if self.client.has(Feature::ScriptSandbox) {
                    bytes += copies * script.code.len();
                    open.push(filter);
                } else {
                    filter.close(Cause::Unsupported, "this proxy has no sandbox for the script");
                }
            }
        }
        for filter in open.into_iter().filter(|_| bytes > COPIED_BYTES_MAX) {
            let message = "the scripts of the namespace are too large for a proxy with so many ports or TLS hosts";
            filter.close(Cause::Unenforceable, message);
        }
        listeners.iter_mut().for_each(drop_unreachable_scripts);
    }

    /// The resource of a source, if a tenant has written it. Unlike for [`Self::tenant`], that may be a tenant of the
    /// proxy's own namespace.
    fn any_tenant(self, source: &Source) -> Option<&'a StoredResource> {
        let snapshot = &self.mesh.snapshot;
        resource_of(snapshot, source).map(Arc::as_ref).filter(|stored| is_by_tenant(snapshot, stored))
    }
}

/// Drops the scripts that follow a closed script, which fails every request. This bounds the cost of the scripts beyond
/// a quota.
fn drop_unreachable_scripts(listener: &mut Listener) {
    let mut is_reachable = true;
    listener.filters.retain(|filter| {
        if !matches!(*filter.kind, FilterKind::Script(_)) {
            return true;
        }
        let is_kept = is_reachable;
        is_reachable &= filter.closed.is_none();
        is_kept
    });
}

#[cfg(test)]
mod tests {
    use resources::kinds::api::ApiProduct;

    use super::*;
    use crate::{
        CompiledMesh, ResourceType,
        testing::{gateway, istio, mesh, trust_domain},
    };

    #[test]
    fn an_editors_product_gains_no_host_when_the_last_grant_is_deleted() {
        let text = istio("Gateway", "web", "servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]")
            + "---\n{apiVersion: meshstore.io/v1, kind: ApiProduct, metadata: {name: a}, spec: {hosts: [a.test]}}";
        for (is_by_editor, expected) in [(false, 1), (true, 2)] {
            let mut snapshot = mesh(&text);
            let stored = StoredResource::clone(snapshot.all::<ApiProduct>().next().unwrap().0);
            snapshot.replace(StoredResource { is_by_editor, ..stored });
            let config = CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(&gateway(), None);
            let listener = &config.resources(ResourceType::Listener).get("0.0.0.0_80").unwrap().body.value;
            // The second copy of the host is in `ungranted_hosts`.
            assert_eq!(String::from_utf8_lossy(listener).matches("a.test").count(), expected);
        }
    }
}
