//! `identity bundle`: prints the trust bundle of the mesh.

use std::io::{self};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use client::Client;
use serde_json::Value;
use tls::TrustBundle;

use crate::{
    document::Output,
    failure::Failure,
    mesh::{AdminFlags, failed},
};

const FORMATS: [(&str, Output); 3] = [("pem", Output::Table), ("yaml", Output::Yaml), ("json", Output::Json)];

/// Prints the root certificates that the mesh trusts now, for applications that verify its certificates
///
/// During a CA rotation, there are several.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  meshstore identity bundle > ca.crt")]
pub(crate) struct BundleArgs {
    /// Output format: the root certificates, or the bundle in SPIFFE's format, a JSON Web Key Set that also has the JWT
    /// signing keys
    #[arg(short, long, default_value = "pem", value_parser = Output::one_of(&FORMATS))]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl BundleArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let keys = fetch_keys(&self.admin.reader().await?).await?;
        let pem = roots(&keys)?.to_pem();
        self.output.print(&keys, &mut io::stdout().lock(), |out| write!(out, "{pem}"))
    }
}

/// The roots that the mesh trusts now.
pub(super) async fn fetch(client: &Client) -> Result<TrustBundle, Failure> {
    roots(&fetch_keys(client).await?)
}

async fn fetch_keys(client: &Client) -> Result<Value, Failure> {
    let text = client.trust_bundle().await.map_err(failed)?;
    serde_json::from_str(&text).map_err(|_| unusable())
}

/// The certificates in SPIFFE's format.
fn roots(bundle: &Value) -> Result<TrustBundle, Failure> {
    let keys = bundle["keys"].as_array().into_iter().flatten().filter(|key| key["use"] == "x509-svid");
    let roots: Option<String> =
        keys.map(|key| STANDARD.decode(key["x5c"][0].as_str()?).ok().map(|der| tls::certificate_pem(&der))).collect();
    TrustBundle::from_pem(roots.ok_or_else(unusable)?.as_bytes()).map_err(|_| unusable())
}

fn unusable() -> Failure {
    Failure::error("the server sent an unusable trust bundle")
}
