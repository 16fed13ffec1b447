//! Which namespace owns a host name. A tenant may route a host only if its namespace owns the host, or if the owner
//! shares it.
//!
//! - The oldest claim wins. A wildcard claims all names below it, so it owns the names that have no older claim.
//! - A namespace keeps its claim for as long as any of its resources has the host.
//! - `*` claims nothing.
//! - Ownership never restricts an administrator.

use std::time::SystemTime;

use resources::{
    Claim, Claims, Id, Kind, Resource, StoredResource, covers,
    kinds::gateway::{Gateway, allowed_host},
};

use super::{Snapshot, namespace_trust::is_confined_in, parents::host_key};

/// The names that claim a host: the host itself, and each wildcard above it.
pub(crate) fn claiming_names(host: &str) -> impl Iterator<Item = String> {
    let wildcards = host.match_indices('.').map(|(dot, _)| format!("*{}", &host[dot..]));
    (!host.starts_with('*')).then(|| host.to_owned()).into_iter().chain(wildcards)
}

/// The ports to which browsers send the requests for every host of a gateway.
pub(crate) const WEB_PORTS: [u16; 2] = [80, 443];

/// Whether a listener on this port would get the web requests for the hosts of other namespaces.
///
/// A listener for plain TCP takes all connections of its port. The same holds for TLS on the port of HTTP, because a
/// passthrough for `*` also gets the connections without TLS.
pub(crate) fn takes_web_port(port: u32, is_plain_tcp: bool, has_tls: bool) -> bool {
    let [http, https] = WEB_PORTS.map(u32::from);
    port == http && (is_plain_tcp || has_tls) || port == https && is_plain_tcp
}

/// The resource with the oldest claim to a host, among the Ingresses or Gateways that `competes` accepts.
pub(super) fn oldest_claim<'a>(
    snapshot: &'a Snapshot,
    kind: Kind,
    host: &str,
    competes: impl Fn(&'a StoredResource) -> bool,
) -> Option<&'a StoredResource> {
    let mut oldest = None;
    for name in claiming_names(host) {
        for stored in snapshot.attached(&host_key(kind, &name)) {
            let age = (stored.claim(&name), stored.creation(), stored.created);
            if oldest.as_ref().is_none_or(|(known, _)| age < *known) && competes(stored) {
                oldest = Some((age, stored));
            }
        }
    }
    oldest.map(|(_, stored)| stored)
}

impl Snapshot {
    /// The claims of `next`, a version of a resource that is written at the time `now`, and that has no claims yet.
    /// `earlier` is the version that it replaces, if that was valid.
    pub fn claims_of(&self, next: &StoredResource, earlier: Option<(&Resource, &Claims)>, now: SystemTime) -> Claims {
        let earlier = earlier.filter(|(resource, _)| resource.has_proxies_of(&next.resource));
        let kept = earlier.map_or_default(|(resource, _)| resource.claimed_hosts());
        let is_synced = next.resource.is_from_kubernetes();
        let update = (next.created != next.modified && (is_synced || next.is_by_editor))
            .then(|| Claim { time: is_synced.then(|| types::rfc3339(now)), revision: next.modified.get() });
        let claim = |host: &str| {
            if kept.contains(host) {
                return earlier?.1.get(host).cloned();
            }
            let own = update.clone().unwrap_or_else(|| next.claim(host));
            let inherited = claiming_names(host).filter_map(|name| self.claim_of_namespace(&next.resource, &name));
            Some(inherited.fold(own, Ord::min)).filter(|claim| *claim != next.claim(host))
        };
        next.resource.claimed_hosts().into_iter().filter_map(|host| claim(&host).map(|claim| (host, claim))).collect()
    }

    /// The claim to a name that the namespace of `resource` already has at the same proxies.
    fn claim_of_namespace(&self, resource: &Resource, name: &str) -> Option<Claim> {
        let all = self.attached_index(&host_key(resource.id.kind, name));
        let found = all
            .values()
            .find(|one| one.id().namespace == resource.id.namespace && one.resource.has_proxies_of(resource));
        found.map(|stored| stored.claim(name))
    }
}

/// The Istio Gateway that owns a host at some proxy.
#[derive(Clone, Copy)]
pub(crate) struct GatewayOwner<'a> {
    pub(crate) id: &'a Id,
    spec: &'a Gateway,
}

impl<'a> GatewayOwner<'a> {
    /// Finds the Gateway with the oldest claim to `host`. `competes` says whether the proxy serves a Gateway.
    pub(crate) fn of(
        snapshot: &'a Snapshot,
        host: &str,
        competes: impl Fn(&StoredResource, &Gateway) -> bool,
    ) -> Option<Self> {
        let competes = |stored: &StoredResource| stored.spec().is_some_and(|spec| competes(stored, spec));
        let stored = oldest_claim(snapshot, Kind::Gateway, host, competes)?;
        Some(Self { id: stored.id(), spec: stored.spec()? })
    }

    /// The most specific entries of `hosts` that cover the host, each after the namespace of its Gateway. A Gateway
    /// counts if its author has authority over the owner, or over the proxies in `proxy_namespace`.
    pub(crate) fn entries(
        self,
        snapshot: &'a Snapshot,
        host: &str,
        proxy_namespace: &str,
        competes: impl Fn(&StoredResource, &Gateway) -> bool,
    ) -> Vec<(&'a str, &'a str)> {
        let mut entries = Vec::new();
        for name in claiming_names(host) {
            for stored in snapshot.attached(&host_key(Kind::Gateway, &name)) {
                let namespace = stored.id().namespace.as_str();
                let counts = namespace == proxy_namespace || !is_confined_in(snapshot, stored, &self.id.namespace);
                let spec = stored.spec::<Gateway>().filter(|spec| counts && competes(stored, spec));
                let all = spec.into_iter().flat_map(|spec| &spec.servers).flat_map(|server| &server.hosts);
                let has_name = |entry: &&String| {
                    entry.strip_suffix(&name).is_some_and(|rest| rest.is_empty() || rest.ends_with('/'))
                };
                entries.extend(all.filter(has_name).map(|entry| (namespace, entry.as_str())));
            }
            if !entries.is_empty() {
                break;
            }
        }
        entries
    }

    /// Whether the Gateway is in `namespace`, or the `hosts` of its servers give the host to that namespace by name.
    pub(crate) fn assigns(self, host: &str, namespace: &str) -> bool {
        let entries = self.spec.servers.iter().flat_map(|server| &server.hosts);
        let mut named = entries.filter_map(|entry| entry.split_once('/'));
        self.id.namespace == namespace || named.any(|(name, pattern)| name == namespace && covers(pattern, host))
    }

    /// Whether the `hosts` of its servers let `namespace` route the host.
    pub(crate) fn admits(self, host: &str, namespace: &str) -> bool {
        let entries = self.spec.servers.iter().flat_map(|server| &server.hosts);
        let mut shared = entries.filter_map(|entry| allowed_host(entry, &self.id.namespace, namespace));
        self.id.namespace == namespace || shared.any(|pattern| covers(pattern, host))
    }
}
