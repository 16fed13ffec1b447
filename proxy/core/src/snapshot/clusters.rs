//! Builds the clusters of a snapshot. A cluster is built again only if its configuration, its endpoints or one of its
//! secrets has changed.

use std::{
    mem,
    ops::Bound,
    sync::Arc,
    time::{Duration, Instant},
};

use filters::protobuf::unpack;
use proto::{envoy::config::endpoint::v3::ClusterLoadAssignment, google::protobuf::Any};
use types::names::ClusterName;
use xds::{ClusterConfig, Discovery, endpoints};

use super::{ResourceError, SnapshotBuilder, accepted::Active, same_name};
use crate::upstream::Cluster;

/// How long the routes of all namespaces wait for the first lookup of tenants' names.
const TENANT_LOOKUP_TIME: Duration = Duration::from_secs(2);
/// The name of each inbound cluster begins with this.
const INBOUND_PREFIX: &str = "inbound|";

impl SnapshotBuilder {
    pub(super) fn accept_cluster(&mut self, name: &str, any: &Any, now: Instant) -> Result<(), ResourceError> {
        let config = ClusterConfig::compile(unpack(any)?)?;
        same_name(name, &config.name)?;
        let deadline = if config.address_limits.is_some() {
            *self.tenant_deadline.get_or_insert(now + self.warming.min(TENANT_LOOKUP_TIME))
        } else {
            now + self.warming
        };
        self.remove_cluster(name);
        if let Some(name) = endpoints_name(&config) {
            self.endpoint_names.acquire(name);
        }
        config.secret_names().for_each(|name| self.secret_names.acquire(name));
        self.cluster_inputs.extend(inputs(&config));
        self.clusters.set(config.name.clone(), Some((Arc::new(config), deadline)));
        Ok(())
    }

    pub(super) fn remove_cluster(&mut self, name: &str) {
        let Some(old) = self.clusters.set(name.into(), None) else { return };
        if let Some(name) = endpoints_name(&old) {
            self.endpoint_names.release(name);
        }
        old.secret_names().for_each(|name| self.secret_names.release(name));
        for input in inputs(&old) {
            self.cluster_inputs.remove(&input);
        }
    }

    pub(super) fn accept_endpoints(&mut self, name: &str, any: &Any, _now: Instant) -> Result<(), ResourceError> {
        let wire: ClusterLoadAssignment = unpack(any)?;
        same_name(name, &wire.cluster_name)?;
        self.endpoints.insert(name.into(), Arc::new(endpoints(wire)?));
        self.mark_clusters_of(name);
        Ok(())
    }

    /// Lets the next build visit the clusters that use the load assignment or the secret with this name.
    pub(super) fn mark_clusters_of(&mut self, input: &str) {
        let users =
            self.cluster_inputs.range((input.into(), Arc::default())..).take_while(|(name, _)| **name == *input);
        self.clusters.pending.extend(users.map(|(_, cluster)| cluster.clone()));
    }

    /// Lets the next build visit the DNS clusters, after [`Self::endpoints_changed`].
    pub(crate) fn mark_dns_clusters(&mut self) {
        self.clusters.pending.extend(self.dns_clusters.names().cloned());
    }

    /// The inbound ports of the workload that no Service uses.
    pub(crate) fn unselected_ports(&self) -> impl Iterator<Item = u16> {
        self.inbound_clusters().filter_map(|config| config.unselected_port())
    }

    fn inbound_clusters(&self) -> impl Iterator<Item = &Arc<ClusterConfig>> {
        let following = self.clusters.newest.range::<str, _>((Bound::Included(INBOUND_PREFIX), Bound::Unbounded));
        following.take_while(|(name, _)| name.starts_with(INBOUND_PREFIX)).map(|(_, (config, _))| config)
    }

    /// Builds the clusters of the next snapshot, without dropping the removed ones yet. Removed and warming clusters
    /// stay pending.
    pub(super) fn build_clusters(&mut self, may_wait: &mut impl FnMut(Instant) -> bool) -> Active<Cluster> {
        let mut clusters = self.current.clusters.clone();
        let mut pending = mem::take(&mut self.clusters.pending);
        pending.retain(|name| {
            let Some((config, deadline)) = self.clusters.newest.get(name) else { return true };
            if let Discovery::Dns(dns) = &config.discovery {
                self.dns_clusters.resolve(name, dns);
            }
            let old = self.current.clusters.get(name);
            let cluster = match self.cluster(config, old) {
                Some(cluster) => cluster,
                None if may_wait(*deadline) => return true,
                None => self.cluster_builder.cluster(config, &Arc::default(), old),
            };
            if !uses_dns(config) {
                self.dns_clusters.stop(name);
            }
            clusters.insert(name.clone(), cluster);
            false
        });
        self.clusters.pending = pending;
        clusters
    }

    /// Drops the removed clusters, except those that `is_used` names. These keep getting their endpoints.
    pub(super) fn drop_clusters(
        &mut self,
        clusters: &mut Active<Cluster>,
        removed: &[Arc<str>],
        is_used: impl Fn(&str) -> bool,
    ) {
        for name in removed {
            if let Some(old) = self.current.clusters.get(name).filter(|_| is_used(name)) {
                clusters.extend(self.cluster(&old.config, Some(old)).map(|cluster| (name.clone(), cluster)));
            } else {
                clusters.remove(name);
                self.clusters.pending.remove(name);
                self.dns_clusters.stop(name);
            }
        }
    }

    /// The cluster of this configuration; `None` while its endpoints or its secrets are not known.
    fn cluster(&self, config: &Arc<ClusterConfig>, old: Option<&Arc<Cluster>>) -> Option<Arc<Cluster>> {
        if config.secret_names().any(|name| !self.secrets.contains_key(name)) {
            return None;
        }
        let endpoints = match &config.discovery {
            Discovery::Static(endpoints) => Some(endpoints.clone()),
            Discovery::Eds(service) => self.endpoints.get(service).cloned(),
            Discovery::Dns(dns) => self.dns_clusters.endpoints(&config.name, dns),
            // Each host gets a cluster of its own.
            Discovery::DynamicForwardProxy(_) => Some(Arc::default()),
        };
        let is_own = || {
            let host = ClusterName::parse(&config.name).and_then(ClusterName::host);
            self.inbound_clusters().flat_map(|inbound| &inbound.hosts).any(|own| Some(own.as_str()) == host)
        };
        endpoints.map(|endpoints| self.cluster_builder.cluster_of_host(config, &endpoints, old, is_own))
    }
}

pub(super) fn uses_dns(config: &ClusterConfig) -> bool {
    matches!(config.discovery, Discovery::Dns(_))
}

fn endpoints_name(config: &ClusterConfig) -> Option<&Arc<str>> {
    if let Discovery::Eds(name) = &config.discovery { Some(name) } else { None }
}

/// The name of the cluster's load assignment and of each of its secrets, paired with the cluster's own name.
fn inputs(config: &ClusterConfig) -> impl Iterator<Item = (Arc<str>, Arc<str>)> {
    endpoints_name(config).into_iter().chain(config.secret_names()).map(|input| (input.clone(), config.name.clone()))
}
