//! Which kinds are synced, from where, and in which order.

use kube::api::{ApiResource, GroupVersionKind};
use resources::{
    Id, Kind,
    kinds::{MCS_GROUP, MCS_VERSIONS, UnsupportedKind, cluster_peer::PEERS_NAMESPACE},
};

/// A resource of the API server that the syncer watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Source {
    Pod,
    Node,
    /// A Job. Only its metadata is watched, which names its `CronJob`.
    Job,
    /// A Kubernetes resource that is also a kind of the mesh's configuration.
    Kind(Kind),
    /// A kind that the mesh ignores. Its objects are not synced, and their status says so.
    Unsupported(&'static UnsupportedKind),
}

impl Source {
    /// The built-in resources of Kubernetes that are watched in full.
    pub(super) const BUILTIN: [Self; 7] = [
        Self::Pod,
        Self::Node,
        Self::Kind(Kind::Service),
        Self::Kind(Kind::EndpointSlice),
        Self::Kind(Kind::Namespace),
        Self::Kind(Kind::IngressClass),
        Self::Kind(Kind::Ingress),
    ];

    /// The watched resources that have a CRD.
    pub(crate) fn custom() -> impl Iterator<Item = Self> {
        custom_kinds().map(Self::Kind).chain(UnsupportedKind::ALL.iter().map(Self::Unsupported))
    }

    /// The versions that we read, in the order of preference.
    pub(crate) fn versions(self) -> &'static [&'static str] {
        match self {
            Self::Pod | Self::Node | Self::Job => &["v1"],
            Self::Kind(Kind::ServiceExport | Kind::ServiceImport) => MCS_VERSIONS,
            Self::Kind(kind) => kind.names().versions,
            Self::Unsupported(kind) => std::slice::from_ref(&kind.version),
        }
    }

    /// The `kind` of its objects.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pod => "Pod",
            Self::Node => "Node",
            Self::Job => "Job",
            Self::Kind(kind) => kind.name(),
            Self::Unsupported(kind) => kind.name,
        }
    }

    /// The API group of its objects in Kubernetes.
    pub(crate) fn group(self) -> &'static str {
        match self {
            Self::Pod | Self::Node => "",
            Self::Job => "batch",
            Self::Kind(Kind::ServiceExport | Kind::ServiceImport) => MCS_GROUP,
            Self::Kind(kind) => kind.group(),
            Self::Unsupported(kind) => kind.group,
        }
    }

    pub(crate) fn api_resource(self, version: &str) -> ApiResource {
        let plural = match self {
            Self::Pod => "pods",
            Self::Node => "nodes",
            Self::Job => "jobs",
            Self::Kind(kind) => kind.names().plural,
            Self::Unsupported(kind) => kind.plural,
        };
        api_resource(self.group(), version, self.name(), plural)
    }

    /// Whether an object can be meant for this mesh although its namespace belongs to Istio: by its kind, by its class,
    /// or by a Gateway among its parents.
    pub(super) fn can_name_the_mesh(self) -> bool {
        let Self::Kind(kind) = self else { return false };
        self.group() == "meshstore.io"
            || kind.is_gateway_api_route()
            || matches!(kind, Kind::ListenerSet | Kind::Ingress)
    }
}

pub(super) fn api_resource(group: &str, version: &str, kind: &str, plural: &str) -> ApiResource {
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, kind), plural)
}

/// From where Kubernetes may write a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// A built-in kind of Kubernetes.
    Builtin,
    /// A custom resource in any namespace, as in Istio.
    Custom,
    /// A custom resource that takes effect in the root namespace only, since it affects all others.
    RootNamespace,
    /// The kind is never synced from Kubernetes. Only the mesh API writes it.
    Never,
}

