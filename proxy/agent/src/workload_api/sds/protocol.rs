//! The messages of state-of-the-world and delta xDS. Source: Envoy's xDS protocol, v3.

use std::collections::BTreeSet;

use prost::Name;
use proto::{
    envoy::{
        extensions::transport_sockets::tls::v3::Secret,
        service::discovery::v3::{
            DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse, Resource,
        },
    },
    google::{protobuf::Any, rpc::Status},
};

/// One variant of the xDS protocol.
pub(super) trait Protocol: 'static {
    type Request: Send + 'static;
    type Response: Send + 'static;

    /// The nonce of the response that the request acknowledges, and why the client rejected it.
    fn acknowledgement(request: &Self::Request) -> (&str, Option<&str>);

    /// Changes the subscribed names, and returns those that are to be sent. `is_current`: the request
    /// acknowledges the last response, or none.
    fn change(request: &Self::Request, is_current: bool, names: &mut BTreeSet<String>) -> BTreeSet<String>;

    fn write(secrets: Vec<Secret>, version: u64, nonce: u64) -> Self::Response;
}

pub(super) struct StateOfTheWorld;
pub(super) struct Delta;

fn pack(secret: &Secret) -> Any {
    Any { type_url: Secret::type_url(), value: prost::Message::encode_to_vec(secret) }
}

fn reason(error: Option<&Status>) -> Option<&str> {
    error.map(|error| &*error.message)
}

impl Protocol for StateOfTheWorld {
    type Request = DiscoveryRequest;
    type Response = DiscoveryResponse;

    fn acknowledgement(request: &DiscoveryRequest) -> (&str, Option<&str>) {
        (&request.response_nonce, reason(request.error_detail.as_ref()))
    }

    fn change(request: &DiscoveryRequest, is_current: bool, names: &mut BTreeSet<String>) -> BTreeSet<String> {
        let subscribed: BTreeSet<_> = request.resource_names.iter().cloned().collect();
        // The client repeats its names when it acknowledges the last response.
        if !is_current || subscribed == *names {
            return BTreeSet::new();
        }
        names.clone_from(&subscribed);
        subscribed
    }

    fn write(secrets: Vec<Secret>, version: u64, nonce: u64) -> DiscoveryResponse {
        DiscoveryResponse {
            version_info: version.to_string(),
            resources: secrets.iter().map(pack).collect(),
            type_url: Secret::type_url(),
            nonce: nonce.to_string(),
            ..DiscoveryResponse::default()
        }
    }
}

impl Protocol for Delta {
    type Request = DeltaDiscoveryRequest;
    type Response = DeltaDiscoveryResponse;

    fn acknowledgement(request: &DeltaDiscoveryRequest) -> (&str, Option<&str>) {
        (&request.response_nonce, reason(request.error_detail.as_ref()))
    }

    fn change(request: &DeltaDiscoveryRequest, _: bool, names: &mut BTreeSet<String>) -> BTreeSet<String> {
        names.retain(|name| !request.resource_names_unsubscribe.contains(name));
        names.extend(request.resource_names_subscribe.iter().cloned());
        request.resource_names_subscribe.iter().cloned().collect()
    }

    fn write(secrets: Vec<Secret>, version: u64, nonce: u64) -> DeltaDiscoveryResponse {
        let resource = |secret: &Secret| Resource {
            name: secret.name.clone(),
            version: version.to_string(),
            resource: Some(pack(secret)),
            ..Resource::default()
        };
        DeltaDiscoveryResponse {
            system_version_info: version.to_string(),
            resources: secrets.iter().map(resource).collect(),
            type_url: Secret::type_url(),
            nonce: nonce.to_string(),
            ..DeltaDiscoveryResponse::default()
        }
    }
}
