//! The configuration of a mesh at one revision: validates it as a whole, and compiles it to xDS.
//!
//! Owns: the [`Snapshot`] of all resources with its indexes, the checks of references, and the compiler.
//! In:   typed resources from the crate `resources`; the properties of a [`Proxy`].
//! Out:  [`CompiledMesh`], from which each proxy gets its xDS resources; errors and conditions; descriptions for the
//!       dashboard.
//!
//! - Everything is a pure function of a snapshot: no runtime, no store, no clock.
//! - Each step records what it reads, and runs again only if that has changed. So most changes cost little in a large
//!   mesh. A step that reads much, such as a list of all hosts, still costs more there.
//!
//! The modules are stages, and each uses only those before it. `mesh` indexes the resources. `translate` turns the
//! routes of each API into the crate `model`, `attach` adds policies and filters to that model, and `confine` limits it
//! to the authority of its authors. `encode` writes Envoy's messages, and `compile` assembles and caches them for each
//! proxy. `validate` and `refusals` check a change. `describe`, `analyze`, `lookup` and `prune` serve the queries of
//! the dashboard and the command line.

mod analyze;
mod attach;
mod compile;
mod confine;
mod describe;
mod encode;
mod erased;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod lookup;
mod mesh;
mod proxy;
mod prune;
mod selection;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod translate;
mod validate;
mod wire;

pub use analyze::{Level, LiveMesh, Message, analyze, declared_resources, summarize};
pub use compile::{
    AffectedProxies, CompiledMesh, ProxyConfig, ResourceType, Stage, StandbyConfig, east_west::exports, load_error,
};
pub use confine::refusals;
pub use describe::{
    CertificateDescription, DestinationDescription, EndpointDescription, GatewayDescription, LinkedResource,
    ListenerDescription, MeshDescription, PolicyDescription, PortDescription, ResourceDescription, ResourceFault,
    RolloutDescription, RouteDescription, ServiceDescription, SplitDescription,
};
pub use encode::{
    endpoints::TLS_MODE_LABEL,
    resource::{EncodedResource, ResourceMap, Resources, named},
    tls::roots_secret,
};
pub use lookup::{CalledInstance, ServiceHost};
pub use mesh::{
    Changes, ClustersetService, Collection, InstanceNameChanges, Mesh, Peer, ReadSet, ResolvedEntry, Snapshot,
    acme::{AcmeRequest, acme_requests},
    agents::{affected_agents, have_entries_changed},
    complete_entry, east_west_gateway,
    east_west_gateway::{GATEWAY_NAMESPACE, GATEWAY_PORT_NAME, GATEWAY_SERVICE_ACCOUNT},
    gateway_api::CONTROLLER as GATEWAY_CONTROLLER,
    gateway_deployments::{DeployedGateway, deployed_gateways, is_served},
    grant_of, host_grant_name, ingress, istio_namespaces, missing_secrets, namespace_trust,
    policies::{entry_jwks_urls, jwks_urls},
    probe_of, recording, referenced_objects, registration_entries_for, store_service,
    telemetry::TelemetrySettings,
};
pub use model::{Client, Feature};
pub use proxy::{NodeType, Pod, Proxy};
pub use prune::{Deletions, Pruner};
pub use selection::{has_labels, is_namespaced};
pub use validate::{Conditions, Dependents, Relations, ValidationResult, validate_affected, validate_alone};
pub use wire::{diagnostic, resource_diff, resource_name, sources, warnings};

/// Constructors of Envoy's messages, for code that derives resources from compiled ones.
pub mod messages {
    pub use crate::encode::{
        filters::filter as http_filter,
        wire::{any, from_ads, ip_socket, metadata, number, safe_regex_matcher, string_value, transport_socket},
    };
}
