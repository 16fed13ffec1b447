//! `host join` and `host renew`, and the identity that they keep on this host.

use std::{
    fs,
    io::{self, Write},
    path::PathBuf,
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use net::ServerAddress;
use proxy::{Config, IdentityError, JoinToken};
use serde_json::json;
use tls::Credentials;
use types::ServiceAccount;

use super::{HostBootstrap, HostToken, PREFIX, hosts};
use crate::{
    document::Output,
    failure::{Failure, unreadable, unwritable},
};

/// The file in the host's directory that says which mesh it has joined.
const FILE: &str = "host.json";
const ADD_HINT: &str =
    "run 'meshstore host add' where the administrator's credentials are, and then the printed command here";

/// Joins this host to a mesh, so that 'meshstore run' works here
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: 'meshstore host add' prints the whole command
  meshstore host join meshstore-host-eyJ…")]
pub(crate) struct JoinArgs {
    /// The join token; other users of this machine can see it on the command line, but not in the environment
    #[arg(env = "MESHSTORE_HOST_TOKEN", hide_env_values = true)]
    token: crate::password::Secret,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    dir: HostDir,
}

/// Renews the certificate and the trust bundle of this host
///
/// Running workloads do that automatically. A host without any needs this command during a CA rotation.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  meshstore host renew")]
pub(crate) struct RenewArgs {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    dir: HostDir,
}

/// Where a host keeps its identity.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HostDir {
    /// Directory with the identity of this host, which 'meshstore host join' writes [default:
    /// ~/.local/state/meshstore/host, or for root /var/lib/meshstore-host]
    #[arg(long, value_name = "DIR", env = "MESHSTORE_HOST_DIR")]
    host_dir: Option<PathBuf>,
}

/// A host that has joined a mesh.
pub(crate) struct JoinedHost {
    config: Config,
    credentials: Credentials,
}

impl JoinArgs {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let malformed = || Failure::bad_args("this is not a join token, or only a part of one").hint(ADD_HINT);
        let decoded =
            self.token.0.trim().strip_prefix(PREFIX).and_then(|text| BASE64_URL_SAFE_NO_PAD.decode(text).ok());
        let HostToken { bootstrap, token } =
            decoded.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(malformed)?;
        let dir = self.dir.path();
        let config =
            Config { token: Some(JoinToken::new(&token)), ..bootstrap.config(dir.clone()).ok_or_else(malformed)? };
        let trust_domain = proxy::host_credentials(&config).await.map_err(identity_failure)?.trust_domain();
        let file = dir.join(FILE);
        tls::write_private(&file, json!(bootstrap).to_string().as_bytes())
            .map_err(|error| unwritable(&file, &error))?;
        let name = bootstrap.host;
        let document =
            json!({"name": name, "trustDomain": trust_domain.to_string(), "directory": dir.to_string_lossy()});
        let text = format!("{name} has joined the mesh {trust_domain}; its identity is in {}", dir.display());
        self.output.print_line(&document, text)?;
        Ok(writeln!(io::stderr(), "Start a workload with: meshstore run --service NAME --port PORT -- PROGRAM")?)
    }
}

impl RenewArgs {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let not_joined =
            || Failure::bad_args(format!("{} has no host identity", self.dir.path().display())).hint(ADD_HINT);
        let host = self.dir.joined().await?.ok_or_else(not_joined)?;
        let hint = format!("if 'meshstore host list' shows this host as locked out, {ADD_HINT}");
        proxy::renew_host(&host.config, None).await.map_err(|error| Failure::error(error).hint(hint))?;
        let name = host.config.service_account.as_str();
        self.output
            .print_line(&json!({"name": name}), format!("the certificate and trust bundle of {name} are renewed"))
    }
}

impl HostDir {
    fn path(&self) -> PathBuf {
        self.host_dir.clone().unwrap_or_else(Self::default_path)
    }

    fn default_path() -> PathBuf {
        let home = std::env::home_dir().filter(|_| !rustix::process::geteuid().is_root());
        home.map_or_else(|| "/var/lib/meshstore-host".into(), |home| home.join(".local/state/meshstore/host"))
    }

    /// The directories in which this user may have a host's key.
    pub(crate) fn known_paths(&self) -> [PathBuf; 2] {
        [self.path(), Self::default_path()]
    }

    /// This host; `None` if it has joined no mesh.
    pub(crate) async fn joined(&self) -> Result<Option<JoinedHost>, Failure> {
        let file = self.path().join(FILE);
        let saved = match fs::read(&file) {
            Err(_) if !file.exists() => return Ok(None),
            saved => saved.map_err(|error| unreadable("--host-dir", &file, &error).hint(ADD_HINT))?,
        };
        let config = serde_json::from_slice::<HostBootstrap>(&saved).ok().and_then(|saved| saved.config(self.path()));
        let config =
            config.ok_or_else(|| Failure::bad_args(format!("{} is corrupt", file.display())).hint(ADD_HINT))?;
        let credentials = proxy::host_credentials(&config).await.map_err(identity_failure)?;
        Ok(Some(JoinedHost { config, credentials }))
    }
}

impl HostBootstrap {
    fn config(&self, state_dir: PathBuf) -> Option<Config> {
        Some(Config {
            servers: self.servers.iter().map(|server| server.parse().ok()).collect::<Option<_>>()?,
            trust_bundle: self.roots.clone().into_bytes(),
            namespace: hosts(),
            service_account: ServiceAccount::parse(&self.host).ok()?,
            state_dir,
            ..Config::default()
        })
    }
}

impl JoinedHost {
    /// The control plane addresses that a proxy of this host last discovered. Empty before its first workload.
    pub(crate) fn discovered_servers(&self) -> Vec<ServerAddress> {
        proxy::saved_servers(&self.config.state_dir)
    }

    /// The servers, trust bundle and credentials with which a proxy of this host joins the mesh.
    pub(crate) fn join_config(&self) -> Config {
        let mut discovered = self.discovered_servers();
        discovered.retain(|server| !self.config.servers.contains(server));
        Config {
            servers: [self.config.servers.clone(), discovered].concat(),
            host_dir: Some(self.config.state_dir.clone()),
            trust_bundle: self.credentials.bundle().to_pem().into_bytes(),
            host: Some(self.credentials.clone()),
            ..Config::default()
        }
    }
}

/// Runs `work`, and meanwhile keeps the certificate of the host valid, if there is one.
pub(crate) async fn with_certificate_renewal<T>(host: Option<JoinedHost>, work: impl Future<Output = T>) -> T {
    let Some(host) = host else { return work.await };
    tokio::select! {
        done = work => done,
        never = Box::pin(proxy::keep_host_renewed(&host.config, &host.credentials)) => match never {},
    }
}

fn identity_failure(error: IdentityError) -> Failure {
    match error {
        IdentityError::OtherMesh(dir) | IdentityError::OtherWorkload { dir, .. } => {
            let text = format!("{} belongs to another mesh, or to a host of another name", dir.display());
            Failure::bad_args(text).hint("delete it, or give another --host-dir")
        }
        IdentityError::Rejected(status) if status.code() == tonic::Code::Unauthenticated => {
            Failure::error("the join token was used, has expired or was revoked").hint(ADD_HINT)
        }
        IdentityError::HostExpired => Failure::error(error).hint(ADD_HINT),
        IdentityError::Connect(_) => {
            Failure::error(error).hint("the server's --listen-mesh-addr has to be an address that this host reaches")
        }
        other => Failure::error(other),
    }
}
