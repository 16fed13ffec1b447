//! Keeps each xDS message below the size limit of its receiver, however many namespaces add to the configuration.
//!
//! - The control plane sends a large response in parts. The proxy uses nothing of them until it has the last one.
//! - The proxy subscribes to many names in several requests.

use agent::Limits;
use prost::Message;
use proto::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use types::names::PARTS_FOLLOW;

/// The largest request that the proxy sends as one. By default, the control plane accepts 4 MiB.
pub(super) const REQUEST_BYTES_MAX: usize = 3 << 20;

/// The parts of one response need more memory than the proxy has for them.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("an xDS update has more than {0} bytes, which is too much for the proxy's memory (--limit memory-bytes)")]
pub(crate) struct UpdateTooLarge(usize);

/// The parts of a response that have arrived on one stream.
#[derive(Default)]
pub(super) struct ResponseParts {
    joined: DeltaDiscoveryResponse,
    bytes: usize,
}

impl ResponseParts {
    /// Adds a message. Returns the whole response if that message is its last part, or its only one.
    ///
    /// # Errors
    /// The parts exceed half of the proxy's memory. The proxy could not hold them beside their decoded form, so a lower
    /// limit would only reject updates that can work.
    pub(super) fn add(
        &mut self,
        mut part: DeltaDiscoveryResponse,
        limits: &Limits,
    ) -> Result<Option<DeltaDiscoveryResponse>, UpdateTooLarge> {
        let bytes_max = limits.xds_message_bytes_max.max(limits.memory() / 2);
        self.bytes += part.encoded_len();
        if self.bytes > bytes_max {
            return Err(UpdateTooLarge(bytes_max));
        }
        let DeltaDiscoveryResponse { resources, removed_resources, .. } = &mut self.joined;
        if let (Some(last), Some(first)) = (resources.last_mut(), part.resources.first())
            && last.name == first.name
        {
            let rest = part.resources.remove(0).resource.unwrap_or_default();
            last.resource.get_or_insert_default().value.extend(rest.value);
        }
        resources.append(&mut part.resources);
        removed_resources.append(&mut part.removed_resources);
        if part.system_version_info == PARTS_FOLLOW {
            return Ok(None);
        }
        let DeltaDiscoveryResponse { resources, removed_resources, .. } = std::mem::take(self).joined;
        Ok(Some(DeltaDiscoveryResponse { resources, removed_resources, ..part }))
    }
}

/// Halves the names of a request until each request fits. Delta xDS adds up the subscriptions of all requests.
pub(super) fn split_request(mut request: DeltaDiscoveryRequest) -> Vec<DeltaDiscoveryRequest> {
    let has_many_names = request.resource_names_subscribe.len().max(request.resource_names_unsubscribe.len()) > 1;
    if !has_many_names || request.encoded_len() <= REQUEST_BYTES_MAX {
        return vec![request];
    }
    let second_half = |names: &mut Vec<String>| names.split_off(names.len().div_ceil(2));
    let second = DeltaDiscoveryRequest {
        type_url: request.type_url.clone(),
        resource_names_subscribe: second_half(&mut request.resource_names_subscribe),
        resource_names_unsubscribe: second_half(&mut request.resource_names_unsubscribe),
        ..DeltaDiscoveryRequest::default()
    };
    [request, second].into_iter().flat_map(split_request).collect()
}

#[cfg(test)]
mod tests {
    use proto::{envoy::service::discovery::v3::Resource, google::protobuf::Any};

    use super::*;

    fn response(version: &str, resources: &[(&str, &str)], removed: &[&str]) -> DeltaDiscoveryResponse {
        let resource = |&(name, value): &(&str, &str)| Resource {
            name: name.to_owned(),
            resource: Some(Any { type_url: "type".to_owned(), value: value.into() }),
            ..Resource::default()
        };
        DeltaDiscoveryResponse {
            system_version_info: version.to_owned(),
            resources: resources.iter().map(resource).collect(),
            removed_resources: removed.iter().map(|&name| name.to_owned()).collect(),
            ..DeltaDiscoveryResponse::default()
        }
    }

    #[test]
    fn parts_become_one_response_with_the_last_part() {
        let mut parts = ResponseParts::default();
        let mut add = |part| parts.add(part, &Limits::default()).unwrap();
        assert_eq!(add(response(PARTS_FOLLOW, &[("a", "1"), ("b", "2")], &[])), None);
        assert_eq!(add(response(PARTS_FOLLOW, &[("b", "3")], &[])), None);
        assert_eq!(add(response(PARTS_FOLLOW, &[("b", "4"), ("c", "5")], &["x"])), None);
        let whole = response("7", &[("a", "1"), ("b", "234"), ("c", "5")], &["x", "y"]);
        assert_eq!(add(response("7", &[], &["y"])), Some(whole));
        let next = response("8", &[("c", "6")], &[]);
        assert_eq!(add(next.clone()), Some(next));
    }

    #[test]
    fn the_parts_of_each_response_may_take_half_of_the_memory() {
        let limits = Limits { memory_bytes: 2_000, xds_message_bytes_max: 500, ..Limits::default() };
        let value = "x".repeat(400);
        let mut parts = ResponseParts::default();
        let mut add = |version| parts.add(response(version, &[("a", &value)], &[]), &limits).map(drop);
        for version in [PARTS_FOLLOW, "1", PARTS_FOLLOW, PARTS_FOLLOW] {
            assert_eq!(add(version), Ok(()));
        }
        assert_eq!(add("2"), Err(UpdateTooLarge(1_000)));
    }

    #[test]
    fn a_large_request_is_split_and_keeps_all_names() {
        let names = |prefix| (0..20_000).map(|number| format!("{prefix}{number:0200}")).collect::<Vec<_>>();
        let whole = DeltaDiscoveryRequest {
            type_url: "type".to_owned(),
            resource_names_subscribe: names("new"),
            resource_names_unsubscribe: names("old"),
            ..DeltaDiscoveryRequest::default()
        };
        let mut merged = DeltaDiscoveryRequest::default();
        for request in split_request(whole.clone()) {
            assert!(request.encoded_len() <= REQUEST_BYTES_MAX && request.type_url == "type");
            merged.merge(&*request.encode_to_vec()).unwrap();
        }
        assert_eq!(merged, whole);
    }
}
