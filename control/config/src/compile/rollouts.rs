//! Splits the traffic of a Service between the two versions of its `Rollout`.
//!
//! - Each version has a cluster, in every phase. So a step changes only weights, and both clusters are warm before it.
//! - A cluster is named after its version, not its role. Otherwise the next rollout would replace the endpoints of the canary
//!   before the routes, and briefly send it all traffic.
//! - It applies to the finished routes, so that it covers every kind of route. One that names a subset stays as it is.

use proto::envoy::config::route::v3::{
    Route, WeightedCluster, route::Action, route_action::ClusterSpecifier, weighted_cluster::ClusterWeight,
};
use resources::kinds::{rollout::RolloutState, workload_entry::WorkloadEntry};
use types::names::{ClusterName, VERSION_SUBSET_PREFIX};

use super::{names::outbound_cluster, routes::WeightedClusters, wire::number};
use crate::mesh::{
    Host, Mesh,
    rollouts::{ready_endpoints, state_of_host, version_of},
};

/// One of the two versions of a rollout.
#[derive(Clone, Copy)]
pub(super) struct RolloutVersion<'a> {
    own: &'a str,
    stable: &'a str,
    canary: &'a str,
}

impl<'a> RolloutVersion<'a> {
    pub(super) fn both(RolloutState { stable, canary, .. }: &'a RolloutState) -> [Self; 2] {
        [stable, canary].map(|own| Self { own, stable, canary })
    }

    /// The subset in the name of its cluster.
    pub(super) fn subset(self) -> String {
        format!("{VERSION_SUBSET_PREFIX}{}", self.own)
    }

    /// Selects its workloads. While none is ready, the stable version serves, then any but the canary, and the canary last. So a
    /// rollout never takes a service down, and a wrong `stable` does not promote the canary.
    pub(super) fn selector(self, host: &Host) -> impl Fn(&WorkloadEntry) -> bool + use<'a> {
        let serving = [self.own, self.stable].into_iter().find(|version| ready_endpoints(host, version) > 0);
        let has_others = serving.is_none()
            && host
                .endpoints()
                .iter()
                .any(|(_, workload)| version_of(workload) != self.canary && host.is_ready(workload));
        move |workload| match serving {
            Some(version) => version_of(workload) == version,
            None => !has_others || version_of(workload) != self.canary,
        }
    }
}

/// Splits the destinations of a route.
pub(super) fn split_route(route: &mut Route, mesh: &Mesh, namespace: &str) {
    let Some(Action::Route(action)) = &mut route.action else { return };
    let Some(specifier) = &mut action.cluster_specifier else { return };
    match specifier {
        ClusterSpecifier::Cluster(name) => match split(&[(name.as_str(), 1)], mesh, namespace).as_deref() {
            None => {}
            Some([only]) => name.clone_from(&only.cluster),
            Some(shares) => {
                let clusters = shares.iter().map(|share| share.weighted(ClusterWeight::default())).collect();
                *specifier = ClusterSpecifier::WeightedClusters(WeightedCluster { clusters, ..Default::default() });
            }
        },
        ClusterSpecifier::WeightedClusters(WeightedCluster { clusters, .. }) => {
            let weights: Vec<_> =
                clusters.iter().map(|one| (one.name.as_str(), one.weight.map_or(0, |weight| weight.value))).collect();
            if let Some(shares) = split(&weights, mesh, namespace) {
                *clusters = shares.iter().map(|share| share.weighted(clusters[share.index].clone())).collect();
            }
        }
        _ => {}
    }
}

/// Splits the destinations of a TCP proxy.
pub(super) fn split_clusters(clusters: WeightedClusters, mesh: &Mesh, namespace: &str) -> WeightedClusters {
    let weights: Vec<_> = clusters.iter().map(|(name, weight)| (name.as_str(), *weight)).collect();
    let Some(shares) = split(&weights, mesh, namespace) else { return clusters };
    shares.into_iter().map(|share| (share.cluster, share.weight)).collect()
}

/// A part of a destination's traffic.
struct WeightedDestination {
    /// The index of the destination.
    index: usize,
    cluster: String,
    weight: u32,
}

impl WeightedDestination {
    fn weighted(&self, destination: ClusterWeight) -> ClusterWeight {
        ClusterWeight { name: self.cluster.clone(), weight: number(self.weight), ..destination }
    }
}

