//! The types of xDS resources. To add one, add a variant, its place in `ResourceType::ALL`, and its resources in
//! `CompiledMesh::for_proxy`.

/// A type of xDS resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ResourceType {
    /// CDS.
    Cluster,
    /// EDS.
    Endpoints,
    /// SDS.
    Secret,
    /// ECDS.
    ExtensionConfig,
    /// LDS.
    Listener,
    /// RDS.
    Route,
    /// VHDS.
    VirtualHost,
}

/// When a type is sent, so that no resource ever refers to a missing one ("make before break").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Other resources refer to these resources. New ones are sent first, and old ones are removed last.
    Referenced,
    /// These resources refer to others.
    Referring,
}

impl ResourceType {
    /// All types. New resources are sent in this order, and old ones removed in the reverse order.
    const ALL: [Self; 7] = [
        Self::Cluster,
        Self::Endpoints,
        Self::Secret,
        Self::ExtensionConfig,
        Self::Listener,
        Self::Route,
        Self::VirtualHost,
    ];

    /// The number of types.
    pub const COUNT: usize = Self::ALL.len();

    /// All types, in the order in which they are sent.
    pub fn all() -> impl DoubleEndedIterator<Item = Self> {
        Self::ALL.into_iter()
    }

    /// The types of a stage, in the order in which they are sent.
    pub fn of_stage(stage: Stage) -> impl Iterator<Item = Self> {
        Self::all().filter(move |resource_type| resource_type.stage() == stage)
    }

    /// The resource type with this type URL. `None` for a type that the control plane does not serve.
    pub fn of_url(type_url: &str) -> Option<Self> {
        Self::all().find(|resource_type| resource_type.type_url() == type_url)
    }

    /// Its type URL in xDS.
    pub fn type_url(self) -> &'static str {
        match self {
            Self::Cluster => "type.googleapis.com/envoy.config.cluster.v3.Cluster",
            Self::Endpoints => "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
            Self::Secret => "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
            Self::ExtensionConfig => "type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig",
            Self::Listener => "type.googleapis.com/envoy.config.listener.v3.Listener",
            Self::Route => "type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
            Self::VirtualHost => "type.googleapis.com/envoy.config.route.v3.VirtualHost",
        }
    }

    /// Its name in metrics, as in Istio.
    pub fn short_name(self) -> &'static str {
        match self {
            Self::Cluster => "cds",
            Self::Endpoints => "eds",
            Self::Secret => "sds",
            Self::ExtensionConfig => "ecds",
            Self::Listener => "lds",
            Self::Route => "rds",
            Self::VirtualHost => "vhds",
        }
    }

    /// Its stage in the make-before-break order of a push.
    pub fn stage(self) -> Stage {
        match self {
            Self::Cluster | Self::Endpoints | Self::Secret | Self::ExtensionConfig => Stage::Referenced,
            Self::Listener | Self::Route | Self::VirtualHost => Stage::Referring,
        }
    }

    /// Whether a client that names no resources subscribes to all. If so, a state-of-the-world response removes every
    /// resource that it does not contain.
    pub fn is_wildcard(self) -> bool {
        match self {
            Self::Cluster | Self::Listener | Self::VirtualHost => true,
            Self::Endpoints | Self::Secret | Self::ExtensionConfig | Self::Route => false,
        }
    }
}
