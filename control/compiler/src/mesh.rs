//! The mesh at one revision: its resources, and an index of its hosts.
//!
//! - Everything here is a pure function of a [`Snapshot`]. Nothing reads a clock or depends on the order of a hash map.
//! - Of two resources in conflict the older one wins, then the one with the lexicographically first name, then
//!   namespace.

pub(crate) mod acme;
pub(crate) mod agents;
mod attachments;
pub(crate) mod cluster_addresses;
mod clusterset;
mod collection;
mod context;
pub(crate) mod destination_rules;
pub mod east_west_gateway;
mod endpoints;
pub(crate) mod gateway_api;
pub(crate) mod gateway_deployments;
mod gateway_service_accounts;
mod host;
mod host_names;
mod hosts;
mod identities;
mod indexed;
pub mod ingress;
mod instance_name_changes;
mod instance_names;
pub(crate) mod istio_gateways;
pub mod istio_namespaces;
mod memo;
pub(crate) mod mutual_tls;
pub mod namespace_trust;
mod ordered_map;
pub(crate) mod ownership;
mod parents;
mod peer;
pub(crate) mod policies;
mod providers;
pub(crate) mod quota;
mod reads;
mod referenced_objects;
pub(crate) mod replicas;
pub(crate) mod rollouts;
pub(crate) mod scripts;
mod service_registry;
pub(crate) mod sidecars;
mod snapshot;
pub mod store_service;
pub(crate) mod telemetry;
mod tenant_addresses;
pub(crate) mod virtual_services;
mod visibility;
mod workload_addresses;
mod workload_groups;

pub(crate) use attachments::{Attached, ByAge};
pub use clusterset::ClustersetService;
pub use collection::Collection;
pub(crate) use context::MeshContext;
pub(crate) use endpoints::{listed_addresses, listing_service, service_of};
pub(crate) use host::{EndpointSource, Host, Port, ResolvedTargetPort};
pub use identities::{ResolvedEntry, grant_of, host_grant_name, registration_entries_for};
pub use indexed::Mesh;
pub use instance_name_changes::InstanceNameChanges;
pub(crate) use instance_names::{named_instances, registered_name};
pub(crate) use memo::Memo;
pub(crate) use ordered_map::{Difference, OrderedMap};
pub use peer::Peer;
pub(crate) use peer::export_of;
pub(crate) use providers::provider_host;
pub(crate) use reads::{ChangeSet, IndexedReads, Read, record_indexed, record_read, recording_apart};
pub use reads::{Changes, ReadSet, recording};
pub use referenced_objects::{missing_secrets, referenced_objects};
pub(crate) use service_registry::ServiceRegistry;
pub(crate) use snapshot::ChangedResource;
pub use snapshot::Snapshot;
pub(crate) use tenant_addresses::TenantAddresses;
pub(crate) use workload_groups::complete_proxy;
pub use workload_groups::{complete_entry, probe_of};
