//! Converts protobuf messages to JSON and back.
//!
//! - Input: field names in `snake_case` or lowerCamelCase, 64-bit integers as numbers or strings, bytes in both base64
//!   alphabets. Unknown fields are ignored.
//! - Output: field names as in the `.proto` files, 64-bit integers as strings, no fields with default values.
//!
//! Source: the proto3 JSON mapping, with the options of etcd's gateway.

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use tonic::Status;

/// The memory of one decoded request. That is enough for a transaction of 20,000 operations.
const DECODED_BYTES_MAX: usize = 32 << 20;

/// Why JSON could not be converted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JsonError {
    /// The JSON is incomplete. The message is Go's, as in etcd's gateway.
    #[error("unexpected EOF")]
    Truncated,
    /// The JSON does not match the message's schema.
    #[error("{0}")]
    Invalid(String),
    /// The JSON is longer than any request may be.
    #[error("message larger than max ({0} bytes)")]
    TooLong(usize),
    /// The JSON would take too much memory.
    #[error("the request has too many JSON values: send smaller requests")]
    TooManyValues,
}

impl JsonError {
    /// The status for a request body that is not the JSON of its message.
    pub(crate) fn in_request(&self) -> Status {
        match self {
            Self::Truncated | Self::Invalid(_) => Status::invalid_argument(self.to_string()),
            Self::TooLong(_) | Self::TooManyValues => Status::resource_exhausted(self.to_string()),
        }
    }

    /// The status for a response that cannot be written as JSON, which is a bug of ours.
    pub(crate) fn in_response(&self) -> Status {
        Status::internal(self.to_string())
    }
}

/// Converts a request body to an encoded message. An empty body is an empty message. Anything after the first JSON
/// value is ignored.
pub(crate) fn read(message: &MessageDescriptor, json: &[u8]) -> Result<Bytes, JsonError> {
    if json.iter().all(u8::is_ascii_whitespace) {
        return Ok(Bytes::new());
    }
    if net::decoded_json_bytes(json) > DECODED_BYTES_MAX {
        return Err(JsonError::TooManyValues);
    }
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut text = serde_json::Deserializer::from_slice(json);
    let read = DynamicMessage::deserialize_with_options(message.clone(), &mut text, &options);
    match read {
        Ok(read) => Ok(read.encode_to_vec().into()),
        Err(error) if error.is_eof() => Err(JsonError::Truncated),
        Err(error) => Err(JsonError::Invalid(error.to_string())),
    }
}

/// Appends an encoded message as JSON.
///
/// # Errors
/// If `encoded` is not such a message.
pub(crate) fn write(message: &MessageDescriptor, encoded: impl Buf, json: &mut Vec<u8>) -> Result<(), JsonError> {
    let invalid = |reason: String| JsonError::Invalid(reason);
    let message = DynamicMessage::decode(message.clone(), encoded).map_err(|error| invalid(error.to_string()))?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut text = serde_json::Serializer::new(json);
    message.serialize_with_options(&mut text, &options).map_err(|error| invalid(error.to_string()))
}

/// An encoded message as JSON, which is about a third longer.
pub(crate) fn to_text(output: &MessageDescriptor, message: Bytes) -> Result<Vec<u8>, Status> {
    let mut text = Vec::with_capacity(message.len() / 2 * 3);
    write(output, message, &mut text).map_err(|malformed| malformed.in_response())?;
    Ok(text)
}

/// Splits a stream into JSON objects.
#[derive(Debug)]
pub(crate) struct ObjectSplitter {
    bytes_max: usize,
    buffer: BytesMut,
    /// Bytes of `buffer` that were scanned already.
    scanned: usize,
    depth: usize,
    string: StringState,
}

/// Whether the scan is inside a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StringState {
    Outside,
    Inside,
    Escaped,
}

impl ObjectSplitter {
    /// Creates a splitter that accepts objects of up to `bytes_max` bytes.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, buffer: BytesMut::new(), scanned: 0, depth: 0, string: StringState::Outside }
    }

    /// Adds bytes that have arrived.
    pub(crate) fn push(&mut self, arrived: &[u8]) {
        self.buffer.extend_from_slice(arrived);
    }

    /// The next complete object.
    ///
    /// # Errors
    /// The next value is not an object, or too long. The stream cannot continue then.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, JsonError> {
        if self.depth == 0 {
            let blank = self.buffer.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
            self.buffer.advance(blank);
            match self.buffer.first() {
                None => return Ok(None),
                Some(b'{') => {}
                Some(_) => return Err(JsonError::Invalid("expected an object".to_owned())),
            }
        }
        while let Some(&byte) = self.buffer.get(self.scanned) {
            self.scanned += 1;
            if self.ends_with(byte) {
                let object = self.buffer.split_to(self.scanned).freeze();
                self.scanned = 0;
                return Ok(Some(object));
            }
        }
        if self.buffer.len() > self.bytes_max { Err(JsonError::TooLong(self.bytes_max)) } else { Ok(None) }
    }

    /// Whether the stream may end here.
    pub(crate) fn is_complete(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Scans one byte. Returns true if it completes an object.
    fn ends_with(&mut self, byte: u8) -> bool {
        match (self.string, byte) {
            (StringState::Inside, b'\\') => self.string = StringState::Escaped,
            (StringState::Inside, b'"') => self.string = StringState::Outside,
            (StringState::Escaped, _) | (StringState::Outside, b'"') => self.string = StringState::Inside,
            (StringState::Outside, b'{' | b'[') => self.depth += 1,
            (StringState::Outside, b'}' | b']') => {
                self.depth -= 1;
                return self.depth == 0;
            }
            (StringState::Inside | StringState::Outside, _) => {}
        }
        false
    }
}

#[cfg(test)]
mod tests;
