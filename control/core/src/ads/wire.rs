//! Converts the messages of both xDS protocols to and from those of the session.

use std::{iter, sync::Arc};

use compiler::EncodedResource;
use prost::Message;
use proto::{
    envoy::{
        config::core::v3::{ControlPlane, Node},
        service::discovery::v3::{
            DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse, Resource,
        },
    },
    google::protobuf::Any,
};
use types::names::{PARTS_FOLLOW, VIRTUAL_HOSTS_FOLLOW};

use super::session::{Request, ResourceNames, Response};
use crate::registry::Protocol;

/// The name of the control plane in responses.
const CONTROL_PLANE: &str = concat!("meshstore/", env!("CARGO_PKG_VERSION"));

/// The messages of one response. Each is encoded when the stream can send it.
pub(super) type Messages<M> = Box<dyn Iterator<Item = M> + Send>;

/// The messages of one of the two protocols.
pub(super) trait XdsVariant: 'static {
    const PROTOCOL: Protocol;
    type Request: Message + Default + 'static;
    type Response: Message + 'static;

    fn node(request: &Self::Request) -> Option<&Node>;
    fn type_url(request: &Self::Request) -> &str;
    fn decode(request: Self::Request) -> Request;
    /// The messages of a response. Delta xDS starts a further part after about `part_bytes` bytes.
    fn encode(response: Response, part_bytes: usize) -> Messages<Self::Response>;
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

    fn encode(response: Response, part_bytes: usize) -> Messages<DeltaDiscoveryResponse> {
        let Response { resource_type, nonce, revision, resources, removed, precedes_virtual_hosts } = response;
        let suffix = if precedes_virtual_hosts { VIRTUAL_HOSTS_FOLLOW } else { "" };
        // Resources are split into pieces, because one of them, such as a sidecar's route table, can exceed a part of
        // the response.
        let mut pieces = resources.into_iter().flat_map(move |resource| pieces(resource, part_bytes)).peekable();
        let mut removed = removed.into_iter().peekable();
        let mut nonce = Some(nonce);
        Box::new(iter::from_fn(move || {
            nonce.as_ref()?;
            let mut part = DeltaDiscoveryResponse {
                system_version_info: PARTS_FOLLOW.to_owned(),
                type_url: resource_type.type_url().to_owned(),
                control_plane: Some(control_plane()),
                ..Default::default()
            };
            let mut bytes = 0;
            let mut fits = |length: usize| {
                let is_first = bytes == 0;
                bytes += length;
                is_first || bytes <= part_bytes
            };
            part.resources.extend(iter::from_fn(|| pieces.next_if(|piece| fits(piece.encoded_len()))));
            part.removed_resources.extend(iter::from_fn(|| removed.next_if(|name| fits(name.len()))));
            if pieces.peek().is_none() && removed.peek().is_none() {
                part.system_version_info = format!("{revision}{suffix}");
                part.nonce = nonce.take()?;
            }
            Some(part)
        }))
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

/// A resource in pieces of `part_bytes` bytes. Each piece but the last fills a part, so no part has two of them.
fn pieces(resource: Arc<EncodedResource>, part_bytes: usize) -> impl Iterator<Item = Resource> {
    (0..resource.body.value.len().max(1)).step_by(part_bytes).map(move |start| {
        let rest = &resource.body.value[start..];
        let value = rest[..rest.len().min(part_bytes)].to_vec();
        Resource {
            name: resource.name.to_string(),
            version: resource.version.to_string(),
            resource: Some(Any { type_url: resource.body.type_url.clone(), value }),
            ..Default::default()
        }
    })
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

    fn encode(response: Response, _: usize) -> Messages<DiscoveryResponse> {
        Box::new(iter::once(DiscoveryResponse {
            version_info: response.revision.to_string(),
            resources: response.resources.iter().map(|resource| resource.body.clone()).collect(),
            type_url: response.resource_type.type_url().to_owned(),
            nonce: response.nonce,
            control_plane: Some(control_plane()),
            ..Default::default()
        }))
    }

    fn unsupported(_: DiscoveryRequest, _: String) -> Option<DiscoveryResponse> {
        None
    }
}

#[cfg(test)]
mod tests {
    use compiler::ResourceType;
    use proto::envoy::config::route::v3::VirtualHost;
    use types::Revision;

    use super::*;

    /// A response with one virtual host for each of the `lengths`, which also removes a hundred others.
    fn response(lengths: &[usize]) -> Response {
        let revision = Revision::FIRST;
        let resource = |(number, length): (usize, &usize)| {
            let host = VirtualHost { name: ('a'..='z').cycle().take(*length).collect(), ..VirtualHost::default() };
            EncodedResource::new(&format!("host-{number}"), &host, revision)
        };
        Response {
            resource_type: ResourceType::VirtualHost,
            nonce: "7".to_owned(),
            revision,
            resources: lengths.iter().enumerate().map(resource).collect(),
            removed: (0..100).map(|number| format!("removed-host-number-{number}")).collect(),
            precedes_virtual_hosts: false,
        }
    }

    #[test]
    fn the_parts_of_a_response_are_small_and_add_up_to_it() {
        // With its tag and its length, a name of 997 bytes fills a part exactly.
        for lengths in [&[][..], &[0], &[997], &[998], &[10, 3_500, 10, 1_997], &[300; 20]] {
            let whole: Vec<_> = Delta::encode(response(lengths), usize::MAX).collect();
            let mut joined = DeltaDiscoveryResponse::default();
            for (index, mut part) in Delta::encode(response(lengths), 1_000).enumerate() {
                assert!(part.encoded_len() < 1_300, "{lengths:?}");
                assert!(index == 0 || (joined.system_version_info == PARTS_FOLLOW && joined.nonce.is_empty()));
                if let (Some(last), Some(first)) = (joined.resources.last_mut(), part.resources.first())
                    && last.name == first.name
                {
                    last.resource.as_mut().unwrap().value.extend(part.resources.remove(0).resource.unwrap().value);
                }
                joined.merge(&*part.encode_to_vec()).unwrap();
            }
            assert_eq!(whole, [joined], "{lengths:?}");
        }
    }
}
