//! Documents, made and compressed once for everybody.

use std::{
    convert::Infallible,
    io::{self, Write},
};

use axum::{
    extract::FromRequestParts,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderValue, header, request::Parts};
use serde::Serialize;

use super::{answers::Answers, error::ApiError, view::too_many};

/// A document.
#[derive(Clone, Debug)]
pub(super) struct Document {
    content_type: HeaderValue,
    plain: Bytes,
    gzip: Bytes,
}

impl Document {
    fn json(content: &impl Serialize) -> io::Result<Self> {
        Self::new(HeaderValue::from_static("application/json"), serde_json::to_vec(content)?)
    }

    /// Prometheus' text format.
    pub(super) fn metrics(text: String) -> io::Result<Self> {
        Self::new(HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8"), text.into_bytes())
    }

    fn new(content_type: HeaderValue, plain: Vec<u8>) -> io::Result<Self> {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&plain)?;
        Ok(Self { content_type, plain: plain.into(), gzip: gzip.finish()?.into() })
    }
}

/// What a client asks for, and how it takes the answer.
pub(super) struct Question {
    path_and_query: String,
    pub(super) takes_gzip: bool,
}

impl<S: Sync> FromRequestParts<S> for Question {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Infallible> {
        let encodings = parts.headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
        let takes_gzip = encodings.flat_map(|value| value.split(',')).any(|one| one.trim().starts_with("gzip"));
        Ok(Self { path_and_query: parts.uri.to_string(), takes_gzip })
    }
}

impl Answers<String, Result<Document, ApiError>> {
    /// The answer to a question as JSON. Within a second, it is the same for everybody.
    pub(super) async fn respond<T: Serialize>(
        &self,
        question: Question,
        compute: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<Response, ApiError> {
        self.respond_with(question, async { Ok(Document::json(&compute.await?)?) }).await
    }

    /// The same for any document.
    pub(super) async fn respond_with(
        &self,
        question: Question,
        compute: impl Future<Output = Result<Document, ApiError>>,
    ) -> Result<Response, ApiError> {
        let document = self.get(question.path_and_query, compute).await;
        let Document { content_type, plain, gzip } = document.unwrap_or_else(|| too_many().map_err(ApiError::from))?;
        let headers =
            [(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
        if question.takes_gzip {
            return Ok((headers, [(header::CONTENT_ENCODING, "gzip")], gzip).into_response());
        }
        Ok((headers, plain).into_response())
    }
}
