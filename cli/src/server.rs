//! `meshstore server`, with etcd's flags, environment variables and configuration file.
//!
//! - A flag overrides its environment variable. With a configuration file, those of etcd's flags are ignored.
//! - etcd's flags that are not supported are errors, never ignored.

mod auth;
mod auto_compaction;
mod client_tls;
mod config_file;
mod feature_gates;
mod initial_cluster;
mod job_flags;
mod kubernetes_flags;
mod member_flags;
mod peers;
mod ports;
mod traces;
mod unsupported_flags;

use std::{
    collections::BTreeSet,
    ffi::OsString,
    net::SocketAddr,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

use ::server::bootstrap::{MtlsMode, warn_of_unused_mtls_flag};
use ::server::{
    self as running, ClientPortCertificate, ListenerKind, ServerLimits, Settings, first_start, stateful_set,
};
use auth::AuthFlags;
use feature_gates::FeatureGateFlags;
use initial_cluster::InitialClusterFlags;
use job_flags::JobFlags;
use kubernetes_flags::KubernetesFlags;
pub(crate) use member_flags::MemberFlags;
use unsupported_flags::UnsupportedFlags;

use client_tls::ClientTlsFlags;
use member::{ServerError, TokenConfig};
use peers::PeerFlags;
use ports::PortFlags;
use tls::CredentialsError;
use traces::TraceFlags;
use tracing::warn;

use super::{
    addresses::SavedAddresses, credentials::CREDENTIALS, empty_values, failure::Failure, file_flags::FileFlags,
    limits::change_limits, logging::Logging, signals,
};

/// Runs a server: a member of the etcd store, and the control plane of the mesh
///
/// Without flags for ports and members, its first start also creates a mesh, with the administrator's credentials in
/// credentials/.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples: a single member on loopback; one for other machines; one of three, as in etcd; one with etcd's configuration file
  meshstore server
  meshstore server --data-dir /var/lib/meshstore --listen-client-urls https://10.0.0.1:2379 \\
      --cert-file server.crt --key-file server.key --trusted-ca-file clients.crt --listen-mesh-addr 10.0.0.1:15012
  meshstore server --name a --initial-cluster a=https://10.0.0.1:2380,b=https://10.0.0.2:2380,c=https://10.0.0.3:2380 \\
      --initial-advertise-peer-urls https://10.0.0.1:2380 \\
      --peer-cert-file peer.crt --peer-key-file peer.key --peer-trusted-ca-file peers.crt
  meshstore server --config-file etcd.conf.yml

Each flag also has an environment variable: ETCD_DATA_DIR for --data-dir."
)]
pub(crate) struct Args {
    // This field is the first, because each of the others takes its values out of clap's matches.
    #[command(flatten)]
    given: config_file::GivenFlags,
    /// Configuration file in etcd's format, YAML or JSON; etcd's own flags and variables are ignored then
    #[arg(long, value_name = "FILE", env = "ETCD_CONFIG_FILE")]
    config_file: Option<PathBuf>,
    /// Whether the workloads of a mesh that the first start creates accept plaintext [default: strict]
    #[arg(long, value_name = "MODE", value_enum, env = variable("mtls"))]
    mtls: Option<MtlsMode>,
    /// URL at which a gateway publishes OIDC discovery, so that clouds and Vault accept JWT-SVIDs; the same on all
    /// members
    #[arg(long, value_name = "URL", env = variable("jwt-issuer"), value_parser = issuer_url)]
    jwt_issuer: Option<String>,
    #[command(flatten)]
    member: MemberFlags,
    #[command(flatten)]
    auth: AuthFlags,
    #[command(flatten)]
    initial_cluster: InitialClusterFlags,
    #[command(flatten)]
    peers: PeerFlags,
    #[command(flatten)]
    ports: PortFlags,
    #[command(flatten)]
    client_tls: ClientTlsFlags,
    #[command(flatten)]
    kubernetes: KubernetesFlags,
    #[command(flatten)]
    jobs: JobFlags,
    #[command(flatten)]
    traces: TraceFlags,
    #[command(flatten)]
    feature_gates: FeatureGateFlags,
    /// Changes a limit, repeatable; docs/reference/limits.md lists them
    #[arg(long = "limit", value_name = "NAME=VALUE,…", value_delimiter = ',', env = variable("limit"))]
    #[arg(help_heading = "Limits")]
    limits: Vec<String>,
    #[command(flatten)]
    unsupported: UnsupportedFlags,
    #[command(flatten)]
    logging: Logging,
}

/// Parses `--jwt-issuer`, which must be a valid issuer URL. Source: OIDC Discovery 1.0, section 3.
fn issuer_url(text: &str) -> Result<String, &'static str> {
    let url = resources::kinds::oidc::secure_url(text);
    url.map(|_| text.to_owned()).ok_or("write an https URL without a query, such as https://id.example.com")
}

