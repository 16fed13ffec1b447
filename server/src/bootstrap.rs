//! Creates a cluster and its mesh in a data directory: the CA, the administrator's certificate, join tokens.
//!
//! - Each mesh gets a trust domain with a random name, unless the operator names one. So no two meshes can be confused.
//! - Everything is recorded in the replicated log, as later: the CA's certificates, the join tokens, the
//!   administrator's certificate.
//! - Keys under `/mesh/` that are older than the mesh were never validated. Bootstrap rejects them, since they would
//!   become its configuration.
//! - A new mesh requires mutual TLS. That policy is stored before the CA, so no proxy ever sees the mesh without it,
//!   and a mesh that has a CA never gets it again.
//! - After an interruption, a second run resumes: it keeps the CA and the trust domain of the first.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use ca::{CaLogCommand, CaSigner, Issuer, JoinToken, Time};
use client::{Client, Get};
use control::{DefaultPolicy, Directory};
use member::Member;
use tls::CaCertHash;
use types::{Namespace, ServiceAccount, TrustDomain};

/// Lifetime of the join tokens: enough to copy them to other machines.
const TOKEN_TTL: Duration = Duration::from_hours(24);

/// An empty directory in the data directory, which exists while a server's first start creates its mesh.
pub(crate) const FIRST_START: &str = "first-start";

/// Maximum number of keys under `/mesh/` that an error names.
const MESH_KEYS_SHOWN: u32 = 10;

/// Whether the workloads of a new mesh accept plaintext.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum MtlsMode {
    /// Workloads accept only mutual TLS, by the `PeerAuthentication` istio-system/default
    Strict,
    /// Workloads also accept plaintext, until a `PeerAuthentication` forbids it
    Permissive,
}

/// What to create.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The first member, with its data directory. It must not be running.
    pub member: member::Config,
    /// The name of the trust domain; `None` for a random one.
    pub trust_domain: Option<TrustDomain>,
    /// The mode of a new mesh; `None` is strict.
    pub mtls: Option<MtlsMode>,
    /// The directory for the administrator's credentials and the tokens.
    pub credentials_dir: PathBuf,
    /// Service accounts that get join tokens, and how many.
    pub join: Vec<(Namespace, ServiceAccount, usize)>,
    /// Names of the members that get a join token.
    pub new_members: Vec<String>,
}

/// What was created.
#[derive(Clone, Debug)]
pub struct BootstrapOutput {
    /// The mesh's trust domain.
    pub trust_domain: TrustDomain,
    /// The administrator's certificate, its key, and the trust bundle.
    pub credentials: [PathBuf; 3],
    /// One file for each token.
    pub tokens: Vec<PathBuf>,
    /// The hash of the issuing certificate, which joining members pin.
    pub ca_cert_hash: CaCertHash,
    /// Whether a restored mesh is in the middle of a CA rotation.
    pub is_rotating: bool,
    /// Names of new members, and the secret with which each joins.
    pub member_tokens: Vec<(String, JoinToken)>,
}

/// Creates the CA and writes the credentials.
///
/// # Errors
/// If the data directory is in use or belongs to another trust domain, or the credentials cannot be written.
pub async fn run(settings: &Settings) -> anyhow::Result<BootstrapOutput> {
    // Others may read `ca.crt`, which every sidecar needs.
    make_dir(&settings.credentials_dir, 0o755)?;
    let member = Member::start(settings.member.clone()).await?;
    let outcome = create_mesh(&member, settings).await;
    member.shutdown().await?;
    let output = outcome?;
    let data_dir = &settings.member.data_dir;
    if data_dir.join(FIRST_START).exists() {
        let removed = fs::remove_dir(data_dir.join(FIRST_START)).and_then(|()| durable::sync_dir(data_dir));
        removed.with_context(|| format!("cannot remove {FIRST_START} in {}", data_dir.display()))?;
    }
    Ok(output)
}

async fn create_mesh(member: &Member, settings: &Settings) -> anyhow::Result<BootstrapOutput> {
    let key_store = settings.member.workload_ca_keys();
    let client = Client::in_process(member.control_plane_routes());
    let log = member.ca_proposer();
    let own = member.ca_log().ca_init()?.map(|ca_init| ca_init.trust_domain);
    check_credentials(&settings.credentials_dir, own.or(key_store.trust_domain()?).as_ref())?;
    let trust_domain = if let Some(ca_init) = member.ca_log().ca_init()? {
        let existing = ca_init.trust_domain;
        ensure!(
            settings.trust_domain.as_ref().is_none_or(|requested| *requested == existing),
            "this data directory belongs to the trust domain {existing} already: leave --trust-domain out to keep it, or name another --data-dir"
        );
        if settings.mtls.is_some() {
            warn_of_unused_mtls_flag();
        }
        Directory::clear(&client).await?;
        existing
    } else {
        let policy = DefaultPolicy::default();
        // If the CA's keys exist, an interrupted run may have written the default policy already, so its key is
        // allowed.
        check_no_mesh_keys(&client, key_store.exists().then(|| policy.key())).await?;
        let trust_domain = match &settings.trust_domain {
            Some(named) => named.clone(),
            // An interrupted run may have generated the keys already.
            None => key_store.trust_domain()?.unwrap_or_else(random_trust_domain),
        };
        let ca_init = key_store.create(&trust_domain, Time::now())?;
        match settings.mtls {
            None | Some(MtlsMode::Strict) => policy.create(client, &trust_domain).await?,
            Some(MtlsMode::Permissive) => policy.delete(client, &trust_domain).await?,
        }
        log.propose(CaLogCommand::CaInit(ca_init)).await??;
        trust_domain
    };
    member.create_member_ca()?;
    let signer = Arc::new(CaSigner::open(&key_store, member.ca_log())?);
    let limits = ca::Limits::default();
    let admin_ttl = limits.admin_ttl;
    let issuer = Issuer::new(log, member.ca_log(), signer, limits);
    issuer.advance_ca_log_time().await?;
    issuer.adopt_newer_ca(&key_store).await?;
    let credentials = write_admin(&issuer, admin_ttl, &settings.credentials_dir).await?;
    let tokens = write_tokens(&issuer, settings).await?;
    let mut member_tokens = Vec::new();
    for name in &settings.new_members {
        let (token, _) = issuer.create_member_token(name.clone(), false, Some(TOKEN_TTL)).await?;
        member_tokens.push((name.clone(), token));
    }
    // During a rotation, the servers' certificates are not those of the active CA.
    let ca_cert_hash = CaCertHash::of(&issuer.oldest_ca()?.issuing);
    let is_rotating = member.ca_log().trusted_cas()?.len() > 1;
    Ok(BootstrapOutput { trust_domain, credentials, tokens, ca_cert_hash, is_rotating, member_tokens })
}

