//! The HTTP client of `object_store`: ours, which honours `HTTPS_PROXY` and the system's trust store.

use std::{error::Error, time::Duration};

use http::{Request, Response};
use http_body_util::BodyExt;
use net::{Connector, read_body};
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use tokio::time::timeout;

/// The size of the parts of an upload or a download.
pub(super) const PART_BYTES: usize = 8 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(super) struct Transport;

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Self))
    }
}

#[tonic::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = timeout(REQUEST_TIMEOUT, exchange(request)).await;
        let response = response.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?;
        response.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))
    }
}

async fn exchange(request: HttpRequest) -> Result<HttpResponse, Box<dyn Error + Send + Sync>> {
    let client = net::HttpClient::external(Connector::for_url(request.uri(), &[b"http/1.1"])?);
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let (head, body) = client.send(Request::from_parts(head, body)).await?.into_parts();
    Ok(Response::from_parts(head, read_body(Response::new(body), PART_BYTES).await?.into()))
}
