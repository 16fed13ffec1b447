//! `host add` and `host join`: a host joins the mesh once, and then runs any number of workloads.

mod manage;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write},
    path::PathBuf,
    time::Duration,
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use client::{Client, mesh::GetRequest};
use proxy::{Config, IdentityError, JoinToken, ServerAddress};
use resources::{Id, Kind, Resource, Spec, kinds::host_grant::HostGrant};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tls::Credentials;
use types::{HOSTS_NAMESPACE, Namespace, ServiceAccount};

use super::{
    document::manifest,
    duration, expiry,
    failure::{Failure, unreadable, unwritable},
    mesh::{AdminFlags, apply_one, failed},
    token::label,
};

/// The prefix of each join token.
const PREFIX: &str = "meshstore-host-";
/// The file in the host's directory that says which mesh it has joined.
const FILE: &str = "host.json";
const ADD_HINT: &str =
    "run 'meshstore host add' where the administrator's credentials are, and then the printed command here";

/// Adds, lists, drains and removes the hosts on which 'meshstore run' works
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Host {
    Add(AddArgs),
    Join(JoinArgs),
    Renew(RenewArgs),
    List(manage::ListArgs),
    Drain(manage::DrainArgs),
    Uncordon(manage::UncordonArgs),
    Remove(manage::RemoveArgs),
}

/// Allows a host to run workloads in the mesh, and prints the command to run there, with a join token
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: a host for two services; one for all of a namespace; one for a gateway
  meshstore host add vm-1 --service-accounts reviews,shop --server 10.0.0.1:15012
  meshstore host add vm-2 --service-accounts '*' --namespace batch --server 10.0.0.1:15012
  meshstore host add edge-1 --service-accounts gateway --labels istio=ingressgateway")]
pub(crate) struct AddArgs {
    /// Name of the host
    #[arg(value_parser = ServiceAccount::parse)]
    host: ServiceAccount,
    /// Identities that its workloads may have, usually the names of their services; '*' for all of the namespace
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', required = true)]
    service_accounts: Vec<String>,
    /// Labels that its workloads may have, besides `app=SERVICE_ACCOUNT`, version and their locality
    #[arg(long, value_name = "KEY=VALUE,…", value_delimiter = ',', value_parser = label)]
    labels: Vec<(String, String)>,
    /// Namespace of these service accounts
    #[arg(short, long, default_value = "default", value_parser = Namespace::parse)]
    namespace: Namespace,
    /// Control plane ports of the members, as the host reaches them [default: those of --server, or of the context]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    advertise: Vec<ServerAddress>,
    /// Replace a different grant that the host has in this namespace; certificates that the new one does not cover are revoked
    #[arg(long)]
    replace: bool,
    /// Time until the join token expires [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_ttl)]
    ttl: Option<Duration>,
    #[command(flatten)]
    admin: AdminFlags,
}

/// Joins this host to a mesh, so that 'meshstore run' works here
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: 'meshstore host add' prints the whole command
  meshstore host join meshstore-host-eyJ…")]
pub(crate) struct JoinArgs {
    /// The join token; other users of this machine can see it on the command line, but not in the environment
    #[arg(env = "MESHSTORE_HOST_TOKEN", hide_env_values = true)]
    token: super::password::Secret,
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
    dir: HostDir,
}

/// Where a host keeps its identity.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct HostDir {
    /// Directory with the identity of this host, which 'meshstore host join' writes [default: ~/.local/state/meshstore/host, or for
    /// root /var/lib/meshstore-host]
    #[arg(long, value_name = "DIR", env = "MESHSTORE_HOST_DIR")]
    host_dir: Option<PathBuf>,
}

/// A host's name, and the control plane addresses and trust bundle of its mesh.
#[derive(Deserialize, Serialize)]
struct HostBootstrap {
    host: String,
    servers: Vec<String>,
    /// The mesh's root certificates when the token was created, PEM.
    roots: String,
}

#[derive(Deserialize, Serialize)]
struct HostToken {
    #[serde(rename = "membership")]
    bootstrap: HostBootstrap,
    token: String,
}

/// A host that has joined a mesh.
pub(super) struct JoinedHost {
    config: Config,
    credentials: Credentials,
}

impl Host {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Add(arguments) => arguments.run().await,
            Self::Join(arguments) => Box::pin(arguments.run()).await,
            Self::Renew(arguments) => Box::pin(arguments.run()).await,
            Self::List(arguments) => arguments.run().await,
            Self::Drain(arguments) => arguments.run().await,
            Self::Uncordon(arguments) => arguments.run().await,
            Self::Remove(arguments) => arguments.run().await,
        }
    }
}

