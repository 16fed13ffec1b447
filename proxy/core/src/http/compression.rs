//! Compresses response bodies while they stream. `xds` decides which responses are compressed, and with which content
//! coding.
//!
//! - Each frame is flushed, so compression never delays what the endpoint has sent.
//! - An encoder's window is fixed, and the number of encoders is limited. Beyond it, responses are sent uncompressed.

use std::{io, io::Write, mem};

use brotli::CompressorWriter;
use bytes::Bytes;
use filters::ContentCoding;
use flate2::{Compression, write::GzEncoder};
use tokio::sync::OwnedSemaphorePermit;

/// The defaults of Envoy's Brotli compressor.
const BROTLI_CHUNK_BYTES: usize = 4096;
const BROTLI_QUALITY: u32 = 3;
const BROTLI_WINDOW_BITS: u32 = 18;

/// Compresses one body.
pub(super) struct BodyCompressor {
    encoder: Encoder,
    _permit: OwnedSemaphorePermit,
}

enum Encoder {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Brotli(Box<CompressorWriter<Vec<u8>>>),
}

impl BodyCompressor {
    pub(super) fn new(coding: ContentCoding, permit: OwnedSemaphorePermit) -> Self {
        let encoder = match coding {
            ContentCoding::Gzip => Encoder::Gzip(Box::new(GzEncoder::new(Vec::new(), Compression::default()))),
            ContentCoding::Brotli => {
                let writer = CompressorWriter::new(Vec::new(), BROTLI_CHUNK_BYTES, BROTLI_QUALITY, BROTLI_WINDOW_BITS);
                Encoder::Brotli(Box::new(writer))
            }
        };
        Self { encoder, _permit: permit }
    }

    /// Compresses a part of the body. The client can decode all of it from the result.
    pub(super) fn flush(&mut self, data: &[u8]) -> io::Result<Bytes> {
        let output = match &mut self.encoder {
            Encoder::Gzip(encoder) => {
                encoder.write_all(data)?;
                // If a large block is still pending, `miniz_oxide` only drains it, and flushes on the next call.
                encoder.flush()?;
                encoder.flush()?;
                encoder.get_mut()
            }
            Encoder::Brotli(encoder) => {
                encoder.write_all(data)?;
                encoder.flush()?;
                encoder.get_mut()
            }
        };
        Ok(mem::take(output).into())
    }

    /// Compresses the last part of the body.
    pub(super) fn finish(self, data: &[u8]) -> io::Result<Bytes> {
        let output = match self.encoder {
            Encoder::Gzip(mut encoder) => {
                encoder.write_all(data)?;
                encoder.finish()?
            }
            Encoder::Brotli(mut encoder) => {
                encoder.write_all(data)?;
                encoder.finish()?
            }
        };
        Ok(output.into())
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Read, sync::Arc};

    use http_body::Body;
    use http_body_util::BodyExt;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::http::response_body::ResponseBody;

    fn decoder(coding: ContentCoding, bytes: &[u8]) -> Box<dyn Read + '_> {
        match coding {
            ContentCoding::Gzip => Box::new(flate2::read::GzDecoder::new(bytes)),
            ContentCoding::Brotli => Box::new(brotli::Decompressor::new(bytes, 4096)),
        }
    }

    #[test]
    fn each_part_can_be_decoded_before_the_next_arrives() {
        for coding in [ContentCoding::Gzip, ContentCoding::Brotli] {
            let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
            let mut compressor = BodyCompressor::new(coding, permit);
            let first = compressor.flush(b"first").unwrap();
            let mut start = [0; 5];
            decoder(coding, &first).read_exact(&mut start).unwrap();
            assert_eq!(&start, b"first", "{coding:?}");
            let whole = [first, compressor.finish(b" last").unwrap()].concat();
            assert_eq!(io::read_to_string(decoder(coding, &whole)).unwrap(), "first last", "{coding:?}");
        }
    }

    #[tokio::test]
    async fn a_body_returns_its_permit_at_its_end() {
        let permits = Arc::new(Semaphore::new(1));
        let mut body = ResponseBody::full(Bytes::from_static(b"text"));
        body.compress(BodyCompressor::new(ContentCoding::Gzip, permits.clone().try_acquire_owned().unwrap()));
        assert_eq!(body.size_hint().exact(), None);
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(io::read_to_string(decoder(ContentCoding::Gzip, &data)).unwrap(), "text");
        assert!(body.is_end_stream());
        assert_eq!(permits.available_permits(), 1);
    }
}
