//! `meshstore login`: gets a certificate by single sign-on, and saves it as a context.
//!
//! The private key is generated here and never sent. The command sees no token of the identity provider.

use std::{
    io::{self, Write},
    net::Ipv4Addr,
    path::PathBuf,
    time::Duration,
};

use axum::{extract::RawQuery, handler::HandlerWithoutStateExt};
use control::Namespaces;
use http::{Request, Uri, header};
use login::{CertificateRequest, CertificateResponse, confirmation_code, csr_hash};
use net::{Connector, HttpClient, read_body};
use rcgen::KeyPair;
use resources::kinds::oidc::secure_url;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tls::{
    Svid,
    web::{self, ServerVerification},
};
use tokio::{net::TcpListener, sync::mpsc, time::timeout};

use crate::{
    browser,
    context::{self, ConfigFile, ContextExport},
    credentials::{csr, read_credentials, split, unusable_key},
    failure::Failure,
};

const LOGIN_TIMEOUT: Duration = Duration::from_mins(15);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Logs in by your company's single sign-on, in a browser, and makes that login the current context
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: on a desktop; in a session of 'ssh -L 8250:127.0.0.1:8250'
  meshstore login https://mesh.example.com
  meshstore login https://mesh.example.com --no-open --port 8250

On Kubernetes, commands use your kubeconfig, and need no login.")]
pub(crate) struct LoginArgs {
    /// URL of the mesh's dashboard
    #[arg(value_parser = |text: &str| secure_url(text).ok_or("write it like https://mesh.example.com"))]
    url: Uri,
    /// Only print the link
    #[arg(long)]
    no_open: bool,
    /// Port on loopback to which the browser returns [default: a free one]
    #[arg(long)]
    port: Option<u16>,
    /// CA certificates that verify the dashboard, PEM [default: the system's trust store]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Control plane ports for later commands [default: those that the members advertise]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    server: Vec<String>,
    /// Name of the context [default: the host of the URL]
    #[arg(long)]
    name: Option<String>,
}

impl LoginArgs {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let file = ConfigFile::find();
        let name = self.name.clone().unwrap_or_else(|| self.url.host().unwrap_or_default().to_owned());
        check_replaceable(&file, &name)?;
        let start = self.call::<Option<String>>("url", None).await?.filter(|url| secure_url(url).is_some());
        let start = start.ok_or_else(|| {
            Failure::error("this mesh has no single sign-on").hint("an administrator applies a SingleSignOn")
        })?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(unusable_key)?;
        let CertificateResponse { login, chain, servers } = self.log_in(&start, csr(&key)?).await?;
        let (client_certificate, roots) = split(&chain)?;
        let client_key = key.serialize_pem();
        let svid = Svid::from_pem(client_certificate.as_bytes(), client_key.as_bytes()).map_err(Failure::error)?;
        let servers = if self.server.is_empty() { servers } else { self.server };
        let export = ContextExport {
            name,
            servers,
            endpoints: Vec::new(),
            certificate_authority: roots.to_owned(),
            client_certificate,
            client_key,
        };
        file.add(&export, true)?;
        let namespaces = match &login.namespaces {
            Namespaces::All => "all".to_owned(),
            Namespaces::Only(names) => names.iter().cloned().collect::<Vec<_>>().join(", "),
        };
        let until = types::rfc3339(svid.validity().not_after);
        let summary = format!(
            "Logged in as {} until {until}. Role: {}. Namespaces: {namespaces}.",
            login.name,
            login.role().name()
        );
        writeln!(io::stderr(), "{}", types::printable(&summary))?;
        context::announce(&file, &export.name)
    }

    /// Sends the browser to `start`, and exchanges the ticket with which it returns.
    async fn log_in(&self, start: &str, csr: String) -> Result<CertificateResponse, Failure> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, self.port.unwrap_or(0))).await.map_err(|error| {
            Failure::error(format!("cannot listen on loopback: {}", net::listen_error(&error)))
                .hint("give another --port")
        })?;
        let link = format!("{start}?port={}&csr={}", listener.local_addr()?.port(), csr_hash(&csr));
        let code = confirmation_code(&csr_hash(&csr));
        writeln!(io::stderr(), "Log in with a browser on this machine, and then type the code {code} there:")?;
        writeln!(io::stdout(), "{link}")?;
        if !self.no_open {
            browser::open(&link);
        }
        let (tickets, mut received) = mpsc::channel(1);
        let page = move |RawQuery(query): RawQuery| async move {
            if let Some(ticket) = query.as_deref().and_then(|query| query.strip_prefix("ticket=")) {
                // Only the first ticket is used, so a full channel is no error.
                let _ = tickets.try_send(ticket.to_owned());
            }
            "You can close this page, and return to the terminal.\n"
        };
        let ticket = tokio::select! {
            _ = axum::serve(listener, page.into_make_service()) => None,
            ticket = timeout(LOGIN_TIMEOUT, received.recv()) => ticket.ok().flatten(),
        };
        let ticket = ticket
            .ok_or_else(|| Failure::error("the browser has not returned in time").hint("run the command again"))?;
        self.call("certificate", Some(json!(CertificateRequest { ticket, csr }))).await
    }

    /// Calls a path below `/v1/login/`.
    async fn call<T: DeserializeOwned>(&self, path: &str, body: Option<Value>) -> Result<T, Failure> {
        let origin = self.url.to_string().split('/').take(3).collect::<Vec<_>>().join("/");
        let url = format!("{origin}/v1/login/{path}");
        let exchange = async {
            let connector = match &self.cacert {
                None => Connector::for_url(&self.url, &[])?,
                Some(file) => {
                    let verification =
                        ServerVerification::Pem { ca_certificates: tls::read_pem_file(file)?, crls: Vec::new() };
                    Connector::tls(web::client_config(&verification, None, &[])?)
                }
            };
            let request = match body {
                None => Request::get(&url).body(bytes::Bytes::new()),
                Some(body) => {
                    Request::post(&url).header(header::CONTENT_TYPE, "application/json").body(body.to_string().into())
                }
            };
            let response = HttpClient::external(connector).send(request?).await?;
            let status = response.status();
            let body: Value =
                serde_json::from_slice(&read_body(response, RESPONSE_BYTES_MAX).await?).unwrap_or_default();
            anyhow::ensure!(
                status.is_success(),
                "{status}: {}",
                body["error"].as_str().unwrap_or("is this the dashboard of a mesh?")
            );
            Ok(serde_json::from_value(body)?)
        };
        let result =
            timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(anyhow::anyhow!("no response in time")));
        result.map_err(|error| Failure::error(format!("{url}: {error}")))
    }
}

/// Checks that a login may replace the context with this name. It may replace only an earlier login, because any other
/// context has a key that cannot be obtained again.
fn check_replaceable(file: &ConfigFile, name: &str) -> Result<(), Failure> {
    context::check_name(name)?;
    let existing = file.read()?.get(name).and_then(|context| read_credentials(&context.credentials).ok()?.svid());
    if existing.is_some_and(|svid| !svid.id().is_login()) {
        return Err(Failure::bad_args(format!("the context {name} has other credentials")).hint("give another --name"));
    }
    Ok(())
}