/// The environment variable of a flag.
fn variable(flag: &str) -> String {
    format!("ETCD_{}", flag.replace('-', "_").to_uppercase())
}

/// The name in etcd 3.5 of a flag that is no longer experimental.
fn experimental(flag: &str) -> String {
    format!("experimental-{flag}")
}

/// The environment variable of a flag that is no longer experimental: the old name, if only that is set.
fn renamed_variable(flag: &str) -> String {
    set_variable(flag, |name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}

fn set_variable(flag: &str, is_set: impl Fn(&str) -> bool) -> String {
    let new = variable(flag);
    let old = variable(&experimental(flag));
    if is_set(&old) && !is_set(&new) { old } else { new }
}

/// Environment variables that start with `ETCD_` and belong to no flag. etcd warns about them too.
fn unknown_variables(set: impl Iterator<Item = String>) -> Vec<String> {
    let command = <Args as clap::Args>::augment_args(clap::Command::new("server"));
    let flags = command.get_arguments();
    let names = flags.flat_map(|flag| flag.get_long().into_iter().chain(flag.get_all_aliases().into_iter().flatten()));
    let known: BTreeSet<_> = names.map(variable).collect();
    set.filter(|name| name.starts_with("ETCD_") && !known.contains(name)).collect()
}

/// Removes empty flags from the command line of `server`.
pub(crate) fn without_empty_flags(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let command = <Args as clap::Args>::augment_args(clap::Command::new("server"));
    empty_values::without_empty_flags(&command, words)
}

/// Replaces this process by a new server with the same arguments and the same process ID, so that nothing that was
/// derived from a damaged state is left in memory. Returns only if that fails.
fn restart(cause: anyhow::Error) -> anyhow::Error {
    warn!(error = %cause, "restarting");
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    // The file may have been replaced for an upgrade. The link still leads to this program, but renames the process.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let error = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into())).arg0(name).args(arguments).exec();
    cause.context(format!("cannot restart ({error})"))
}

impl Args {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let args = match &self.config_file {
            Some(path) => config_file::read(path, &self.given)?,
            None => self,
        };
        args.logging.start()?;
        args.feature_gates.warn();
        for variable in unknown_variables(std::env::vars_os().filter_map(|(name, _)| name.into_string().ok())) {
            warn!(variable, "ignoring an unknown environment variable");
        }
        let is_default = args.config_file.is_none()
            && (args.ports.is_default() || args.kubernetes.is_enabled())
            && !args.peers.is_requested();
        let mtls = args.mtls;
        let settings = args.resolve()?;
        let pod = settings.kubernetes.as_ref().and_then(|kubernetes| kubernetes.pod.clone());
        let is_created =
            is_default && pod.is_none() && first_start::create_mesh(&settings, mtls, Path::new(CREDENTIALS)).await?;
        // In Kubernetes, an unused `--mtls` gets no warning, because a pod's manifest has the flag at each start.
        if mtls.is_some() && !is_created && settings.kubernetes.is_none() {
            warn_of_unused_mtls_flag();
        }
        let file_flags = file_flags(&settings);
        let failed = |error: anyhow::Error| {
            let text = file_flags.add_flag(file_of(&error), types::error_chain(error.as_ref()));
            Failure::from_text(text)
        };
        signals::until_stopped(|stop| async move {
            if let Some(pod) = &pod {
                Box::pin(stateful_set::become_member(&settings.member, pod, mtls, &stop)).await?;
            }
            if stop.is_cancelled() {
                return Ok(());
            }
            // The server cancels its own token when it stops, so only this one shows a signal.
            match Box::pin(running::run(settings, stop.child_token())).await {
                Err(error) if running::needs_repair(&error) && !stop.is_cancelled() => Err(failed(restart(error))),
                outcome => outcome.map_err(failed),
            }
        })
        .await
    }

    /// Resolves flags and defaults.
    fn resolve(self) -> Result<Settings, Failure> {
        let Self {
            member: mut flags,
            initial_cluster,
            peers,
            mut ports,
            client_tls,
            auth,
            kubernetes,
            jobs,
            jwt_issuer,
            traces,
            limits: changes,
            unsupported: UnsupportedFlags,
            ..
        } = self;
        flags.check()?;
        let client_cert_auth = client_tls.requires_client_certificates();
        let mut client_tls = client_tls.resolve()?;
        let mut member = flags.resolve();
        member.keks = flags.kek.read(&member.data_dir)?;
        if let Some(saved) = SavedAddresses::load(&member.data_dir)? {
            ports.default_to(saved, &mut flags.advertise_client_urls);
            if ports.has_https() {
                client_tls.get_or_insert((ClientPortCertificate::MeshCa, tls::Policy::default()));
            }
        }
        let listeners = ports.listeners(client_tls.is_some())?;
        let mode = flags.auto_compaction_mode.unwrap_or_default();
        member.store.auto_compaction = auto_compaction::parse(mode, flags.auto_compaction_retention.as_deref())?;
        member.auth = auth.resolve(client_cert_auth);
        member.peer_files = peers.files()?;
        peers.urls().iter().try_for_each(|url| ports::check_peer_url(url))?;
        let listen = peers.listen(&member.advertise_peer_urls);
        let listen_peers = listen.iter().map(|url| ports::peer_address(url)).collect::<Result<_, _>>()?;
        check_advertised("--initial-advertise-peer-urls", &member.advertise_peer_urls)?;
        let mut member = initial_cluster.resolve(member)?;
        let clients: Vec<_> =
            listeners.iter().filter(|one| one.kind != ListenerKind::Metrics).map(|one| one.address).collect();
        if let Some(urls) = advertised_urls(flags.advertise_client_urls, ports.listen_client_urls.clone(), &clients)? {
            check_advertised("--advertise-client-urls", &urls)?;
            member.advertise_client_urls = urls;
        }
        member.extensive_metrics = ports.extensive_metrics();
        member.traces = traces.resolve();
        let advertise_mesh = ports.advertised_mesh(&member.advertise_peer_urls);
        let mut limits = ServerLimits::default();
        change_limits(&changes, &mut limits.sets())?;
        let access = ports.access(&member.advertise_client_urls);
        Ok(Settings {
            member,
            listeners,
            listen_peers,
            requires_peer_port: peers.is_requested(),
            client_tls,
            access,
            gateway: ports.gateway(),
            http2: ports.http2(),
            insecure_plaintext: ports.insecure_plaintext(),
            listen_mesh: ports.mesh(),
            advertise_mesh,
            listen_dashboard: ports.listen_dashboard_addr,
            open_dashboard: ports.open_dashboard(),
            open_alert_metrics: ports.open_alert_metrics.unwrap_or_default(),
            kubernetes: kubernetes.resolve(&jobs)?,
            upstream_ca: jobs.upstream_ca(),
            jwt_issuer,
            backups: jobs.backups(),
            limits,
        })
    }
}

