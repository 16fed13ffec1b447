//! The files that gRPC reads: its bootstrap file, and the certificates for its `file_watcher` provider.
//!
//! - Certificate, key and roots change together, by one rename of a symbolic link.
//! - Only the application's user can read the key. In a pod that user is unknown, and the pod's volume protects the
//!   key.
//! - The directories stay the agent's, so an application of another user cannot redirect the agent's writes.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt, chown, symlink},
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::{Value, json};
use tls::Credentials;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::GRPC_BOOTSTRAP_FILE;
use crate::{settings::Config, trusted_directory};

/// The symbolic link to one of the [`GENERATIONS`].
const CURRENT: &str = "certs";
const GENERATIONS: [&str; 2] = ["certs-a", "certs-b"];
const CHAIN_FILE: &str = "cert-chain.pem";
const KEY_FILE: &str = "key.pem";
const ROOTS_FILE: &str = "root-cert.pem";
/// How often gRPC reads the certificates.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// gRPC does not report when it has loaded a file. It counts as loaded after this time.
const LOAD_TIME: Duration = REFRESH_INTERVAL.saturating_mul(3);
/// Backoff after a failed write.
const WRITE_RETRY: Duration = Duration::from_secs(5);

/// The entry of the bootstrap file for the certificates in `dir`.
pub(super) fn certificate_provider(dir: &Path) -> Value {
    let path = |name| dir.join(CURRENT).join(name).display().to_string();
    json!({
        "plugin_name": "file_watcher",
        "config": {
            "certificate_file": path(CHAIN_FILE),
            "private_key_file": path(KEY_FILE),
            "ca_certificate_file": path(ROOTS_FILE),
            "refresh_interval": format!("{}s", REFRESH_INTERVAL.as_secs()),
        },
    })
}

/// The directory, and what it holds.
#[derive(Clone)]
pub(super) struct GrpcFiles {
    dir: PathBuf,
    credentials: Credentials,
    /// The application's user, if that is not the agent's.
    owner: Option<u32>,
    mode: u32,
    /// The certificate chain on disk, in PEM.
    chain: String,
    roots: String,
}

impl GrpcFiles {
    /// Writes all files.
    pub(super) fn create(config: &Config, dir: &Path, bootstrap: &Value, credentials: Credentials) -> io::Result<Self> {
        let files = Self {
            dir: dir.to_owned(),
            credentials,
            owner: config.application.as_ref().and_then(|application| application.uid),
            mode: if config.is_in_pod() { 0o644 } else { 0o600 },
            chain: String::new(),
            roots: String::new(),
        };
        // In a pod, the directory is a volume that belongs to root, so the agent neither checks nor changes it.
        if !config.is_in_pod() {
            trusted_directory::create(dir, 0o755, "--proxyless")?;
            create_dir(dir, if files.owner.is_some() { 0o711 } else { 0o700 })?;
        }
        files.write(&dir.join(GRPC_BOOTSTRAP_FILE), &format!("{bootstrap:#}\n"))?;
        files.updated()
    }

    /// The roots on disk, PEM.
    pub(super) fn roots(&self) -> &str {
        &self.roots
    }

    /// Writes each new certificate and trust bundle, forever. `loaded` gets the roots once gRPC has them.
    pub(super) async fn keep_current(mut self, loaded: watch::Sender<String>) {
        let mut rotations = self.credentials.rotations();
        loop {
            let files = self.clone();
            match spawn_blocking(|| files.updated()).await.map_err(io::Error::other).flatten() {
                Ok(files) => self = files,
                Err(error) => {
                    tracing::warn!(%error, dir = %self.dir.display(), "cannot write the certificates for gRPC, trying again");
                    sleep(WRITE_RETRY).await;
                    continue;
                }
            }
            if *loaded.borrow() != self.roots {
                sleep(LOAD_TIME).await;
                loaded.send_replace(self.roots.clone());
            }
            rotations.changed().await;
        }
    }

    /// Writes the current credentials, if they have changed. This blocks.
    fn updated(self) -> io::Result<Self> {
        let svid = self.credentials.svid().ok_or_else(|| io::Error::other("the workload has no certificate"))?;
        let chain: String = svid.chain().iter().map(|certificate| tls::certificate_pem(certificate)).collect();
        let roots = self.credentials.bundle().to_pem();
        if chain == self.chain && roots == self.roots {
            return Ok(self);
        }
        let link = self.dir.join(CURRENT);
        let uses_first = fs::read_link(&link).is_ok_and(|target| target.as_os_str() == GENERATIONS[0]);
        let name = GENERATIONS[usize::from(uses_first)];
        let next = self.dir.join(name);
        create_dir(&next, 0o755)?;
        self.write(&next.join(CHAIN_FILE), &chain)?;
        self.write(&next.join(KEY_FILE), &tls::private_key_pem(svid.private_key()))?;
        self.write(&next.join(ROOTS_FILE), &roots)?;
        let new_link = link.with_extension("new");
        let _absent = fs::remove_file(&new_link);
        symlink(name, &new_link)?;
        fs::rename(new_link, link)?;
        Ok(Self { chain, roots, ..self })
    }

    fn write(&self, path: &Path, content: &str) -> io::Result<()> {
        tls::write_private(path, content.as_bytes())?;
        fs::set_permissions(path, Permissions::from_mode(self.mode))?;
        chown(path, self.owner, None)
    }
}

fn create_dir(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}
