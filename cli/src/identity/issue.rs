//! `identity issue`: a certificate for an application that has no proxy, and handles TLS itself.
//!
//! - The private key is generated here and never sent.
//! - If the directory has a key, it stays, so that a renewal replaces a single file.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use client::{Client, identity::IssueCertificateRequest};
use rcgen::KeyPair;
use serde_json::json;
use types::{Namespace, SYSTEM_NAMESPACE, ServiceAccount};
use zeroize::Zeroizing;

use crate::{
    credentials::{csr, split, unusable_key},
    document::{Output, Timestamp},
    duration, expiry,
    failure::{Failure, unwritable},
    identity::show,
    mesh::{AdminFlags, failed},
    output::cell,
    token,
};

/// Issues a certificate to an application that handles TLS itself, without a proxy
///
/// Writes tls.crt, tls.key and ca.crt. Run the command again to renew the certificate: it keeps the key, and replaces
/// the certificate after half of its lifetime.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: for an application of the service account batch, and a day
  meshstore identity issue default/batch --out batch-tls --ttl 24h")]
pub(crate) struct IssueArgs {
    /// Identity in the certificate
    #[arg(value_name = "NAMESPACE/SERVICE_ACCOUNT", value_parser = token::identity)]
    identity: (Namespace, ServiceAccount),
    /// Directory for the files
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Lifetime of the certificate [default: that of workloads' certificates]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_ttl)]
    ttl: Option<Duration>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl IssueArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (namespace, service_account) = self.identity;
        if namespace.as_str() == SYSTEM_NAMESPACE {
            let failure =
                Failure::bad_args(format!("the identities of {namespace} are for servers and administrators"));
            return Err(failure.hint("'meshstore cluster credential create NAME' makes an administrator"));
        }
        let [certificate, key_file, roots] = ["tls.crt", "tls.key", "ca.crt"].map(|name| self.out.join(name));
        let client = self.admin.client().await?;
        if certificate.exists() {
            check_renewable(&client, &certificate, &format!("{namespace}/{service_account}")).await?;
        }
        let (key, key_text) = key(&key_file)?;
        let csr = csr(&key)?;
        let ttl_seconds = self.ttl.map_or(0, |ttl| i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX));
        let namespace = namespace.to_string();
        let service_account = service_account.to_string();
        let request = IssueCertificateRequest { namespace, service_account, csr, ttl_seconds };
        let issued = client.issue_certificate(request).await.map_err(failed)?;
        let (chain_pem, root) = split(&issued.cert_chain)?;
        let created = durable::create_dir(&self.out, 0o755);
        created.map_err(|error| unwritable(&self.out, &error))?;
        if !key_file.exists() {
            tls::write_private(&key_file, key_text.as_bytes()).map_err(|error| unwritable(&key_file, &error))?;
        }
        tls::write_public(&roots, root.as_bytes()).map_err(|error| unwritable(&roots, &error))?;
        tls::write_public(&certificate, chain_pem.as_bytes()).map_err(|error| unwritable(&certificate, &error))?;
        writeln!(io::stderr(), "{}, valid until {}:", issued.spiffe_id, expiry::display(issued.expires_at))?;
        let files = [certificate, key_file, roots].map(|path| path.display().to_string());
        let expires = Timestamp::from_seconds(issued.expires_at);
        self.output.print_lines(&json!({"spiffeId": issued.spiffe_id, "expires": expires, "files": files}), &files)
    }
}

/// Rejects the certificate of another identity, whose application would get a new one, and a revoked one: others may
/// know its key, which stays in the directory.
async fn check_renewable(client: &Client, certificate: &Path, identity: &str) -> Result<(), Failure> {
    let chain = tls::certificates_in_file(certificate).map_err(Failure::bad_args)?;
    let owner =
        tls::peer_id(&chain).map_err(|error| Failure::bad_args(format!("{}: {error}", certificate.display())))?;
    let owner = cell::short_identity(&owner.to_string());
    if owner != identity {
        let failure = Failure::bad_args(format!("{} is the certificate of {owner}", certificate.display()));
        return Err(failure.hint("give another --out"));
    }
    let Some(serial) = chain.first().and_then(|one| ca::proof::serial(one).ok()) else { return Ok(()) };
    match show::with_serial(client, serial).await?.filter(|one| !one.revoked.is_empty()) {
        None => Ok(()),
        Some(one) => {
            let text = format!("{} was revoked {}, and its key may be compromised", certificate.display(), one.revoked);
            Err(Failure::bad_args(text).hint("give another --out, so that the application gets a new key"))
        }
    }
}

/// The private key in the file, or a new one if there is none; also as PEM.
fn key(path: &Path) -> Result<(KeyPair, Zeroizing<String>), Failure> {
    if path.exists() {
        let text = Zeroizing::new(fs::read_to_string(path)?);
        return Ok((KeyPair::from_pem(&text).map_err(unusable_key)?, text));
    }
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(unusable_key)?;
    let text = Zeroizing::new(key.serialize_pem());
    Ok((key, text))
}
