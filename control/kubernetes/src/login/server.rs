//! The server's side of a login through Kubernetes. Any pod can reach it, so it believes only what it reads from the
//! API server.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use http::{Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use kube::{Api, api::DeleteParams};
use parking_lot::Mutex;
use serde_json::json;
use tokio::{io::copy_bidirectional, net::TcpStream, sync::Semaphore, task::JoinSet};
use tonic::body::Body;

use super::{CERTIFICATE_PATH, SERIAL_HEADER, SIGNER, TUNNEL_PATH, TUNNEL_PROTOCOL, rbac};
use crate::{
    api_call::{WriteError, call},
    context::Context,
};

/// Concurrent logins, so that callers cannot flood the API server. More wait.
const LOGINS_MAX: usize = 4;
const TUNNELS_MAX: usize = 1_000;
/// An older request no longer proves that its user has these groups.
const REQUEST_AGE_MAX: Duration = Duration::from_mins(2);

/// The status of a response, and its text.
struct Refusal(StatusCode, String);

impl From<WriteError> for Refusal {
    fn from(error: WriteError) -> Self {
        Self(StatusCode::BAD_GATEWAY, error.to_string())
    }
}

pub(crate) struct LoginServer {
    context: Arc<Context>,
    logins: Semaphore,
    tunnels: Mutex<JoinSet<()>>,
}

impl LoginServer {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, logins: Semaphore::new(LOGINS_MAX), tunnels: Mutex::default() }
    }

    pub(crate) fn serves(path: &str) -> bool {
        path == TUNNEL_PATH || path.starts_with(CERTIFICATE_PATH)
    }

    /// `namespaces` lists all namespaces of the cluster.
    pub(crate) async fn handle(
        &self,
        request: Request<Incoming>,
        namespaces: impl FnOnce() -> BTreeSet<String>,
    ) -> Response<Body> {
        let response = match request.uri().path().strip_prefix(CERTIFICATE_PATH) {
            Some(name) => self.certificate(name, namespaces).await.map(|chain| Response::builder().body(chain)),
            None => self.open_tunnel(request).map(|()| {
                let switching = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS);
                switching
                    .header(header::CONNECTION, "Upgrade")
                    .header(header::UPGRADE, TUNNEL_PROTOCOL)
                    .body(String::new())
            }),
        };
        let response = response.unwrap_or_else(|Refusal(status, message)| {
            // The client of Kubernetes reads an error in this form.
            let body = json!({"kind": "Status", "status": "Failure", "code": status.as_u16(), "message": message});
            Response::builder().status(status).body(body.to_string())
        });
        response.expect("the headers are constants").map(Body::new)
    }

    /// The chain for the `CertificateSigningRequest` with this name, as JSON. It is of use only to the holder of that
    /// request's key.
    async fn certificate(&self, name: &str, namespaces: impl FnOnce() -> BTreeSet<String>) -> Result<String, Refusal> {
        let Context { api, ca_log, .. } = &*self.context;
        let _permit = self.logins.acquire().await;
        let requests = Api::<CertificateSigningRequest>::all(api.clone());
        // The name is validated first, because it becomes a part of a URL of the API server.
        let found = if types::is_dns_subdomain(name) { call(requests.get_opt(name)).await? } else { None };
        let request = found.filter(|request| request.spec.signer_name == SIGNER && is_recent(request));
        let request =
            request.ok_or_else(|| Refusal(StatusCode::NOT_FOUND, "there is no such recent request".to_owned()))?;
        call(requests.delete(name, &DeleteParams::default())).await?;
        let csr = String::from_utf8_lossy(&request.spec.request.0).into_owned();
        let login = rbac::login(api, request.spec, namespaces()).await?.ok_or_else(|| {
            let text = "RBAC lets this user read the logs of pods in no namespace: it needs a role such as 'view'";
            Refusal(StatusCode::FORBIDDEN, text.to_owned())
        })?;
        let chain = ca_log
            .issue(&login, csr)
            .await
            .map_err(|status| Refusal(StatusCode::BAD_GATEWAY, status.message().to_owned()))?;
        Ok(json!(chain).to_string())
    }

    /// The control plane port authenticates the user. The serial number only keeps other clients from using up the
    /// tunnels.
    fn open_tunnel(&self, request: Request<Incoming>) -> Result<(), Refusal> {
        let serial = request.headers().get(SERIAL_HEADER).and_then(|serial| const_hex::decode_to_array(serial).ok());
        let serial = serial.filter(|serial| !self.context.ca_log.is_revoked(serial));
        if serial.and_then(|serial| self.context.ca_log.login(&serial)).is_none() {
            return Err(Refusal(StatusCode::FORBIDDEN, "log in first".to_owned()));
        }
        let mut tunnels = self.tunnels.lock();
        while tunnels.try_join_next().is_some() {}
        if tunnels.len() >= TUNNELS_MAX {
            return Err(Refusal(StatusCode::SERVICE_UNAVAILABLE, "too many tunnels are open".to_owned()));
        }
        let control_plane = self.context.control_plane;
        // A failure closes the connection, which its client reports.
        tunnels.spawn(async move {
            if let (Ok(client), Ok(mut server)) =
                (hyper::upgrade::on(request).await, TcpStream::connect(control_plane).await)
            {
                let _ = server.set_nodelay(true);
                let _ = copy_bidirectional(&mut TokioIo::new(client), &mut server).await;
            }
        });
        Ok(())
    }
}

fn is_recent(request: &CertificateSigningRequest) -> bool {
    let created = request.metadata.creation_timestamp.as_ref().map(|time| std::time::SystemTime::from(time.0));
    created.is_some_and(|created| created.elapsed().unwrap_or_default() < REQUEST_AGE_MAX)
}
