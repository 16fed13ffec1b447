//! Decodes `grpc-web-text` requests. Source: gRPC's `doc/PROTOCOL-WEB.md`.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http_body::Frame;

use super::BodyError;

/// Decodes a request body in Base64. It may consist of several chunks, each with its padding.
#[derive(Debug, Default)]
pub(crate) struct Base64Decoder {
    /// The beginning of a group of four characters.
    rest: Vec<u8>,
}

impl Base64Decoder {
    /// Decodes the next frame of a body. `None` is its end.
    pub(crate) fn decode(&mut self, frame: Option<Frame<Bytes>>) -> Result<Option<Frame<Bytes>>, BodyError> {
        let Some(text) = frame.as_ref().and_then(Frame::data_ref) else {
            return if self.is_drained() { Ok(frame) } else { Err(BodyError::Base64) };
        };
        self.rest.extend_from_slice(text);
        let (groups, rest) = self.rest.as_chunks::<4>();
        let mut decoded = Vec::new();
        for text in groups.split_inclusive(|group| group[3] == b'=') {
            STANDARD.decode_vec(text.as_flattened(), &mut decoded).map_err(|_| BodyError::Base64)?;
        }
        self.rest = rest.to_vec();
        Ok(Some(Frame::data(decoded.into())))
    }

    /// Whether the body may end here.
    pub(crate) fn is_drained(&self) -> bool {
        self.rest.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(text: &str, size: usize) -> Option<Vec<u8>> {
        let mut decoder = Base64Decoder::default();
        let mut all = Vec::new();
        for part in text.as_bytes().chunks(size) {
            let frame = Frame::data(Bytes::copy_from_slice(part));
            all.extend(decoder.decode(Some(frame)).ok()??.into_data().unwrap());
        }
        decoder.decode(None).is_ok().then_some(all)
    }

    #[test]
    fn a_request_is_decoded_however_it_is_split() {
        for size in 1..=12 {
            assert_eq!(decoded("YQ==YmM=ZGVm", size).as_deref(), Some(&b"abcdef"[..]), "{size}");
            for malformed in ["YWJ", "YW*j", "=YWJ"] {
                assert_eq!(decoded(malformed, size), None, "{malformed} {size}");
            }
        }
    }
}
