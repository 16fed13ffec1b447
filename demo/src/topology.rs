//! The demo's workloads and their addresses.

use std::net::SocketAddr;

use super::apps::{App, Version};

/// The names of the clusters of `--clusters 2`.
pub(crate) const EAST: &str = "east";
pub(crate) const WEST: &str = "west";
/// Namespace of everything in the demo.
pub(crate) const NAMESPACE: &str = "default";
/// Trust domain of the demo with one cluster.
const TRUST_DOMAIN: &str = "cluster.local";
/// The gateway's workload name and service account.
pub(crate) const GATEWAY: &str = "bookinfo-gateway";
/// The name of the gateway's host.
pub(crate) const GATEWAY_HOST: &str = "edge-vm";
/// The gateway's label, which the Gateway resource selects.
pub(crate) const GATEWAY_LABELS: &str = "istio=ingressgateway";

/// A workload: an app and its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Workload {
    pub(crate) app: App,
    pub(crate) version: Version,
}

/// All workloads. A service comes before its callers.
pub(crate) const WORKLOADS: [Workload; 6] = [
    Workload { app: App::Ratings, version: Version::V1 },
    Workload { app: App::Details, version: Version::V1 },
    Workload { app: App::Reviews, version: Version::V1 },
    Workload { app: App::Reviews, version: Version::V2 },
    Workload { app: App::Reviews, version: Version::V3 },
    Workload { app: App::Productpage, version: Version::V1 },
];

impl Workload {
    /// The workload's name, for example `reviews-v2`.
    pub(crate) fn name(self) -> String {
        format!("{}-{}", self.app, self.version)
    }

    /// The name on the page, which has that of the cluster if there are several.
    pub(crate) fn name_in(self, cluster: Option<&str>) -> String {
        cluster.map_or_else(|| self.name(), |cluster| format!("{}-{cluster}", self.name()))
    }

    /// The name of the host that runs all versions of the app.
    pub(crate) fn host(self) -> String {
        format!("{}-vm", self.app)
    }

    /// All versions of an app share a service account, as in Istio's sample.
    pub(crate) fn service_account(self) -> String {
        format!("bookinfo-{}", self.app)
    }
}

/// The SPIFFE ID of a service account.
pub(crate) fn spiffe_id(service_account: &str) -> String {
    format!("spiffe://{TRUST_DOMAIN}/ns/{NAMESPACE}/sa/{service_account}")
}

/// A workload, its sidecar, and their addresses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pod {
    pub(crate) workload: Workload,
    /// The app, which speaks plain HTTP.
    pub(crate) app: SocketAddr,
    /// The sidecar's inbound port.
    pub(crate) inbound: SocketAddr,
    /// The sidecar's outbound port.
    pub(crate) outbound: SocketAddr,
    /// The sidecar's admin port: readiness and metrics.
    pub(crate) admin: SocketAddr,
}

/// All addresses of the demo.
#[derive(Clone, Debug)]
pub(crate) struct Topology {
    /// The name of the cluster, if there are several.
    pub(crate) cluster: Option<&'static str>,
    /// The gateway's port for the web page.
    pub(crate) page: SocketAddr,
    /// The gateway's port for HTTPS, which the tour opens.
    pub(crate) https_page: SocketAddr,
    /// The gateway's admin port.
    pub(crate) gateway_admin: SocketAddr,
    /// The server's client port.
    pub(crate) etcd: SocketAddr,
    /// The server's control plane port.
    pub(crate) mesh: SocketAddr,
    /// One for each workload, in the order of [`WORKLOADS`].
    pub(crate) pods: Vec<Pod>,
}

impl Topology {
    /// Picks free ports for everything except the page.
    pub(crate) fn pick(
        cluster: Option<&'static str>,
        page: SocketAddr,
        ports: &mut net::FreePorts,
    ) -> anyhow::Result<Self> {
        let mut pods = Vec::with_capacity(WORKLOADS.len());
        for workload in WORKLOADS {
            let app = ports.pick()?;
            let inbound = ports.pick()?;
            pods.push(Pod { workload, app, inbound, outbound: ports.pick()?, admin: ports.pick()? });
        }
        let etcd = ports.pick()?;
        let mesh = ports.pick()?;
        Ok(Self { cluster, page, https_page: ports.pick()?, gateway_admin: ports.pick()?, etcd, mesh, pods })
    }

    pub(crate) fn trust_domain(&self) -> String {
        self.cluster.map_or_else(|| TRUST_DOMAIN.to_owned(), |cluster| format!("{cluster}.example"))
    }

    /// The pod of a workload.
    pub(crate) fn pod(&self, app: App, version: Version) -> &Pod {
        let wanted = Workload { app, version };
        let found = self.pods.iter().find(|pod| pod.workload == wanted);
        found.expect("the demo has a pod for every workload")
    }
}
