//! A client of the mesh API with the administrator's certificate, to apply configuration.

use std::{net::SocketAddr, path::Path};

use anyhow::{Context, bail};
use client::{
    Client, ClientError, Config,
    mesh::{ApplyRequest, Diagnostic, GetRequest, Source},
};
use tls::{Credentials, ExpectedPeer, H2};

use super::topology::NAMESPACE;

/// A client of the mesh API with the administrator's certificate.
#[derive(Clone, Debug)]
pub(crate) struct AdminClient {
    client: Client,
}

impl AdminClient {
    /// Creates a client, which connects on first use. `credentials` is the directory written by `cluster bootstrap`,
    /// and `mesh` the server's control plane port.
    pub(crate) fn new(credentials: &Path, mesh: SocketAddr) -> anyhow::Result<Self> {
        let file = |name| credentials.join(name);
        let credentials = Credentials::from_files(&file("admin.crt"), &file("admin.key"), &file("ca.crt"))
            .context("cannot read the administrator's certificate")?;
        let server = types::SpiffeId::server(credentials.trust_domain());
        let tls = tls::client_config(&credentials, ExpectedPeer::OneOf(vec![server]), H2);
        let config = Config { tls: Some(tls), ..Config::new([format!("https://{mesh}")]) };
        Ok(Self { client: Client::connect(&config)? })
    }

    /// Whether the mesh API responds.
    pub(crate) async fn is_ready(&self) -> bool {
        let services = GetRequest { kind: "services".to_owned(), ..GetRequest::default() };
        self.client.mesh_get(services).await.is_ok()
    }

    /// Applies all documents of a file in one transaction.
    pub(crate) async fn apply(&self, name: &str, text: String) -> anyhow::Result<()> {
        let source = Source { name: name.to_owned(), text };
        let request =
            ApplyRequest { sources: vec![source], default_namespace: NAMESPACE.to_owned(), ..ApplyRequest::default() };
        let result = self.client.mesh_apply(request).await;
        if let Err(ClientError::InvalidChange { rejection, .. }) = &result {
            let errors: Vec<_> = rejection.errors.iter().map(describe).collect();
            bail!("nothing was applied:\n{}", errors.join("\n"));
        }
        result.map(drop).with_context(|| format!("cannot apply {name}"))
    }
}

fn describe(diagnostic: &Diagnostic) -> String {
    format!(
        "{}:{}: {}: {} {}",
        diagnostic.source, diagnostic.line, diagnostic.field, diagnostic.message, diagnostic.suggestion
    )
}
