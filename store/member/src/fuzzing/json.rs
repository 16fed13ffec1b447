//! Fuzzes the JSON conversion of the gateway.

use std::{collections::BTreeMap, sync::LazyLock};

use bytes::Bytes;
use prost_reflect::{DescriptorPool, MessageDescriptor};

use crate::http::gateway::json::{JsonError, ObjectSplitter, read, write};

/// All messages that the gateway converts.
static MESSAGES: LazyLock<Vec<MessageDescriptor>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(proto::ETCD_DESCRIPTORS).expect("the descriptors are checked in");
    let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let messages = methods.flat_map(|method| [method.input(), method.output()]);
    messages
        .map(|message| (message.full_name().to_owned(), message))
        .collect::<BTreeMap<_, _>>()
        .into_values()
        .collect()
});

/// Parses `bytes` as JSON and as the encoding of every message. A converted message must round-trip between protobuf
/// and JSON. Also parses `bytes` as a stream of objects, which must not depend on how the stream is split.
///
/// # Panics
/// If a message or an object changes.
pub fn json(bytes: &[u8]) {
    for message in &*MESSAGES {
        if let Ok(encoded) = read(message, bytes) {
            assert_eq!(read(message, &written(message, &encoded)), Ok(encoded), "{}", message.full_name());
        }
        let mut text = Vec::new();
        if write(message, bytes, &mut text).is_ok() {
            let encoded = read(message, &text).expect("the JSON parses");
            assert_eq!(written(message, &encoded), text, "{}", message.full_name());
        }
    }
    let whole = objects(bytes, bytes.len().max(1));
    for step in [1, 2, 7] {
        assert_eq!(objects(bytes, step), whole, "in chunks of {step}");
    }
}

fn written(message: &MessageDescriptor, encoded: &Bytes) -> Vec<u8> {
    let mut text = Vec::new();
    write(message, &encoded[..], &mut text).expect("the message serializes");
    text
}

/// The objects of a stream that arrives `step` bytes at a time, and how it ends.
fn objects(bytes: &[u8], step: usize) -> (Vec<Bytes>, Result<bool, JsonError>) {
    let mut objects = ObjectSplitter::new(usize::MAX);
    let mut found = Vec::new();
    for chunk in bytes.chunks(step) {
        objects.push(chunk);
        loop {
            match objects.next() {
                Ok(Some(object)) => found.push(object),
                Ok(None) => break,
                Err(malformed) => return (found, Err(malformed)),
            }
        }
    }
    (found, Ok(objects.is_complete()))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;

    const SAMPLES: [&str; 6] = [
        r#"{"key":"Zm9v","range_end":"Zm9w","limit":"5","sort_order":"DESCEND","keysOnly":true}"#,
        r#"{"compare":[{"key":"YQ==","target":"VALUE","result":"EQUAL","value":"Yg=="}],
            "success":[{"request_put":{"key":"YQ==","lease":-1}}],"failure":[{"requestRange":{"key":"YQ=="}}]}"#,
        r#"{"create_request":{"key":"YQ","filters":["NOPUT",1],"progress_notify":true}} {"cancel_request":{"watch_id":1}}"#,
        r#"{"name":"r","perm":{"permType":"READWRITE","key":"\"\\u00e4\ud83d\ude00"}}"#,
        r#"{"action":"ACTIVATE","memberID":"18446744073709551615","alarm":7,"unknown":[{}]}"#,
        "{}\n{\"a\":{\"b\":[]}}",
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn any_text_is_a_message_or_an_error(text in "[\\[\\]{}:,\"\\\\a-z0-9 .-]{0,80}") {
            json(text.as_bytes());
        }

        #[test]
        fn any_bytes_are_a_message_or_an_error(bytes in vec(any::<u8>(), 0..120)) {
            json(&bytes);
        }

        #[test]
        fn corrupt_json_is_a_message_or_an_error(
            sample in 0..SAMPLES.len(), corruption in vec((any::<Index>(), any::<u8>()), 0..4),
        ) {
            let mut text = SAMPLES[sample].as_bytes().to_vec();
            for (at, byte) in corruption {
                let at = at.index(text.len());
                text[at] = byte;
            }
            json(&text);
        }
    }
}
