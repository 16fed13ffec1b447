//! The resource types that the proxy subscribes to.
//!
//! To add a type, add a row to [`RESOURCE_TYPES`], and to [`SnapshotBuilder`] a field that holds its accepted
//! resources.

use std::{collections::HashSet, sync::Arc, time::Instant};

use proto::google::protobuf::Any;

use super::{ResourceError, SnapshotBuilder};

/// Lists the resources of one type that the accepted resources refer to.
type Names = fn(&SnapshotBuilder) -> HashSet<Arc<str>>;

/// One resource type.
pub(crate) struct ResourceType {
    pub(crate) type_url: &'static str,
    /// The names to subscribe to. `None` is a wildcard subscription.
    pub(crate) names: Option<Names>,
    pub(super) accept: fn(&mut SnapshotBuilder, &str, &Any, Instant) -> Result<(), ResourceError>,
    pub(super) remove: fn(&mut SnapshotBuilder, &str),
}

/// All resource types.
pub(crate) static RESOURCE_TYPES: [ResourceType; 6] = [
    ResourceType {
        type_url: "type.googleapis.com/envoy.config.cluster.v3.Cluster",
        names: None,
        accept: SnapshotBuilder::accept_cluster,
        remove: |builder, name| drop(builder.clusters.remove(name)),
    },
    ResourceType {
        type_url: "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
        names: Some(SnapshotBuilder::endpoint_names),
        accept: SnapshotBuilder::accept_endpoints,
        remove: |builder, name| drop(builder.endpoints.remove(name)),
    },
    ResourceType {
        type_url: "type.googleapis.com/envoy.config.listener.v3.Listener",
        names: None,
        accept: SnapshotBuilder::accept_listener,
        remove: SnapshotBuilder::remove_listener,
    },
    ResourceType {
        type_url: "type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
        names: Some(SnapshotBuilder::route_names),
        accept: SnapshotBuilder::accept_routes,
        remove: |builder, name| {
            builder.routes.remove(name);
            builder.virtual_hosts.remove_table(name);
        },
    },
    ResourceType {
        type_url: "type.googleapis.com/envoy.config.route.v3.VirtualHost",
        names: Some(|builder| builder.virtual_hosts.subscription()),
        accept: |builder, name, any, _| {
            builder.virtual_hosts.insert(name, any.value.clone());
            Ok(())
        },
        remove: |builder, name| builder.virtual_hosts.remove(name),
    },
    ResourceType {
        type_url: "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
        names: Some(SnapshotBuilder::secret_names),
        accept: SnapshotBuilder::accept_secret,
        remove: |builder, name| drop(builder.secrets.remove(name)),
    },
];

impl ResourceType {
    pub(crate) fn find(type_url: &str) -> Option<&'static Self> {
        RESOURCE_TYPES.iter().find(|known| known.type_url == type_url)
    }
}
