//! Metadata exchange: the header by which a sidecar describes its workload to another sidecar. Its format is that of
//! Istio's sidecars.
//!
//! - A proxy sends the header only by mutual TLS, and removes it before the workload sees the request.
//! - The namespace is taken from the caller's certificate, not from the header.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use proto::google::protobuf::{Struct, Value, value::Kind};
use xds::Workload;

static METADATA: HeaderName = HeaderName::from_static("x-envoy-peer-metadata");
/// Istio's sidecars also send their node ID.
static METADATA_ID: HeaderName = HeaderName::from_static("x-envoy-peer-metadata-id");
/// Longest header that is parsed, bytes.
const BYTES_MAX: usize = 8 << 10;

/// Removes the header from a request and returns it.
pub(crate) fn take(headers: &mut HeaderMap) -> Option<HeaderValue> {
    headers.remove(&METADATA_ID);
    headers.remove(&METADATA)
}

/// Sets the header.
pub(crate) fn set(headers: &mut HeaderMap, metadata: HeaderValue) {
    headers.insert(&METADATA, metadata);
}

/// The header for a workload.
pub(super) fn encode(workload: &Workload) -> Option<HeaderValue> {
    let text = |text: &str| Value { kind: Some(Kind::StringValue(text.to_owned())) };
    let fields = |pairs: &[(&str, &str)]| {
        let pairs = pairs.iter().filter(|(_, value)| !value.is_empty());
        pairs.map(|(name, value)| ((*name).to_owned(), text(value))).collect()
    };
    let labels = fields(&[("app", &workload.app), ("version", &workload.version)]);
    let mut message = Struct {
        fields: fields(&[
            ("NAME", &workload.name),
            ("NAMESPACE", &workload.namespace),
            ("WORKLOAD_NAME", &workload.name),
            ("CLUSTER_ID", &workload.cluster),
        ]),
    };
    message.fields.insert("LABELS".to_owned(), Value { kind: Some(Kind::StructValue(Struct { fields: labels })) });
    HeaderValue::try_from(STANDARD.encode(message.encode_to_vec())).ok()
}

/// The workload that a header names.
pub(super) fn decode(metadata: &HeaderValue) -> Option<Workload> {
    let bytes = STANDARD.decode(Some(metadata.as_bytes()).filter(|text| text.len() <= BYTES_MAX)?).ok()?;
    let message = Struct::decode(&*bytes).ok()?;
    let labels = match message.fields.get("LABELS").and_then(|value| value.kind.as_ref()) {
        Some(Kind::StructValue(labels)) => labels.clone(),
        _ => Struct::default(),
    };
    let text = |of: &Struct, names: &[&str]| {
        let found = names.iter().find_map(|name| match of.fields.get(*name)?.kind.as_ref()? {
            Kind::StringValue(text) if !text.is_empty() => Some(text.clone()),
            _ => None,
        });
        found.unwrap_or_default()
    };
    Some(Workload {
        name: text(&message, &["WORKLOAD_NAME", "NAME"]),
        namespace: text(&message, &["NAMESPACE"]),
        app: text(&labels, &["service.istio.io/canonical-name", "app"]),
        version: text(&labels, &["service.istio.io/canonical-revision", "version"]),
        cluster: text(&message, &["CLUSTER_ID"]),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_round_trips() {
        let text = str::to_owned;
        let workload = Workload {
            name: text("web-v1"),
            namespace: text("shop"),
            app: text("web"),
            version: text("v1"),
            cluster: text(""),
        };
        let header = encode(&workload).expect("text");
        assert_eq!(decode(&header), Some(workload));
        for corrupt in ["", "?", "AAAA"] {
            let workload = decode(&HeaderValue::from_static(corrupt));
            assert!(workload.is_none_or(|workload| workload == Workload::default()), "{corrupt}");
        }
        assert_eq!(decode(&HeaderValue::try_from("A".repeat(10_000)).expect("text")), None);
    }
}