/// Warns that `--mtls` was given where no mesh is created.
pub fn warn_of_unused_mtls_flag() {
    tracing::warn!("--mtls has no effect, since no mesh is created: apply or delete a PeerAuthentication instead");
}

/// Rejects a directory with the credentials of another mesh, which could not be administered without them. `own`: this
/// mesh, if it exists already.
fn check_credentials(directory: &Path, own: Option<&TrustDomain>) -> anyhow::Result<()> {
    let path = directory.join("ca.crt");
    if !path.exists() {
        return Ok(());
    }
    let found = tls::TrustBundle::from_file(&path)?.trust_domain().clone();
    ensure!(
        own == Some(&found),
        "{} has the administrator's credentials of another mesh, {found}: name another directory by --credentials-dir, or delete \
         this one if that mesh no longer exists",
        directory.display()
    );
    Ok(())
}

/// Fails if keys were written under `/mesh/` before there was a mesh, other than `own`.
async fn check_no_mesh_keys(client: &Client, own: Option<String>) -> anyhow::Result<()> {
    let found = client.get(Get { keys_only: true, limit: Some(MESH_KEYS_SHOWN), ..Get::prefix("/mesh/") }).await?;
    let shown: Vec<_> = found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
    ensure!(
        shown.iter().all(|key| Some(key) == own.as_ref()),
        "the store has {} keys under /mesh/, which would become the mesh's configuration without validation: {}{}. Start the \
         server, save them with 'meshstore get --prefix /mesh/' if you need them, delete them with 'meshstore del --prefix \
         /mesh/', stop the server, and run this command again. Then 'meshstore mesh apply' validates and writes the configuration",
        found.count,
        shown.join(", "),
        if found.more { ", …" } else { "" },
    );
    Ok(())
}

/// `mesh-` and 12 hexadecimal digits.
fn random_trust_domain() -> TrustDomain {
    let number = rand::random::<u64>() >> 16;
    TrustDomain::parse(&format!("mesh-{number:012x}")).expect("letters and digits")
}

/// The administrator's certificate, its key, and the trust bundle.
pub fn admin_files(directory: &Path) -> [PathBuf; 3] {
    ["admin.crt", "admin.key", "ca.crt"].map(|name| directory.join(name))
}

/// Issues a certificate for the administrator, and writes the [`admin_files`].
pub(crate) async fn write_admin(issuer: &Issuer, ttl: Duration, directory: &Path) -> anyhow::Result<[PathBuf; 3]> {
    make_dir(directory, 0o755)?;
    let id = types::SpiffeId::admin(issuer.trust_domain()?);
    let admin = issuer.issue_internal(id, Vec::new(), Vec::new(), ttl).await?;
    let paths = admin_files(directory);
    // The key is written first. A command that is renewing the earlier certificate then sees the new key, and does not
    // write its own certificate.
    write_private(&paths[1], admin.key_pem().as_bytes())?;
    write_private(&paths[0], admin.certificate().presented_chain_pem().as_bytes())?;
    let roots = tls::write_public(&paths[2], admin.certificate().roots_pem().as_bytes());
    roots.with_context(|| format!("cannot write {}", paths[2].display()))?;
    Ok(paths)
}

/// Writes each token to a file `NAMESPACE.SERVICE_ACCOUNT.NUMBER`, and keeps the files that exist.
async fn write_tokens(issuer: &Issuer, settings: &Settings) -> anyhow::Result<Vec<PathBuf>> {
    let directory = settings.credentials_dir.join("tokens");
    make_dir(&directory, 0o700)?;
    let mut written = Vec::new();
    for (namespace, service_account, count) in &settings.join {
        let mut free = (1..)
            .map(|n: usize| directory.join(format!("{namespace}.{service_account}.{n}")))
            .filter(|path| !path.exists());
        for path in free.by_ref().take(*count) {
            let (token, ..) = issuer
                .create_token(namespace.clone(), service_account.clone(), ca::Labels::new(), Some(TOKEN_TTL))
                .await?;
            write_private(&path, token.expose_secret().as_bytes())?;
            written.push(path);
        }
    }
    Ok(written)
}

fn make_dir(path: &Path, mode: u32) -> anyhow::Result<()> {
    let created = durable::create_dir(path, mode);
    created.with_context(|| format!("cannot make {}", path.display()))
}

fn write_private(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    tls::write_private(path, content).with_context(|| format!("cannot write {}", path.display()))
}
