//! What the proxy in a Kubernetes pod, the control plane and the injected pod spec agree on.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr, SocketAddrV4},
    ops::RangeInclusive,
    time::Duration,
};

use crate::names::{CANONICAL_NAME_LABEL, CANONICAL_REVISION_LABEL, INBOUND_SOURCE};

/// The user and group of the proxy in a pod. Its connections are not redirected. Source: Istio.
pub const PROXY_UID: u32 = 1337;
/// The users of the proxies that the node agent runs. Each proxy has its own user, so that it can neither signal nor
/// trace another proxy. systemd leaves this range unused, and it is above the ranges that the kubelet gives to user
/// namespaces.
pub const NODE_PROXY_UIDS: RangeInclusive<u32> = 0x7800_0000..=0x78ff_ffff;
/// The source address that an application sees on its proxy's IPv6 connections. Source: Istio.
/// The proxy connects from `::1`, which many databases trust, and the pod's nftables rules replace that address by this
/// one.
pub const INBOUND_SOURCE_V6: Ipv6Addr = Ipv6Addr::new(0, 0, 0, 0, 0, 0, 0, 6);
/// The first 96 bits of the virtual IPs in a pod without IPv4. The other 32 bits are the IPv4 virtual IP. Istio uses
/// the same range.
pub const VIRTUAL_IPV6_PREFIX: Ipv6Addr = Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 0);
/// The port to which the application's outbound connections are redirected.
pub const OUTBOUND_PORT: u16 = 15_001;
/// The port to which inbound connections are redirected.
pub const INBOUND_PORT: u16 = 15_006;
/// The port to which the application's DNS queries are redirected.
pub const DNS_PORT: u16 = 15_053;
/// The proxy's default admin port, on loopback.
pub const ADMIN_PORT: u16 = 15_000;
/// The port on which the proxy serves the kubelet, in plaintext. It is not redirected.
pub const STATUS_PORT: u16 = 15_021;
/// No socket listens here. The pod's nftables rules redirect it to the [`STATUS_PORT`], so a connection shows that they
/// exist.
pub const REDIRECT_PROBE_ADDRESS: SocketAddrV4 = SocketAddrV4::new(INBOUND_SOURCE, OUTBOUND_PORT);
/// On the [`STATUS_PORT`]: 200 once the proxy has its configuration, and a sidecar has seen the pod's redirection work.
pub const READY_PATH: &str = "/ready";
/// On the [`STATUS_PORT`], for clients on loopback: why the proxy gets no certificate or reaches no server. The body is
/// empty otherwise.
pub const LAST_ERROR_PATH: &str = "/last-error";
/// On the [`STATUS_PORT`], followed by a name: runs that probe of the application.
pub const PROBE_PATH: &str = "/probes/";
/// On the [`STATUS_PORT`]: tells a sidecar that its pod is terminating.
pub const PRE_STOP_PATH: &str = "/pre-stop";
/// On the [`STATUS_PORT`]: the metrics of the proxy, followed by those of the application.
pub const METRICS_PATH: &str = "/stats/prometheus";
/// How long the application's SIGTERM is delayed, so that its callers learn first that the pod is terminating.
pub const PRE_STOP_DELAY: Duration = Duration::from_secs(1);

/// The source and the destination of a sidecar's connection that is to reach the application from the address `caller`.
///
/// A process without privileges cannot send from a foreign address, but it may use all of 127.0.0.0/8. So the source
/// carries the caller's first octet, and the destination carries the other three. The pod's nftables rules put them
/// together again.
pub fn encode_caller(caller: Ipv4Addr) -> [Ipv4Addr; 2] {
    let [first, second, third, fourth] = caller.octets();
    [Ipv4Addr::new(127, 7, 0, first), Ipv4Addr::new(127, second, third, fourth)]
}

/// A proxy of the node agent sends a datagram to a port of this address, to say that the application does not listen on
/// that TCP port.
///
/// The pod's nftables rules then refuse connections to the port, so that the kubelet's TCP probe fails. A process
/// without privileges cannot change the rules, but a rule can update a set when it matches a packet.
pub const PORT_CLOSED_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 8, 0, 0);
/// As [`PORT_CLOSED_ADDRESS`], to say that the application listens.
pub const PORT_OPEN_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 8, 0, 1);

/// The audience of the service account token with which a pod gets its certificate.
pub const TOKEN_AUDIENCE: &str = "meshstore.io";
/// A header of a CSR that a node agent relays. It names the pod that gets the certificate, as `NAMESPACE/NAME/UID`.
pub const RELAYED_POD_HEADER: &str = "meshstore-pod";
/// A header of the response to `Workloads.Servers`: the CA log lacks the proxy's certificate, because it was restored.
pub const UNRECORDED_CERTIFICATE_HEADER: &str = "meshstore-unrecorded-certificate";

