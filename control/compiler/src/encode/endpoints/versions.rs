//! The clusters of the two versions of a `Rollout`.
//!
//! - Each version has a cluster, in every phase. So a step changes only weights, and both clusters are warm before it.
//! - A cluster is named after its version, not its role. Otherwise the next rollout would replace the endpoints of the
//!   canary before the routes, and briefly send it all traffic.

use resources::kinds::{rollout::RolloutState, workload_entry::WorkloadEntry};
use types::names::VERSION_SUBSET_PREFIX;

use crate::mesh::{
    Host,
    rollouts::{ready_endpoints, version_of},
};

/// One of the two versions of a rollout.
#[derive(Clone, Copy)]
pub(crate) struct RolloutVersion<'a> {
    own: &'a str,
    stable: &'a str,
    canary: &'a str,
}

impl<'a> RolloutVersion<'a> {
    pub(crate) fn both(RolloutState { stable, canary, .. }: &'a RolloutState) -> [Self; 2] {
        [stable, canary].map(|own| Self { own, stable, canary })
    }

    /// The subset in the name of its cluster.
    pub(crate) fn subset(self) -> String {
        format!("{VERSION_SUBSET_PREFIX}{}", self.own)
    }

    /// Selects the workloads of this version. While none is ready, the stable version serves, then any but the canary,
    /// and the canary last. So a rollout never takes a service down, and a wrong `stable` does not promote the canary.
    pub(crate) fn selector(self, host: &Host) -> impl Fn(&WorkloadEntry) -> bool + use<'a> {
        let serving = [self.own, self.stable].into_iter().find(|version| ready_endpoints(host, version) > 0);
        let has_others = serving.is_none()
            && host.serving_endpoints().iter().any(|(_, workload)| version_of(workload) != self.canary);
        move |workload| match serving {
            Some(version) => version_of(workload) == version,
            None => !has_others || version_of(workload) != self.canary,
        }
    }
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
