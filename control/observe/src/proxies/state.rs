//! The sync status and the problems of a proxy, as `mesh status` shows them.

use std::time::Duration;

use proto::mesh::{ObservedProxy, ProxyState, TypeStatus};

/// How long a proxy may take to connect to another member. Our proxies try every second.
pub(crate) const RECONNECT_TIME: Duration = Duration::from_secs(5);

/// Whether a proxy has been disconnected for longer than it takes to move to another member.
pub fn is_lost(proxy: &ObservedProxy) -> bool {
    proxy.disconnected_seconds >= RECONNECT_TIME.as_secs()
}

/// The xDS sync status of a proxy. It displays as `mesh status` shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum SyncStatus {
    /// It has not acknowledged its first configuration yet.
    Starting,
    /// It has acknowledged the newest configuration.
    Synced,
    /// The number of newer revisions.
    #[display("{_0} behind")]
    Behind(usize),
    /// It rejected (NACK) the newest configuration, and runs an older one.
    Rejected,
    /// Its connection was lost.
    Disconnected,
}

impl SyncStatus {
    /// `revisions`: those of the configuration, in order.
    pub fn of(proxy: &ObservedProxy, revisions: &[i64]) -> Self {
        let types = proxy.state.as_ref().map_or_default(|state| state.types.as_slice());
        if proxy.disconnected_seconds > 0 {
            return Self::Disconnected;
        }
        if types.iter().any(|one| one.rejected > 0) {
            return Self::Rejected;
        }
        match types.iter().map(|one| one.acknowledged).min() {
            None | Some(0) => Self::Starting,
            Some(oldest) => match revisions.iter().filter(|revision| **revision > oldest).count() {
                0 => Self::Synced,
                count => Self::Behind(count),
            },
        }
    }
}

/// The parts of a node ID, `TYPE~IP~NAME.NAMESPACE~DOMAIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyNode<'a> {
    /// `sidecar`, `gateway`, `proxyless`, or `-`.
    pub kind: &'static str,
    /// Its IP address.
    pub address: &'a str,
    /// The namespace of its workload.
    pub namespace: &'a str,
    /// The name of its workload.
    pub name: &'a str,
}

impl<'a> ProxyNode<'a> {
    /// Parses the ID of an xDS node. Unknown parts are empty.
    pub fn parse(id: &'a str) -> Self {
        let mut parts = id.split('~');
        let kind = match parts.next() {
            Some("sidecar") => "sidecar",
            Some("router") => "gateway",
            _ => "-",
        };
        let address = parts.next().unwrap_or_default();
        let full_name = parts.next().unwrap_or(id);
        let (name, namespace) = full_name.rsplit_once('.').unwrap_or((full_name, ""));
        Self { kind, address, namespace, name }
    }

    /// The node of a stream. The ID of a proxyless workload is that of a sidecar.
    pub fn of(state: &'a ProxyState) -> Self {
        let node = Self::parse(&state.id);
        if is_proxyless(state) { Self { kind: "proxyless", ..node } } else { node }
    }

    /// The node of a listed proxy.
    pub fn of_proxy(proxy: &'a ObservedProxy) -> Self {
        proxy.state.as_ref().map_or_else(|| Self::parse(""), Self::of)
    }

    /// `NAMESPACE/NAME`.
    pub fn full_name(&self) -> String {
        if self.namespace.is_empty() { self.name.to_owned() } else { format!("{}/{}", self.namespace, self.name) }
    }
}

/// Whether a stream is that of a gRPC library, or of its agent.
pub fn is_proxyless(state: &ProxyState) -> bool {
    ["gRPC", "meshstore-grpc-agent/"].iter().any(|name| state.client_version.starts_with(name))
}

/// The problems of a proxy, as messages.
pub fn proxy_problems(proxy: &ObservedProxy) -> Vec<String> {
    let types = proxy.state.iter().flat_map(|state| &state.types).filter(|one| one.rejected > 0);
    let rejections =
        types.map(|one| format!("rejected {} of revision {}: {}", type_name(one), one.rejected, one.reject_reason));
    let disconnected =
        (proxy.disconnected_seconds > 0).then(|| format!("disconnected for {} s", proxy.disconnected_seconds));
    disconnected.into_iter().chain(rejections).chain(proxy.problems.iter().cloned()).collect()
}

/// The plural name of the resource type, for messages.
fn type_name(status: &TypeStatus) -> &str {
    match status.type_url.rsplit('.').next().unwrap_or_default() {
        "Cluster" => "clusters",
        "ClusterLoadAssignment" => "endpoints",
        "Listener" => "listeners",
        "RouteConfiguration" | "VirtualHost" => "routes",
        "TypedExtensionConfig" => "HTTP filters",
        other => other,
    }
}
