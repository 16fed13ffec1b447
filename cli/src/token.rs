//! `cluster token`: the join tokens of proxies.

mod list;

use super::{
    document::{Output, Timestamp},
    duration, expiry,
    failure::{Failure, unwritable},
    mesh::{AdminFlags, failed},
    output::cell,
};
use serde_json::json;
use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};
use types::{Namespace, ServiceAccount};

/// Creates, lists and deletes join tokens, which proxies get their first certificate with
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Token {
    /// Creates a token for one proxy and prints it
    #[command(
        after_help = "Examples: a token for service account reviews in namespace default; one whose workload must have two labels
  meshstore cluster token create default/reviews --ttl 15m > token
  meshstore cluster token create default/orders --labels app=orders,tier=gold > token"
    )]
    Create(CreateArgs),
    List(list::ListArgs),
    /// Deletes join tokens, so that they cannot be used
    #[command(after_help = "Example:\n  meshstore cluster token delete 0f61c9e2a7b54d3891d2c05be6f7a843")]
    Delete {
        /// The IDs that 'meshstore cluster token list' shows
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        admin: AdminFlags,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Identity in the certificate
    #[arg(value_name = "NAMESPACE/SERVICE_ACCOUNT", value_parser = identity)]
    identity: (Namespace, ServiceAccount),
    /// Time until the token expires [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_ttl)]
    ttl: Option<Duration>,
    /// Labels that the workload must have; besides these it may have only `app=SERVICE_ACCOUNT`, version and its
    /// locality. A gateway needs one
    #[arg(long, value_name = "KEY=VALUE,…", value_delimiter = ',', value_parser = label)]
    labels: Vec<(String, String)>,
    /// Write the files `token` and `ca.crt` into this directory, such as a sidecar's volume, instead of printing the
    /// token
    #[arg(long, value_name = "DIR")]
    output_dir: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl Token {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Create(arguments) => arguments.run().await,
            Self::List(arguments) => arguments.run().await,
            Self::Delete { ids, output, admin } => {
                let client = admin.client().await?;
                for id in &ids {
                    let deleted = client.delete_join_token(id).await.map_err(failed)?;
                    let identity = cell::short_identity(&deleted.spiffe_id);
                    writeln!(output.progress(), "join token {id} for {identity} deleted")?;
                }
                output.print(&json!({"deleted": ids}), &mut io::stdout(), |_| Ok(()))
            }
        }
    }
}

impl CreateArgs {
    async fn run(self) -> Result<(), Failure> {
        let Self { identity: (namespace, service_account), ttl, labels, output_dir, output, admin } = self;
        let labels = labels.into_iter().collect();
        let client = admin.client().await?;
        let token = client.create_join_token(&namespace, &service_account, &labels, ttl).await?;
        writeln!(
            io::stderr(),
            "Token for {}. It works once, until {}:",
            token.spiffe_id,
            expiry::display(token.expires_at)
        )?;
        let expires = Timestamp::from_seconds(token.expires_at);
        let mut document = json!({"spiffeId": token.spiffe_id.to_string(), "expires": expires});
        let Some(directory) = output_dir else {
            document["token"] = json!(token.token);
            return output.print_line(&document, token.token);
        };
        let roots = fs::read(admin.roots()?)?;
        let file = write_files(&directory, &token.token, &roots).map_err(|error| unwritable(&directory, &error))?;
        document["file"] = json!(file.to_string_lossy());
        output.print_line(&document, file.display())
    }
}

/// Writes all that a proxy needs for its first start. Returns the token's path.
fn write_files(directory: &Path, token: &str, roots: &[u8]) -> io::Result<PathBuf> {
    let file = directory.join("token");
    durable::create_dir(directory, 0o777)?;
    tls::write_public(&directory.join("ca.crt"), roots)?;
    tls::write_private(&file, token.as_bytes())?;
    Ok(file)
}

/// Parses `KEY=VALUE`.
pub(crate) fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or_else(|| format!("{text:?} is not KEY=VALUE"))?;
    if key.is_empty() { Err(format!("{text:?} has no key")) } else { Ok((key.to_owned(), value.to_owned())) }
}

/// Parses `NAMESPACE/SERVICE_ACCOUNT`.
pub(crate) fn identity(text: &str) -> Result<(Namespace, ServiceAccount), String> {
    let (namespace, service_account) =
        text.split_once('/').ok_or_else(|| format!("{text:?} is not NAMESPACE/SERVICE_ACCOUNT"))?;
    let namespace = Namespace::parse(namespace).map_err(|error| error.to_string())?;
    Ok((namespace, ServiceAccount::parse(service_account).map_err(|error| error.to_string())?))
}