/// `None` if no destination has a rollout. `namespace`: that of the proxy.
fn split(destinations: &[(&str, u32)], mesh: &Mesh, namespace: &str) -> Option<Vec<WeightedDestination>> {
    let versions: Vec<_> = destinations.iter().map(|(cluster, _)| versions(cluster, mesh, namespace)).collect();
    if versions.iter().all(Option::is_none) {
        return None;
    }
    // Envoy limits the sum of the weights to 32 bits. Weights near that are precise enough without the factor of 100.
    let total: u64 = destinations.iter().map(|(_, weight)| u64::from(*weight)).sum();
    let divisor = if total * 100 > u32::MAX.into() { 100 } else { 1 };
    let mut shares = Vec::new();
    for (index, ((cluster, weight), versions)) in destinations.iter().zip(versions).enumerate() {
        for (cluster, percent) in versions.unwrap_or_else(|| vec![((*cluster).to_owned(), 100)]) {
            let weight = u32::try_from(u64::from(*weight) * u64::from(percent) / divisor).unwrap_or(u32::MAX);
            shares.extend((weight > 0).then_some(WeightedDestination { index, cluster, weight }));
        }
    }
    Some(shares)
}

/// The clusters that replace one, with their percentages.
fn versions(cluster: &str, mesh: &Mesh, namespace: &str) -> Option<WeightedClusters> {
    let ClusterName::Outbound { port, subset: "", host } = ClusterName::parse(cluster)? else { return None };
    let state = state_of_host(&mesh.snapshot, mesh.registry.find(host, namespace)?)?;
    let canary = state.weight.min(100);
    let both = RolloutVersion::both(&state).into_iter().zip([100 - canary, canary]);
    Some(both.map(|(version, percent)| (outbound_cluster(port, &version.subset(), host), percent)).collect())
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::envoy::config::endpoint::v3::ClusterLoadAssignment;

    use crate::{
        CompiledMesh, ResourceType, Snapshot,
        testing::{istio, mesh, sidecar, trust_domain, warnings, with},
    };

    const SERVICE: &str = "---\n{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{name: http, port: 80}]}}\n";

    fn rollout(spec: &str) -> String {
        format!("---\n{{apiVersion: meshstore.io/v1, kind: Rollout, metadata: {{name: web}}, spec: {{{spec}}}}}\n")
    }

    /// A rollout from v1 to v2 at a weight, with one workload of each of `versions`.
    fn at_weight(weight: u32, versions: &[u8]) -> Snapshot {
        let workload = |n: &u8| {
            istio(
                "WorkloadEntry",
                &format!("w{n}"),
                &format!("address: 10.0.0.{n}, labels: {{app: web, version: v{n}}}"),
            )
        };
        let workloads: String = versions.iter().map(workload).collect();
        let snapshot = mesh(&[SERVICE, &workloads, &rollout("stable: v1, canary: v2")].concat());
        let spec = format!("rolloutRevision: {}, stable: v1, canary: v2, weight: {weight}", snapshot.revision);
        with(&snapshot, &rollout(&spec).replace("Rollout", "RolloutState"))
    }

    #[test]
    fn a_version_without_endpoints_is_served_by_the_others() {
        let cases: [(&[u8], &str, &[u8]); 5] = [
            (&[1, 2, 3], "v2", &[2]),
            (&[1, 3], "v2", &[1]),
            (&[3, 4], "v2", &[3, 4]),
            (&[2, 3], "v1", &[3]),
            (&[2], "v1", &[2]),
        ];
        for (running, version, expected) in cases {
            let config =
                CompiledMesh::new(at_weight(10, running), &trust_domain(), None).for_proxy(&sidecar("shop"), None);
            let endpoints = config.resources(ResourceType::Endpoints);
            let cluster =
                endpoints.get(&format!("outbound|80|version={version}|web.default.svc.cluster.local")).unwrap();
            let found = format!("{:?}", ClusterLoadAssignment::decode(&cluster.body.value[..]).unwrap());
            assert_eq!((1..=4).filter(|n| found.contains(&format!("10.0.0.{n}"))).collect::<Vec<u8>>(), expected);
        }
    }

    #[test]
    fn the_next_rollout_has_to_start_from_the_promoted_version() {
        let promoted =
            rollout("stable: v1, canary: v2, phase: Promoted, weight: 100").replace("Rollout", "RolloutState");
        let promoted = with(&at_weight(0, &[1, 2]), &promoted);
        assert_eq!(warnings(&promoted, &rollout("stable: v1, canary: v3"))[0].suggestion, "set it to v2");
        assert_eq!(warnings(&promoted, &rollout("stable: v2, canary: v3")), []);
    }
}