/// A new kind does not compile until this classifies it.
pub(super) fn access(kind: Kind) -> Access {
    match kind {
        Kind::Service
        | Kind::EndpointSlice
        | Kind::Namespace
        | Kind::Secret
        | Kind::ConfigMap
        | Kind::Ingress
        | Kind::IngressClass
        | Kind::NodeAddresses => Access::Builtin,
        Kind::ServiceEntry
        | Kind::WorkloadEntry
        | Kind::WorkloadGroup
        | Kind::VirtualService
        | Kind::DestinationRule
        | Kind::Gateway
        | Kind::GatewayClass
        | Kind::KubernetesGateway
        | Kind::ListenerSet
        | Kind::HttpRoute
        | Kind::GrpcRoute
        | Kind::TlsRoute
        | Kind::TcpRoute | Kind::UdpRoute
        | Kind::ReferenceGrant
        | Kind::BackendTlsPolicy
        | Kind::PeerAuthentication
        | Kind::RequestAuthentication
        | Kind::AuthorizationPolicy
        | Kind::Sidecar
        | Kind::ProxySettings
        | Kind::TrafficExtension
        | Kind::RouteSettings
        | Kind::RateLimit
        | Kind::ApiProduct
        | Kind::ApiClient
        | Kind::ApiKey
        | Kind::Telemetry
        | Kind::Rollout
        | Kind::Objective
        | Kind::ServiceExport
        // The next two kinds grant access, but they are cluster-scoped, as a ClusterRoleBinding is.
        | Kind::SingleSignOn
        | Kind::ClusterPeer => Access::Custom,
        // These kinds make the control plane, or the proxies of all namespaces, connect to an address of their author's
        // choice. A `StoreGrant` can name the keys of any application.
        Kind::AcmeIssuer | Kind::HealthCheck | Kind::TelemetryBackend | Kind::StoreGrant => Access::RootNamespace,
        // These kinds grant identities or roles, or have another writer. `Endpoints` need no sync, because Kubernetes
        // copies them into slices.
        Kind::RegistrationEntry
        | Kind::HostGrant
        | Kind::EditorGrant
        | Kind::ServiceImport
        | Kind::PeerState
        | Kind::AcmeCertificate
        | Kind::RolloutState
        | Kind::InstanceName
        | Kind::Endpoints => Access::Never,
    }
}

/// The name of an object in the store. A `ClusterPeer` has a namespace there, but not in Kubernetes.
pub(super) fn stored_id(kind: Kind, namespace: &str, name: &str) -> Id {
    Id::new(kind, if kind == Kind::ClusterPeer { PEERS_NAMESPACE } else { namespace }, name)
}

pub(super) fn is_custom(kind: Kind) -> bool {
    matches!(access(kind), Access::Custom | Access::RootNamespace)
}

/// The synced kinds that are custom resources: Istio's, the Gateway API's and ours.
pub(crate) fn custom_kinds() -> impl Iterator<Item = Kind> {
    Kind::ALL.iter().copied().filter(|kind| is_custom(*kind))
}

/// What must be listed before the first commit. Without these a Service would lack its policies or its endpoints,
/// and a new leader would rename the pods of each `CronJob`.
pub(super) const LISTED_FIRST: [Source; 15] = [
    Source::Pod,
    Source::Node,
    Source::Job,
    Source::Kind(Kind::Namespace),
    Source::Kind(Kind::PeerAuthentication),
    Source::Kind(Kind::RequestAuthentication),
    Source::Kind(Kind::AuthorizationPolicy),
    Source::Kind(Kind::Sidecar),
    Source::Kind(Kind::ProxySettings),
    Source::Kind(Kind::TrafficExtension),
    Source::Kind(Kind::RouteSettings),
    Source::Kind(Kind::RateLimit),
    Source::Kind(Kind::ApiProduct),
    Source::Kind(Kind::DestinationRule),
    Source::Kind(Kind::BackendTlsPolicy),
];

/// Orders commits: policies, workloads, services, then the routes that use them. Deletions follow in the reverse order.
pub(super) fn stage(kind: Kind, is_deletion: bool) -> u8 {
    let stage = match kind {
        Kind::WorkloadEntry | Kind::EndpointSlice => 1,
        Kind::Service | Kind::ServiceEntry | Kind::ServiceExport => 2,
        Kind::VirtualService | Kind::Ingress => 3,
        _ if kind.is_gateway_api_route() => 3,
        _ => 0,
    };
    if is_deletion { u8::MAX - stage } else { stage }
}
