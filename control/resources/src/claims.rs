//! The host names that a resource claims, and since when. The oldest claim to a host decides which namespace owns it.
//!
//! The age of the resource is not enough. A tenant could add another team's host to an old resource, and would then own
//! that host. A team would also lose its host when it renames a resource. So the store records the claims that have
//! another age than their resource.

use std::collections::BTreeSet;

use crate::{
    Claim, Creation, MESH, Resource, Spec, StoredResource,
    kinds::{
        gateway::Server,
        ingress::{ALIASES_MAX, NGINX_PREFIX, named_class, www_twin},
    },
    selects,
};

impl Resource {
    /// The hosts of an Ingress with their aliases, of one of Istio's Gateways, of a `VirtualService` for a gateway, or
    /// of a `ServiceEntry`. Other kinds claim none.
    pub fn claimed_hosts(&self) -> BTreeSet<String> {
        match &self.spec {
            Spec::ServiceEntry(entry) => entry.hosts.iter().cloned().collect(),
            Spec::Gateway(gateway) => gateway.servers.iter().flat_map(Server::host_names).map(str::to_owned).collect(),
            // A host without a dot is the short name of a Service, so it is not claimed.
            Spec::VirtualService(service) if service.gateways.iter().any(|name| name != MESH) => {
                service.hosts.iter().filter(|host| host.contains('.')).cloned().collect()
            }
            Spec::Ingress(ingress) => {
                let annotation =
                    |name| self.annotations.get(&format!("{NGINX_PREFIX}{name}")).map_or("", |text| text.trim());
                let hosts = || ingress.rules.iter().map(crate::kinds::ingress::IngressRule::domain);
                let aliases = annotation("server-alias").split(',').map(str::trim).filter(|alias| !alias.is_empty());
                let has_twins = annotation("from-to-www-redirect").starts_with(['t', 'T', '1']);
                let twins = hosts().filter(|_| has_twins).filter_map(www_twin);
                hosts().chain(aliases.take(ALIASES_MAX)).map(str::to_owned).chain(twins).collect()
            }
            _ => BTreeSet::new(),
        }
    }

    /// Whether all proxies that get the version `next` had this version, too. A claim that no proxy has seen must not
    /// count as old.
    pub fn has_proxies_of(&self, next: &Self) -> bool {
        match (&self.spec, &next.spec) {
            (Spec::ServiceEntry(old), Spec::ServiceEntry(new)) => {
                old.export_to == new.export_to || old.export_to == ["*"]
            }
            (Spec::Gateway(old), Spec::Gateway(new)) => selects(&old.selector, &new.selector),
            (Spec::VirtualService(old), Spec::VirtualService(new)) => {
                old.export_to == new.export_to
                    && old.gateways.iter().any(|name| name != MESH && new.gateways.contains(name))
            }
            _ => named_class(self) == named_class(next),
        }
    }
}

impl StoredResource {
    /// This resource's claim to `host`. Unless the store has recorded one, the claim is as old as the resource.
    pub fn claim(&self, host: &str) -> Claim {
        self.claims.get(host).cloned().unwrap_or_else(|| {
            let time = if let Creation::Timestamp(time) = self.creation() { Some(time.to_owned()) } else { None };
            Claim { time, revision: self.created.get() }
        })
    }
}