impl AddArgs {
    pub(crate) async fn run(mut self) -> Result<(), Failure> {
        let advertised = self.admin.advertised(self.advertise)?;
        let client = self.admin.client().await?;
        // The new grant replaces one that may be drained.
        let joined = client.list_hosts().await.map_err(failed)?;
        // Only after a call has succeeded: a starting server has not opened its port.
        let servers = if advertised.is_empty() { self.admin.external_servers().await? } else { advertised };
        let drained = joined.iter().any(|host| host.name == self.host.as_str() && host.drained);
        let id = Id::new(Kind::HostGrant, self.namespace.as_str(), self.host.as_str());
        let labels = BTreeMap::from_iter(self.labels);
        let grant =
            Resource::new(id, Spec::HostGrant(HostGrant { service_accounts: self.service_accounts, labels, drained }));
        if !self.replace {
            check_unchanged(&client, &self.namespace, &self.host, &manifest(&grant)).await?;
        }
        apply_one(&client, &grant).await?;
        let token = client.create_join_token(&hosts(), &self.host, &[].into(), self.ttl).await.map_err(failed)?;
        let bootstrap = HostBootstrap {
            host: self.host.to_string(),
            servers: servers.iter().map(ToString::to_string).collect(),
            roots: fs::read_to_string(self.admin.roots()?)?,
        };
        if servers.iter().all(ServerAddress::is_loopback) {
            writeln!(
                io::stderr(),
                "Only this machine reaches {}. For another one, start the server with --listen-mesh-addr 0.0.0.0:15012, \
                 and add the host with --advertise HOST:15012.",
                bootstrap.servers.join(", ")
            )?;
        }
        writeln!(
            io::stderr(),
            "Run this on {}. It works once, until {}:",
            self.host,
            expiry::display(token.expires_at)
        )?;
        let encoded = json!(HostToken { bootstrap, token: token.token }).to_string();
        Ok(writeln!(io::stdout(), "meshstore host join {PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(encoded))?)
    }
}

/// Fails, with the difference, if the host has a grant that allows something else than `grant`.
async fn check_unchanged(
    client: &Client,
    namespace: &Namespace,
    host: &ServiceAccount,
    grant: &Value,
) -> Result<(), Failure> {
    let request = GetRequest {
        kind: "hostgrant".to_owned(),
        namespace: namespace.to_string(),
        name: host.to_string(),
        revision: 0,
    };
    let Some(stored) = client.mesh_get(request).await.map_err(failed)?.resources.pop() else { return Ok(()) };
    let old = allowed_by(&serde_json::from_str(&stored.json).map_err(Failure::error)?);
    let new = allowed_by(grant);
    if old == new {
        return Ok(());
    }
    let removed = old.difference(&new).map(|line| format!("\n  - {line}"));
    let difference: String = removed.chain(new.difference(&old).map(|line| format!("\n  + {line}"))).collect();
    let failure = Failure::error(format!("this would change the existing HostGrant {namespace}/{host}:{difference}"));
    Err(failure.hint("name all that the host may run, and add --replace; workloads of a removed service account lose their certificates"))
}

/// One line for each service account and each label of a `HostGrant`.
fn allowed_by(grant: &Value) -> BTreeSet<String> {
    let service_accounts = grant["spec"]["serviceAccounts"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let labels = grant["spec"]["labels"].as_object().into_iter().flatten();
    let labels = labels.map(|(key, value)| format!("label {key}={}", value.as_str().unwrap_or_default()));
    service_accounts.map(|service_account| format!("service account {service_account}")).chain(labels).collect()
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
        writeln!(
            io::stdout(),
            "{} has joined the mesh {trust_domain}; its identity is in {}",
            bootstrap.host,
            dir.display()
        )?;
        Ok(writeln!(io::stderr(), "Start a workload with: meshstore run --service NAME --port PORT -- PROGRAM")?)
    }
}

impl RenewArgs {
    async fn run(self) -> Result<(), Failure> {
        let not_joined =
            || Failure::bad_args(format!("{} has no host identity", self.dir.path().display())).hint(ADD_HINT);
        let host = self.dir.joined().await?.ok_or_else(not_joined)?;
        let hint = format!("if 'meshstore host list' shows this host as locked out, {ADD_HINT}");
        proxy::renew_host(&host.config, None).await.map_err(|error| Failure::error(error).hint(hint))?;
        Ok(writeln!(io::stdout(), "the certificate and trust bundle of {} are renewed", host.config.service_account)?)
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
    pub(super) fn known_paths(&self) -> [PathBuf; 2] {
        [self.path(), Self::default_path()]
    }

    /// This host; `None` if it has joined no mesh.
    pub(super) async fn joined(&self) -> Result<Option<JoinedHost>, Failure> {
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
    pub(super) fn discovered_servers(&self) -> Vec<ServerAddress> {
        proxy::saved_servers(&self.config.state_dir)
    }

    /// The servers, trust bundle and credentials with which a proxy of this host joins the mesh.
    pub(super) fn join_config(&self) -> Config {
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
pub(super) async fn with_certificate_renewal<T>(host: Option<JoinedHost>, work: impl Future<Output = T>) -> T {
    let Some(host) = host else { return work.await };
    tokio::select! {
        done = work => done,
        never = Box::pin(proxy::keep_host_renewed(&host.config, &host.credentials)) => match never {},
    }
}

fn hosts() -> Namespace {
    Namespace::parse(HOSTS_NAMESPACE).expect("a DNS label")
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