/// The label of a pod's `WorkloadEntry` and of its certificates that has its UID. Only the entry of a pod has it.
pub const UID_LABEL: &str = "meshstore.io/pod-uid";
/// The label of a pod's certificates that has its name.
pub const NAME_LABEL: &str = "meshstore.io/pod-name";
/// The label of a pod's `WorkloadEntry` and of its certificates that has its node.
pub const NODE_LABEL: &str = "meshstore.io/pod-node";
/// The label of a pod's `WorkloadEntry` that has the name of its workload: that of its topmost owner, such as a
/// Deployment or a `CronJob`. A pod without an owner has its own name there.
pub const WORKLOAD_LABEL: &str = "meshstore.io/pod-workload";
/// The label of a dual-stack pod's `WorkloadEntry` that has its address of the other family. A label cannot have
/// colons, so dashes replace them. The metadata of the pod's endpoints has the unchanged address under the same key.
pub const SECOND_ADDRESS_LABEL: &str = "meshstore.io/pod-second-address";
/// The label of the `WorkloadEntry` of a pod that is not ready: [`UNREADY`], [`NODE_UNREADY`], [`TERMINATING`]
/// or [`TERMINATING_UNREADY`].
pub const STATE_LABEL: &str = "meshstore.io/pod-state";
/// See [`STATE_LABEL`].
pub const UNREADY: &str = "unready";
/// A pod that is unready only by the condition of its node, and whose proxy is still connected. It gets calls while its
/// Service has no ready endpoint.
pub const NODE_UNREADY: &str = "node-unready";
/// See [`STATE_LABEL`].
pub const TERMINATING: &str = "terminating";
/// A terminating pod that no longer passes its readiness probes.
pub const TERMINATING_UNREADY: &str = "terminating-unready";
/// The label of the `WorkloadEntry` of a pod whose sidecar gets no inbound connections, and so enforces no policy.
pub const OUTBOUND_ONLY_LABEL: &str = "meshstore.io/outbound-only";
/// The label of the `WorkloadEntry` of a pod whose sidecar is Istio's. Such a pod accepts mTLS, but has no proxy of
/// this mesh.
pub const ISTIO_SIDECAR_LABEL: &str = "meshstore.io/istio-sidecar";
/// The label of the `WorkloadEntry` of a pod that runs Istio's proxy as a gateway.
pub const ISTIO_GATEWAY_LABEL: &str = "meshstore.io/istio-gateway";

/// The label of a namespace or a pod by which the node agent runs the proxies: `node`. A pod opts out by `none`.
pub const MODE_LABEL: &str = "meshstore.io/dataplane-mode";
/// Istio's label for the same: `ambient` or `none`.
pub const ISTIO_MODE_LABEL: &str = "istio.io/dataplane-mode";

/// The name of the proxy's container, in a pod with a sidecar and in that of a gateway.
pub const CONTAINER: &str = "meshstore-proxy";

/// The longest name of a resource.
const NAME_LENGTH_MAX: usize = 253;

/// The label of the pods and other objects that run a Gateway.
pub const MANAGED_LABEL: &str = "meshstore.io/managed-gateway";

/// The names by which telemetry knows the workload of a pod. They are label values, so none has a semicolon.
#[derive(Clone, Debug, PartialEq, Eq, Hash, derive_more::Display)]
#[display("{workload};{service};{revision}")]
pub struct WorkloadNames {
    /// See [`WORKLOAD_LABEL`].
    pub workload: String,
    /// Istio's canonical service. Empty if no label names it.
    pub service: String,
    /// Istio's canonical revision. Empty if no label names it.
    pub revision: String,
}

impl WorkloadNames {
    /// `None` unless the labels are those of a pod's `WorkloadEntry`. Source of the order: `CanonicalService` in
    /// Istio's `pkg/kube/labels`.
    pub fn of_pod(labels: &BTreeMap<String, String>) -> Option<Self> {
        let first = |keys: [&str; 3]| keys.iter().find_map(|key| labels.get(*key)).cloned().unwrap_or_default();
        Some(Self {
            workload: labels.get(WORKLOAD_LABEL)?.clone(),
            service: first([CANONICAL_NAME_LABEL, "app.kubernetes.io/name", "app"]),
            revision: first([CANONICAL_REVISION_LABEL, "app.kubernetes.io/version", "version"]),
        })
    }

    /// Parses `WORKLOAD;SERVICE;REVISION`, and ignores further fields, which a later release may add.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(';').map(str::to_owned);
        Some(Self { workload: fields.next()?, service: fields.next()?, revision: fields.next()? })
    }

    /// The names in an endpoint's metadata. They follow Istio's `NAME;NAMESPACE;APP;VERSION;CLUSTER`.
    pub fn of_endpoint(metadata: &str) -> Option<Self> {
        Self::parse(metadata.splitn(6, ';').nth(5)?)
    }
}

/// The name of a pod's `WorkloadEntry`. As for a registered workload it is `NAME.SERVICE_ACCOUNT`, unless that is too
/// long.
pub fn entry_name(pod: &str, service_account: &str) -> String {
    let name = format!("{pod}.{service_account}");
    if name.len() <= NAME_LENGTH_MAX { name } else { pod.to_owned() }
}

/// What the node agent puts before each line of a pod's proxy, in its own log.
pub fn log_prefix(namespace: &str, pod: &str) -> String {
    format!("[{namespace}/{pod}] ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_canonical_names_of_a_pod_come_from_its_labels_in_istios_order() {
        let mut labels = BTreeMap::from([("other".to_owned(), "a".to_owned())]);
        assert_eq!(WorkloadNames::of_pod(&labels), None);
        for (key, value, expected) in [
            (WORKLOAD_LABEL, "db", "db;;"),
            ("app", "a", "db;a;"),
            ("version", "1", "db;a;1"),
            ("app.kubernetes.io/name", "b", "db;b;1"),
            ("app.kubernetes.io/version", "2", "db;b;2"),
            (CANONICAL_NAME_LABEL, "c", "db;c;2"),
            (CANONICAL_REVISION_LABEL, "3", "db;c;3"),
        ] {
            labels.insert(key.to_owned(), value.to_owned());
            let names = WorkloadNames::of_pod(&labels).unwrap();
            assert_eq!(names.to_string(), expected);
            assert_eq!(WorkloadNames::of_endpoint(&format!("db-0;shop;a;1;;{names}")), Some(names));
        }
        assert_eq!(WorkloadNames::of_endpoint("db-0;shop;a;1;"), None);
    }
}
