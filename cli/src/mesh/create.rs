//! `mesh create secret tls`: a Secret from the files of a certificate, as in kubectl.

use std::path::PathBuf;

use client::{
    Client, ClientError, Code,
    mesh::{ApplyRequest, ResourceName, Source},
};
use resources::{Id, Kind, Resource, Spec, kinds::secret::Secret};
use serde_json::Value;
use types::printable;

use super::{AdminFlags, dry_run, failed, outcome::ChangeResult, wait::WaitFlags};
use crate::{
    credentials::read_certificates,
    document::Output,
    failure::{Exit, Failure},
};

/// Creates a Secret from files; 'meshstore mesh apply' creates all other resources
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Create {
    /// Creates a Secret
    #[command(subcommand)]
    Secret(SecretType),
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SecretType {
    Tls(TlsArgs),
}

/// Creates or renews a Secret with a certificate and its private key
///
/// It fails if the key does not belong to the certificate, or the certificate has expired. To renew the certificate,
/// run the command again. That fails if the Secret has other contents, such as ca.crt. It never prints the key.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  meshstore mesh create secret tls shop-tls --cert shop.crt --key shop.key -n edge")]
pub(crate) struct TlsArgs {
    /// Name of the Secret
    name: String,
    /// The certificate, followed by its intermediates, PEM
    #[arg(long, value_name = "FILE")]
    cert: PathBuf,
    /// Its private key, PEM
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    /// Only validate, and store nothing; kubectl's client and server both validate on the server
    #[arg(long, value_name = "MODE", num_args = 0..=1, require_equals = true, action = clap::ArgAction::Set,
        default_value = "none", default_missing_value = "server", hide_default_value = true, value_parser = dry_run)]
    dry_run: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    admin: AdminFlags,
}

impl Create {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Self::Secret(SecretType::Tls(TlsArgs { name, cert, key, namespace, dry_run, output, wait, admin })) = self;
        let chain = read_certificates(&cert)?;
        let key = tls::read_pem_file(&key).map_err(Failure::bad_args)?;
        // The server only warns of some unusable Secrets, and would replace a working certificate with them.
        tls::web::check_certificate(chain.as_bytes(), &key).map_err(|error| Failure::new(Exit::InvalidInput, error))?;
        let secret = Secret::tls(chain, String::from_utf8_lossy(&key).into_owned());
        let resource = Resource::new(Id::new(Kind::Secret, &namespace, &name), Spec::Secret(secret));
        let client = admin.client().await?;
        let mut document = serde_json::from_str::<Value>(&resource.to_json()).map_err(Failure::error)?;
        let name = ResourceName { kind: "secret".to_owned(), namespace, name };
        document["metadata"]["resourceVersion"] = replaceable_version(&client, name).await?;
        let sources = vec![Source { name: String::new(), text: document.to_string() }];
        let response = client.mesh_apply(ApplyRequest { sources, dry_run, ..ApplyRequest::default() }).await;
        ChangeResult::of_apply(response, dry_run)?.await_and_print(&client, &wait, output).await
    }
}

/// The `resourceVersion` of the stored Secret, or 0 if there is none. Fails if a replacement would lose a part of it.
async fn replaceable_version(client: &Client, name: ResourceName) -> Result<Value, Failure> {
    let stored: Value = match client.mesh_describe(name).await {
        Ok(described) => serde_saphyr::from_str(&described.yaml).map_err(Failure::error)?,
        Err(ClientError::Rejected { code: Code::NotFound, .. }) => return Ok("0".into()),
        Err(error) => return Err(failed(error)),
    };
    let metadata = &stored["metadata"];
    let maps = [&stored["data"], &stored["stringData"], &metadata["labels"], &metadata["annotations"]];
    let names = maps.into_iter().filter_map(Value::as_object).flat_map(|map| map.keys().map(String::as_str));
    let lost: Vec<_> = names.filter(|name| !["tls.crt", "tls.key"].contains(name)).collect();
    if lost.is_empty() {
        return Ok(metadata["resourceVersion"].clone());
    }
    let message = format!("the Secret exists, and replacing it would remove {}", printable(&lost.join(", ")));
    Err(Failure::error(message).hint("change it with 'meshstore mesh edit' or 'meshstore mesh apply'"))
}
