//! The resource types that the proxy subscribes to.
//!
//! To add a type, add a row to [`RESOURCE_TYPES`], and to [`SnapshotBuilder`] a field that holds its accepted
//! resources.

use std::time::Instant;

use proto::google::protobuf::Any;

use super::{ResourceError, SnapshotBuilder, Subscription};

/// One resource type.
pub(crate) struct ResourceType {
    pub(crate) type_url: &'static str,
    /// The names to subscribe to. `None` is a wildcard subscription.
    pub(crate) names: Option<fn(&mut SnapshotBuilder) -> &mut Subscription>,
    pub(super) accept: fn(&mut SnapshotBuilder, &str, &Any, Instant) -> Result<(), ResourceError>,
    pub(super) remove: fn(&mut SnapshotBuilder, &str),
}

/// All resource types.
pub(crate) static RESOURCE_TYPES: [ResourceType; 6] = [
    ResourceType {
        type_url: "type.googleapis.com/envoy.config.cluster.v3.Cluster",
        names: None,
        accept: SnapshotBuilder::accept_cluster,
        remove: SnapshotBuilder::remove_cluster,
    },
    ResourceType {
        type_url: "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
        names: Some(|builder| &mut builder.endpoint_names),
        accept: SnapshotBuilder::accept_endpoints,
        remove: |builder, name| {
            builder.endpoints.remove(name);
            builder.mark_clusters_of(name);
        },
    },
    ResourceType {
        type_url: "type.googleapis.com/envoy.config.listener.v3.Listener",
        names: None,
        accept: SnapshotBuilder::accept_listener,
        remove: SnapshotBuilder::remove_listener,
    },
    ResourceType {
        type_url: "type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
        names: Some(|builder| &mut builder.hosts.route_names),
        accept: SnapshotBuilder::accept_routes,
        remove: |builder, name| {
            builder.routes.set(name.into(), None);
            builder.virtual_hosts.remove_table(name);
        },
    },
    ResourceType {
        type_url: "type.googleapis.com/envoy.config.route.v3.VirtualHost",
        names: Some(|builder| &mut builder.virtual_hosts.subscription),
        accept: |builder, name, any, _| {
            builder.virtual_hosts.set(name, Some(any.value.clone()));
            Ok(())
        },
        remove: |builder, name| builder.virtual_hosts.set(name, None),
    },
    ResourceType {
        type_url: "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
        names: Some(|builder| &mut builder.secret_names),
        accept: SnapshotBuilder::accept_secret,
        remove: |builder, name| builder.set_secret(name.into(), None),
    },
];

impl ResourceType {
    pub(crate) fn find(type_url: &str) -> Option<&'static Self> {
        RESOURCE_TYPES.iter().find(|known| known.type_url == type_url)
    }
}
