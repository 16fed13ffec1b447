//! The types of xDS resources. To add one, add a variant, its row in the table, and its resources in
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

struct TypeInfo {
    resource_type: ResourceType,
    /// As Istio's metrics name the type.
    short_name: &'static str,
    type_url: &'static str,
    stage: Stage,
    /// Whether a client that names no resources subscribes to all. If so, a state-of-the-world response removes every
    /// resource that it does not contain.
    is_wildcard: bool,
}

/// All types. New resources are sent in this order, and old ones removed in the reverse order.
const TYPES: &[TypeInfo] = &[
    TypeInfo {
        resource_type: ResourceType::Cluster,
        short_name: "cds",
        type_url: "type.googleapis.com/envoy.config.cluster.v3.Cluster",
        stage: Stage::Referenced,
        is_wildcard: true,
    },
    TypeInfo {
        resource_type: ResourceType::Endpoints,
        short_name: "eds",
        type_url: "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
        stage: Stage::Referenced,
        is_wildcard: false,
    },
    TypeInfo {
        resource_type: ResourceType::Secret,
        short_name: "sds",
        type_url: "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
        stage: Stage::Referenced,
        is_wildcard: false,
    },
    TypeInfo {
        resource_type: ResourceType::ExtensionConfig,
        short_name: "ecds",
        type_url: "type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig",
        stage: Stage::Referenced,
        is_wildcard: false,
    },
    TypeInfo {
        resource_type: ResourceType::Listener,
        short_name: "lds",
        type_url: "type.googleapis.com/envoy.config.listener.v3.Listener",
        stage: Stage::Referring,
        is_wildcard: true,
    },
    TypeInfo {
        resource_type: ResourceType::Route,
        short_name: "rds",
        type_url: "type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
        stage: Stage::Referring,
        is_wildcard: false,
    },
    TypeInfo {
        resource_type: ResourceType::VirtualHost,
        short_name: "vhds",
        type_url: "type.googleapis.com/envoy.config.route.v3.VirtualHost",
        stage: Stage::Referring,
        is_wildcard: true,
    },
];

impl ResourceType {
    /// The number of types.
    pub const COUNT: usize = TYPES.len();

    /// All types, in the order in which they are sent.
    pub fn all() -> impl DoubleEndedIterator<Item = Self> {
        TYPES.iter().map(|row| row.resource_type)
    }

    /// The types of a stage, in the order in which they are sent.
    pub fn of_stage(stage: Stage) -> impl Iterator<Item = Self> {
        Self::all().filter(move |resource_type| resource_type.stage() == stage)
    }

    /// The resource type with this type URL. `None` for a type that the control plane does not serve.
    pub fn of_url(type_url: &str) -> Option<Self> {
        TYPES.iter().find(|row| row.type_url == type_url).map(|row| row.resource_type)
    }

    /// Its type URL in xDS.
    pub fn type_url(self) -> &'static str {
        self.row().type_url
    }

    /// Its name in metrics, as in Istio.
    pub fn short_name(self) -> &'static str {
        self.row().short_name
    }

    /// Its stage in the make-before-break order of a push.
    pub fn stage(self) -> Stage {
        self.row().stage
    }

    /// Whether a client that names no resources gets all of them.
    pub fn is_wildcard(self) -> bool {
        self.row().is_wildcard
    }

    fn row(self) -> &'static TypeInfo {
        TYPES.iter().find(|row| row.resource_type == self).expect("the table has a row for every type")
    }
}
