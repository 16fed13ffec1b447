//! `make-mirror`: copies keys to another cluster, and keeps the copy up to date.

use super::{Context, key_range, keys::revision};
use crate::{
    bool_flags,
    connection::{self, Connection},
    failure::Failure,
    password::Secret,
    signals,
};
use bytes::Bytes;
use client::{ClientError, Mirror, MirrorProgress};
use std::{
    io::{self, Write},
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tasks::Backoff;
use tls::web::ServerVerification;
use tokio::time::interval;
use types::Revision;

/// Interval at which the number of keys is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// The backoff after a lost connection to one of the clusters.
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));

/// Mirrors keys to another cluster until Ctrl-C
///
/// It first copies the existing keys, then all changes. Every 30 seconds it prints the number of written and deleted
/// keys. When it exits, it prints the --rev to resume from.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore store make-mirror backup.example:2379
  meshstore store make-mirror --prefix /config/ --dest-prefix /copy/ https://backup.example:2379
  meshstore store make-mirror --rev 4711 backup.example:2379")]
pub(crate) struct MirrorArgs {
    /// Endpoint of the destination cluster
    destination: String,
    /// Mirror only keys with this prefix
    #[arg(long, default_value = "", value_parser = key_range::bytes())]
    prefix: Bytes,
    /// Replace the prefix at the destination [default: the same]
    #[arg(long, conflicts_with = "no_dest_prefix", value_parser = key_range::bytes())]
    dest_prefix: Option<Bytes>,
    /// Remove the prefix at the destination
    #[arg(long)]
    no_dest_prefix: bool,
    /// First revision to mirror; 0 to copy the existing keys first
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    rev: i64,
    /// Maximum number of operations in a transaction at the destination
    #[arg(long, value_name = "COUNT", default_value_t = 128)]
    max_txn_ops: usize,
    #[command(flatten)]
    to: DestinationFlags,
}

/// Connection flags of the destination.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Destination")]
#[expect(clippy::struct_field_names, reason = "the flags' names, which are etcdctl's")]
struct DestinationFlags {
    /// PEM file of the trusted CAs; enables TLS
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<PathBuf>,
    /// PEM file of the client certificate
    #[arg(long, value_name = "FILE", requires = "dest_key")]
    dest_cert: Option<PathBuf>,
    /// PEM file of the client certificate's key
    #[arg(long, value_name = "FILE", requires = "dest_cert")]
    dest_key: Option<PathBuf>,
    /// Use plaintext for an endpoint without https:// [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = bool_flags::parse)]
    dest_insecure_transport: Option<bool>,
    /// User to log in as; prompts for the password if it is missing
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    dest_user: Option<Secret>,
    /// Password; other users of this machine can see it
    #[arg(long, value_name = "PASSWORD")]
    dest_password: Option<Secret>,
}

impl DestinationFlags {
    /// The destination's connection, with the timeouts of the source.
    async fn resolve(&self, endpoint: &str, source: &Connection) -> Result<Connection, Failure> {
        let identity = self.dest_cert.clone().zip(self.dest_key.clone());
        let secure =
            endpoint.starts_with("https://") || identity.is_some() || self.dest_insecure_transport == Some(false);
        let system = secure.then_some(ServerVerification::System);
        let user = connection::user(self.dest_user.clone(), self.dest_password.clone(), "Destination Password: ");
        Ok(Connection {
            endpoints: vec![endpoint.to_owned()],
            verification: self.dest_cacert.clone().map(ServerVerification::File).or(system),
            identity,
            user: user.await?,
            file_flags: ["--dest-cacert", "--dest-cert", "--dest-key"],
            ..source.clone()
        })
    }
}

impl MirrorArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let from = revision(self.rev)?;
        let destination = self.to.resolve(&self.destination, &context.connection).await?.client()?;
        let destination_prefix = match &self.dest_prefix {
            Some(prefix) => prefix.clone(),
            None if self.no_dest_prefix => Bytes::new(),
            None => self.prefix.clone(),
        };
        let source = (context.client()?, self.prefix.clone());
        let mirror = Mirror::new(source, (destination, destination_prefix), self.max_txn_ops);
        let progress = Progress::default();
        signals::until_stopped(|stop| async move {
            let outcome = tokio::select! {
                () = stop.cancelled() => Ok(()),
                failure = watch(&mirror, from, &progress) => Err(failure),
                failure = progress.report() => Err(failure),
            };
            match (outcome, progress.next()) {
                (Ok(()), Some(next)) => Ok(writeln!(io::stderr(), "to continue, use --rev {next}")?),
                (Err(failure), Some(next)) if failure.hint.is_none() => {
                    Err(failure.hint(format!("to continue, use --rev {next}")))
                }
                (outcome, _) => outcome,
            }
        })
        .await
    }
}

/// The progress of the mirror.
#[derive(Default)]
struct Progress {
    keys: AtomicU64,
    /// The last revision that is mirrored completely. 0 if there is none.
    revision: AtomicU64,
}

impl Progress {
    fn add_keys(&self, mirrored: MirrorProgress) {
        self.keys.fetch_add(mirrored.keys, Ordering::Relaxed);
    }

    fn complete(&self, mirrored: MirrorProgress) {
        self.add_keys(mirrored);
        self.revision.store(u64::try_from(mirrored.revision.get()).unwrap_or(0), Ordering::Relaxed);
    }

    /// The first revision that is not mirrored yet. `None` until all existing keys are copied.
    fn next(&self) -> Option<Revision> {
        let revision = i64::try_from(self.revision.load(Ordering::Relaxed)).ok();
        revision.and_then(Revision::new).map(Revision::next)
    }

    /// Prints the number of keys, until standard output fails.
    async fn report(&self) -> Failure {
        let mut ticks = interval(REPORT_INTERVAL);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            if let Err(error) = writeln!(io::stdout(), "{}", self.keys.load(Ordering::Relaxed)) {
                return error.into();
            }
        }
    }
}

/// Copies the existing keys if there is no start revision, then watches for changes. Reconnects and resumes after lost
/// connections.
async fn watch(mirror: &Mirror, from: Option<Revision>, progress: &Progress) -> Failure {
    let mut backoff = RETRY;
    loop {
        let outcome = match progress.next().or(from) {
            Some(next) => mirror.watch(next, |mirrored| progress.complete(mirrored)).await,
            None => mirror.copy(|mirrored| progress.add_keys(mirrored)).await.map(|revision| {
                progress.complete(MirrorProgress { revision, keys: 0 });
            }),
        };
        match outcome {
            Ok(()) => {}
            Err(error) if error.is_retryable() || matches!(error, ClientError::Uncertain { .. }) => {
                if let Err(error) = writeln!(io::stderr(), "{error}; retrying") {
                    return error.into();
                }
                backoff.sleep().await;
            }
            Err(ClientError::Compacted { text, .. }) => {
                return Failure::error(text).hint(
                    "remove --rev to copy all keys again; keys that were deleted meanwhile stay at the destination",
                );
            }
            Err(error) => return error.into(),
        }
    }
}