/// The flags that give files of certificates and keys.
fn file_flags(settings: &Settings) -> FileFlags {
    let clients = settings.client_tls.as_ref().and_then(|(certificate, _)| match certificate {
        ClientPortCertificate::Files(files) => Some(files),
        ClientPortCertificate::SelfSigned { .. } | ClientPortCertificate::MeshCa => None,
    });
    let certificate = clients.and_then(|files| files.certificates.first());
    let peers = settings.member.peer_files.as_ref();
    let tokens = match &settings.member.auth.tokens {
        TokenConfig::Jwt(keys) => Some(keys),
        TokenConfig::Simple => None,
    };
    FileFlags::default()
        .with("--cert-file", certificate.map(|files| files.cert.as_path()))
        .with("--key-file", certificate.map(|files| files.key.as_path()))
        .with("--trusted-ca-file", clients.and_then(|files| files.client_ca.as_deref()))
        .with("--client-crl-file", clients.and_then(|files| files.client_crl.as_deref()))
        .with("--peer-cert-file", peers.map(|files| files.cert.as_path()))
        .with("--peer-key-file", peers.map(|files| files.key.as_path()))
        .with("--peer-trusted-ca-file", peers.map(|files| files.trusted_ca.as_path()))
        .with("--peer-crl-file", peers.and_then(|files| files.crl.as_deref()))
        .with("--auth-token pub-key", tokens.and_then(|keys| keys.public_key.as_deref()))
        .with("--auth-token priv-key", tokens.and_then(|keys| keys.private_key.as_deref()))
}

/// The certificate or key file that caused an error.
fn file_of(error: &anyhow::Error) -> Option<&Path> {
    let member = error.downcast_ref::<ServerError>().and_then(ServerError::file);
    member.or_else(|| error.downcast_ref::<CredentialsError>().and_then(CredentialsError::file))
}

/// Fails if an advertised URL has no scheme, host or port.
fn check_advertised(flag: &str, urls: &[String]) -> Result<(), Failure> {
    let Some(url) = urls.iter().find(|url| !member::is_advertisable(url)) else { return Ok(()) };
    Err(Failure::bad_args(format!("{flag}: invalid URL {url:?}"))
        .hint("write it as http://HOST:PORT or https://HOST:PORT"))
}

/// The URLs to advertise to clients: `--advertise-client-urls`, else `--listen-client-urls`, except wildcard addresses.
fn advertised_urls(
    advertise: Option<Vec<String>>,
    listen: Option<Vec<String>>,
    addresses: &[SocketAddr],
) -> Result<Option<Vec<String>>, Failure> {
    if advertise.is_none() && addresses.iter().any(|address| address.ip().is_unspecified()) {
        let failure = Failure::bad_args("--listen-client-urls has a wildcard address, which clients cannot connect to");
        return Err(failure.hint("give this host's address by --advertise-client-urls http://HOST:2379"));
    }
    Ok(advertise.or(listen))
}

#[cfg(test)]
mod tests;
