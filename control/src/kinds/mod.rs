//! The kinds of configuration. Each kind is one module, which holds everything that is particular to it.
//!
//! Owns: the trait [`ConfigKind`], the table of kinds at the end of this file, and one module for each kind.
//!
//! - Every published field is either in a kind's structs or in its `UNSUPPORTED` list, with a reason. No field is ignored silently.
//! - A listener or route table is made of several kinds. Such code is in [`crate::compile`] and calls the kinds' modules.
//!
//! # Adding a kind
//!
//! 1. Create `kinds/NAME.rs`, or a folder if it gets long. Declare the fields of `spec` with `message!` and `choice!`.
//! 2. Implement [`ConfigKind`] for the outermost struct: names, `UNSUPPORTED`, `validate`. Add `check_own_references` if
//!    its resources name others, and `hosts` if it declares hosts.
//! 3. In this file, add its `mod` line and its line in the table, and delete it from `other_kinds.rs`.
//! 4. Say in the first table of `docs/mesh.md` what it does. `UPDATE_DOCS=1 cargo test -p meshstore-control documentation`
//!    adds its fields to that file.
//!
//! A kind whose fields are not in `spec`, such as `Secret`, has `FIELDS_AT_TOP`.
//!
//! The next step depends on the Envoy resources that the kind is compiled to:
//!
//! - HTTP filters: one line in `compile/http_filters.rs`, at the filter's place in the order.
//! - Hosts, and with them clusters and endpoints: `hosts` is enough.
//! - Routes: `virtual_service::bound_to` and `gateway_api::Resolver` are where route tables get their rules from.
//! - Listeners: `compile/inbound.rs`, `compile/outbound.rs` and `compile/gateway.rs`.

pub(crate) mod authorization_policy;
pub(crate) mod cluster_peer;
pub(crate) mod config_map;
pub(crate) mod destination_rule;
pub(crate) mod endpoints;
pub(crate) mod gateway;
pub(crate) mod gateway_api;
pub(crate) mod health_check;
pub(crate) mod host_grant;
pub(crate) mod namespace;
pub(crate) mod objective;
pub(crate) mod peer_authentication;
pub(crate) mod peer_state;
pub(crate) mod policy_scope;
pub(crate) mod registration_entry;
pub(crate) mod request_authentication;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod service_entry;
pub(crate) mod service_export;
pub(crate) mod service_import;
pub(crate) mod sidecar;
pub(crate) mod telemetry;
pub(crate) mod telemetry_backend;
pub(crate) mod virtual_service;
pub(crate) mod workload_entry;
pub(crate) mod workload_group;

#[cfg(test)]
mod documentation;
mod label_selector;
mod names;
mod other_kinds;
mod table;
mod unsupported;

use std::sync::Arc;

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    mesh::{Host, Stored},
    model::Ignored,
    validate::{Check, MeshIndex, References},
};

pub(crate) use names::{KindFilter, Names};
pub(crate) use other_kinds::other_kind;
pub(crate) use unsupported::Unsupported;

/// Everything that the rest of the crate has to know about a kind. The struct of the kind's `spec` implements it.
pub(crate) trait ConfigKind: Typed + Default + Serialize + DeserializeOwned {
    const NAMES: Names;

    /// Published fields and values that are refused or have no effect, with the reasons.
    const UNSUPPORTED: &'static [Unsupported] = &[];

    /// Fields that a server fills in if people leave them out. They are dropped.
    const FILLED_IN: &'static [Ignored] = &[];

    /// Whether the kind's fields are beside `metadata`, not in `spec`.
    const FIELDS_AT_TOP: bool = false;

    /// Whether each resource belongs to a namespace. If not, the namespace in its name is empty.
    const IS_NAMESPACED: bool = true;

    /// Whether the store keeps the kind's resources encrypted. The mesh API shows them after [`Self::hide_secrets`].
    const IS_CONFIDENTIAL: bool = false;

    /// Whether resources of this kind refer to others, or others to them. Of a change that takes several transactions,
    /// the other kinds are stored first, so that no service appears before its policies.
    const HAS_REFERENCES: bool = true;

    /// Whether the kind's resources come from other clusters. The mesh API does not change them, and `all` does not list them.
    const IS_LEARNED: bool = false;

    /// Replaces what nobody may read.
    fn hide_secrets(&mut self) {}

    /// Checks one resource by itself.
    fn validate(&self, check: &mut Check);

    /// Checks the references of one resource to others. It runs again only when something that it read has changed.
    fn check_own_references(&self, _stored: &Arc<Stored>, _mesh: &MeshIndex<'_>, _references: &mut References) {}

    /// Checks the references of all resources of this kind together. For kinds of which a mesh has few resources.
    fn check_references(_mesh: &MeshIndex<'_>, _references: &mut References) {}

    /// The hosts that a resource declares, each once. Their workloads are added later.
    fn hosts(&self, _stored: &Arc<Stored>) -> Vec<Host> {
        Vec::new()
    }
}

/// Leads from a spec to its kind and back. The table implements it.
pub(crate) trait Typed: Sized {
    const KIND: Kind;

    /// The spec, if it is of this kind.
    fn of(spec: &Spec) -> Option<&Self>;
}

// The table of kinds. `meshstore mesh get` lists resources in this order. If two kinds declare the same host, the kind
// that comes first wins.
table::kinds! {
    service::Service
    service_entry::ServiceEntry
    endpoints::EndpointSlice
    endpoints::Endpoints
    workload_entry::WorkloadEntry
    workload_group::WorkloadGroup
    virtual_service::VirtualService
    destination_rule::DestinationRule
    health_check::HealthCheck
    gateway::Gateway
    gateway_api::GatewayClass
    gateway_api::KubernetesGateway
    gateway_api::ListenerSet
    gateway_api::HttpRoute
    gateway_api::GrpcRoute
    gateway_api::TlsRoute
    gateway_api::TcpRoute
    gateway_api::ReferenceGrant
    gateway_api::BackendTlsPolicy
    namespace::Namespace
    secret::Secret
    peer_authentication::PeerAuthentication
    request_authentication::RequestAuthentication
    authorization_policy::AuthorizationPolicy
    sidecar::Sidecar
    config_map::ConfigMap
    registration_entry::RegistrationEntry
    host_grant::HostGrant
    telemetry::Telemetry
    telemetry_backend::TelemetryBackend
    objective::Objective
    cluster_peer::ClusterPeer
    service_export::ServiceExport
    service_import::ServiceImport
    peer_state::PeerState
}
