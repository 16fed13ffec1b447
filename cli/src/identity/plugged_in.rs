//! `identity csr`, and the flags by which `identity rotate` reads a plugged-in CA.

use std::path::PathBuf;

use client::ca::PlugInCaRequest;
use serde_json::json;

use crate::{
    credentials::read_certificates,
    document::Output,
    failure::Failure,
    mesh::{AdminFlags, failed},
};

/// Prints a certificate signing request, for your company's CA to sign as the mesh's intermediate CA
///
/// The private key is generated in the cluster, and never leaves it. The request stays the same until its certificate
/// is plugged in.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: the request; then, with its certificate
  meshstore identity csr > mesh.csr
  meshstore identity rotate --cert-chain mesh.pem --root-cert root.pem")]
pub(crate) struct CsrArgs {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl CsrArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let csr = self.admin.client().await?.create_ca_csr().await.map_err(failed)?;
        self.output.print_line(&json!({"csr": csr}), csr.trim_end())
    }
}

/// The files of a plugged-in CA.
#[derive(Debug, clap::Args)]
pub(super) struct CaFiles {
    /// Plug in the certificate that was issued for 'meshstore identity csr', with any intermediates above it, in any
    /// order (PEM)
    #[arg(long, value_name = "FILE", requires = "root_cert", group = "action")]
    cert_chain: Option<PathBuf>,
    /// The root certificate of --cert-chain (PEM)
    #[arg(long, value_name = "FILE", requires = "cert_chain")]
    root_cert: Option<PathBuf>,
    /// Plug in a CA with its key, from the files of Istio's Secret cacerts: ca-cert.pem, ca-key.pem, root-cert.pem and
    /// cert-chain.pem
    #[arg(long, value_name = "DIR", group = "action")]
    cacerts: Option<PathBuf>,
}

impl CaFiles {
    /// Reads the files of the CA. `None` if no flag names any.
    pub(super) fn read(&self) -> Result<Option<PlugInCaRequest>, Failure> {
        if let Some(directory) = &self.cacerts {
            let read = |name| read_certificates(&directory.join(name));
            return Ok(Some(PlugInCaRequest {
                cert_chain: (read("ca-cert.pem")? + &read("cert-chain.pem")?).into(),
                root_cert: read("root-cert.pem")?.into(),
                key: tls::read_pem_file(&directory.join("ca-key.pem")).map_err(Failure::bad_args)?.into(),
            }));
        }
        let (Some(cert_chain), Some(root_cert)) = (&self.cert_chain, &self.root_cert) else { return Ok(None) };
        Ok(Some(PlugInCaRequest {
            cert_chain: read_certificates(cert_chain)?.into(),
            root_cert: read_certificates(root_cert)?.into(),
            ..PlugInCaRequest::default()
        }))
    }
}
