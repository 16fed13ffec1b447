//! Metadata exchange: the header by which a sidecar describes its workload to another sidecar. Its format is that of
//! Istio's sidecars.
//!
//! - A proxy sends the header only by mutual TLS, and removes it before the workload sees the request.
//! - The namespace is taken from the caller's certificate, not from the header.
//! - Between two of our proxies, a connection begins with the header's value, and its requests do not repeat it. ALPN
//!   negotiates that. Unlike Istio's `istio-peer-exchange` the value goes one way, so no client waits for it.

use std::{io, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use filters::Workload;
use http::HeaderValue;
use message::{
    Headers,
    known::{KnownHeaders, X_ENVOY_PEER_METADATA, X_ENVOY_PEER_METADATA_ID},
};
use prost::Message;
use proto::google::protobuf::{Struct, Value, value::Kind};
use tokio::io::{AsyncRead, AsyncReadExt};
use types::{
    names::{CANONICAL_NAME_LABEL, CANONICAL_REVISION_LABEL},
    pod::WorkloadNames,
};

/// Longest header that is parsed, bytes.
const BYTES_MAX: usize = 8 << 10;
/// The ALPN protocol of a TCP connection that begins with the metadata.
pub const ALPN: &[u8] = types::sidecar_protocol::PEER_METADATA_ALPN;

/// The ALPN protocol of a connection that begins with the metadata, and continues with this version of HTTP.
pub fn alpn_before(http: &[u8]) -> Vec<u8> {
    [types::sidecar_protocol::PEER_METADATA_ALPN_PREFIX, http].concat()
}

/// Whether a connection with this ALPN protocol begins with the metadata.
pub fn is_negotiated(protocol: Option<&[u8]>) -> bool {
    protocol.is_some_and(|protocol| protocol.starts_with(ALPN))
}

/// The first bytes of such a connection: the length in two bytes, and the metadata.
pub fn preamble(metadata: &HeaderValue) -> Vec<u8> {
    let metadata = Some(metadata.as_bytes()).filter(|bytes| bytes.len() <= BYTES_MAX).unwrap_or_default();
    let length = u16::try_from(metadata.len()).unwrap_or_default();
    [&length.to_be_bytes(), metadata].concat()
}

/// Reads the [`preamble`], and nothing more.
pub async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    if length > BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the peer metadata is too long"));
    }
    let mut metadata = vec![0; length];
    stream.read_exact(&mut metadata).await?;
    Ok(metadata)
}

/// Removes the header from a request, and the node ID that Istio's sidecars send with it.
#[inline]
pub fn remove(headers: &mut Headers) {
    headers.remove_all(const { KnownHeaders::of(&[X_ENVOY_PEER_METADATA, X_ENVOY_PEER_METADATA_ID]) });
}

/// The header for a workload.
pub(crate) fn encode(workload: &Workload) -> Option<HeaderValue> {
    let text = |text: &str| Value { kind: Some(Kind::StringValue(text.to_owned())) };
    let fields = |pairs: &[(&str, &str)]| {
        let pairs = pairs.iter().filter(|(_, value)| !value.is_empty());
        pairs.map(|(name, value)| ((*name).to_owned(), text(value))).collect()
    };
    let names = workload.names.as_ref();
    let labels = fields(&[
        ("app", &workload.app),
        ("version", &workload.version),
        (CANONICAL_NAME_LABEL, names.map_or("", |names| names.service.as_str())),
        (CANONICAL_REVISION_LABEL, names.map_or("", |names| names.revision.as_str())),
    ]);
    let mut message = Struct {
        fields: fields(&[
            ("NAME", &workload.name),
            ("NAMESPACE", &workload.namespace),
            ("WORKLOAD_NAME", workload.workload_name()),
        ]),
    };
    message.fields.insert("LABELS".to_owned(), Value { kind: Some(Kind::StructValue(Struct { fields: labels })) });
    HeaderValue::try_from(STANDARD.encode(message.encode_to_vec())).ok()
}

/// The workload that a header names.
pub(crate) fn decode(metadata: &[u8]) -> Option<Workload> {
    let bytes = STANDARD.decode(Some(metadata).filter(|text| text.len() <= BYTES_MAX)?).ok()?;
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
    let names = WorkloadNames {
        workload: text(&message, &["WORKLOAD_NAME"]),
        service: text(&labels, &[CANONICAL_NAME_LABEL]),
        revision: text(&labels, &[CANONICAL_REVISION_LABEL]),
    };
    Some(Workload {
        // All instances of a client share one label set.
        name: text(&message, &["WORKLOAD_NAME", "NAME"]),
        namespace: text(&message, &["NAMESPACE"]),
        app: text(&labels, &["app"]),
        version: text(&labels, &["version"]),
        names: (!names.workload.is_empty()).then(|| Arc::new(names)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_continues_after_its_metadata() {
        let mut sent = preamble(&HeaderValue::from_static("abc"));
        sent.extend(b"ping");
        let mut stream = &sent[..];
        assert_eq!(receive(&mut stream).await.expect("read"), b"abc");
        assert_eq!(stream, b"ping");
        assert!(receive(&mut &vec![0xff; 70_000][..]).await.is_err());
    }

    #[test]
    fn a_workload_round_trips() {
        let text = str::to_owned;
        let names = WorkloadNames::parse("api-xk2bq;store;1.2").map(Arc::new);
        let workload = Workload {
            name: text("api-xk2bq-0"),
            namespace: text("shop"),
            app: text("web"),
            version: text("v1"),
            names,
        };
        let header = encode(&workload).expect("text");
        assert_eq!(decode(header.as_bytes()), Some(Workload { name: text("api-xk2bq"), ..workload }));
        for corrupt in ["", "?", "AAAA"] {
            let workload = decode(corrupt.as_bytes());
            assert!(workload.is_none_or(|workload| workload == Workload::default()), "{corrupt}");
        }
        assert_eq!(decode(&[b'A'; 10_000]), None);
    }
}
