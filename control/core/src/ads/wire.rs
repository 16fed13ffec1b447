//! Converts the messages of both xDS protocols to and from those of the session.

use prost::Message;
use proto::envoy::{
    config::core::v3::{ControlPlane, Node},
    service::discovery::v3::{
        DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse, Resource,
    },
};
use types::names::VIRTUAL_HOSTS_FOLLOW;

use super::session::{Request, ResourceNames, Response};
use crate::registry::Protocol;

/// The name of the control plane in responses.
const CONTROL_PLANE: &str = concat!("meshstore/", env!("CARGO_PKG_VERSION"));

/// The messages of one of the two protocols.
pub(super) trait XdsVariant: 'static {
    const PROTOCOL: Protocol;
    type Request: Message + Default + 'static;
    type Response: Message + 'static;

    fn node(request: &Self::Request) -> Option<&Node>;
    fn type_url(request: &Self::Request) -> &str;
    fn decode(request: Self::Request) -> Request;
    fn encode(response: Response) -> Self::Response;
    /// The response to a request for an unsupported type; `None` if the protocol needs none.
    fn unsupported(request: Self::Request, nonce: String) -> Option<Self::Response>;
}

pub(super) struct Delta;
pub(super) struct StateOfTheWorld;

fn control_plane() -> ControlPlane {
    ControlPlane { identifier: CONTROL_PLANE.to_owned() }
}

impl XdsVariant for Delta {
    const PROTOCOL: Protocol = Protocol::Delta;
    type Request = DeltaDiscoveryRequest;
    type Response = DeltaDiscoveryResponse;

    fn node(request: &DeltaDiscoveryRequest) -> Option<&Node> {
        request.node.as_ref()
    }

    fn type_url(request: &DeltaDiscoveryRequest) -> &str {
        &request.type_url
    }

    fn decode(request: DeltaDiscoveryRequest) -> Request {
        Request {
            nonce: request.response_nonce,
            error: request.error_detail.map(|error| error.message),
            names: ResourceNames::Change {
                subscribe: request.resource_names_subscribe,
                unsubscribe: request.resource_names_unsubscribe,
                client_resources: request.initial_resource_versions.into_iter().collect(),
            },
        }
    }

    fn encode(response: Response) -> DeltaDiscoveryResponse {
        let resources = response.resources.iter().map(|resource| Resource {
            name: resource.name.to_string(),
            version: resource.version.to_string(),
            resource: Some(resource.body.clone()),
            ..Default::default()
        });
        let suffix = if response.precedes_virtual_hosts { VIRTUAL_HOSTS_FOLLOW } else { "" };
        DeltaDiscoveryResponse {
            system_version_info: format!("{}{suffix}", response.revision),
            resources: resources.collect(),
            type_url: response.resource_type.type_url().to_owned(),
            removed_resources: response.removed,
            nonce: response.nonce,
            control_plane: Some(control_plane()),
            ..Default::default()
        }
    }

    fn unsupported(request: DeltaDiscoveryRequest, nonce: String) -> Option<DeltaDiscoveryResponse> {
        (!request.resource_names_subscribe.is_empty()).then(|| DeltaDiscoveryResponse {
            type_url: request.type_url,
            removed_resources: request.resource_names_subscribe,
            nonce,
            control_plane: Some(control_plane()),
            ..Default::default()
        })
    }
}

impl XdsVariant for StateOfTheWorld {
    const PROTOCOL: Protocol = Protocol::StateOfTheWorld;
    type Request = DiscoveryRequest;
    type Response = DiscoveryResponse;

    fn node(request: &DiscoveryRequest) -> Option<&Node> {
        request.node.as_ref()
    }

    fn type_url(request: &DiscoveryRequest) -> &str {
        &request.type_url
    }

    fn decode(request: DiscoveryRequest) -> Request {
        Request {
            nonce: request.response_nonce,
            error: request.error_detail.map(|error| error.message),
            names: ResourceNames::All(request.resource_names),
        }
    }

    fn encode(response: Response) -> DiscoveryResponse {
        DiscoveryResponse {
            version_info: response.revision.to_string(),
            resources: response.resources.iter().map(|resource| resource.body.clone()).collect(),
            type_url: response.resource_type.type_url().to_owned(),
            nonce: response.nonce,
            control_plane: Some(control_plane()),
            ..Default::default()
        }
    }

    fn unsupported(_: DiscoveryRequest, _: String) -> Option<DiscoveryResponse> {
        None
    }
}
