//! The mesh in the cluster of the user's kubeconfig: a certificate for the user, and a local port that leads to a
//! server.
//!
//! - The private key is generated here and never sent.
//! - The credentials are cached for each cluster and user. An administrator's are used until half of their lifetime is
//!   over, or the pod is another one. Those of a login are used only briefly, so that commands follow a change of RBAC.

use std::{
    fs,
    io::{self, Write},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Once,
    time::{Duration, SystemTime},
};

use kubernetes::{KubernetesUser, ServerPod, ServerPodError};
#[cfg(target_os = "linux")]
use proxy::is_own_user as may_use_port;
use rcgen::KeyPair;

use crate::{
    credentials::{csr, read_credentials, state_directory, unusable_key, write_credentials},
    failure::{Failure, unwritable},
};

/// For how long the certificate of a login is used without asking the server.
const LOGIN_CACHE_TTL: Duration = Duration::from_secs(10);
/// The file with the UID of the pod that has issued the cached certificate.
const ISSUER_FILE: &str = "pod-uid";

/// A user's access to the mesh of a Kubernetes cluster.
#[derive(derive_more::Debug)]
pub(crate) struct KubernetesMesh {
    #[debug(skip)]
    pod: ServerPod,
    user: KubernetesUser,
    announced: Once,
    /// The directory with the credentials.
    pub(super) directory: PathBuf,
    /// The local address of the control plane port.
    pub(crate) address: SocketAddr,
}

impl From<ServerPodError> for Failure {
    fn from(error: ServerPodError) -> Self {
        Self::error(error).hint(
            "an administrator has to list pods, exec and port-forward in the servers' namespace, and any other user has to be in one of \
             the chart's loginGroups; --context selects another cluster",
        )
    }
}

impl KubernetesMesh {
    /// Gets a certificate unless one is cached, and forwards the control plane port.
    pub(super) async fn open(pod: ServerPod) -> Result<Self, Failure> {
        let user = pod.user().await?;
        let missing = || Failure::bad_args("there is no directory for the certificate").hint("set XDG_STATE_HOME");
        let directory = state_directory().ok_or_else(missing)?.join("kubernetes").join(&user.cache_key);
        let created = durable::create_dir(&directory, durable::PRIVATE_DIR);
        created.map_err(|error| unwritable(&directory, &error))?;
        // Two concurrent commands would leave the key of one with the certificate of the other.
        let lock = fs::File::open(&directory)?;
        lock.lock()?;
        if !is_cached(&directory, pod.uid()) {
            // The saved key is reused. For the same key and the same access, the CA returns the same certificate, so
            // not every command adds a login.
            let saved =
                fs::read_to_string(directory.join("admin.key")).ok().and_then(|pem| KeyPair::from_pem(&pem).ok());
            issue(&pod, &user, &directory, saved.filter(|_| pod.uid().is_none())).await?;
        }
        let serial = read_credentials(&directory)?.svid().and_then(|svid| svid.serial());
        let address = pod.forward(serial.unwrap_or_default(), may_use_port).await?;
        Ok(Self { pod, user, announced: Once::new(), directory, address })
    }

    /// Replaces the cached credentials.
    pub(super) async fn issue(&self) -> Result<(), Failure> {
        issue(&self.pod, &self.user, &self.directory, None).await
    }

    /// Names the context on standard error, once.
    pub(super) fn announce(&self) {
        let context = types::printable(&self.pod.context);
        self.announced.call_once(|| drop(writeln!(io::stderr(), "Using the Kubernetes context {context}")));
    }
}

/// Only Linux tells us the user of a client's socket. Elsewhere, all local users can connect to the forwarded port, as
/// with `kubectl port-forward`. The server still asks each of them for a certificate.
#[cfg(not(target_os = "linux"))]
fn may_use_port(_client: SocketAddr, _local: SocketAddr) -> bool {
    true
}

/// Gets a certificate for `key` from the server's pod, and saves the credentials. Without a key, it generates one.
async fn issue(pod: &ServerPod, user: &KubernetesUser, directory: &Path, key: Option<KeyPair>) -> Result<(), Failure> {
    let key = key.map_or_else(KeyPair::generate, Ok).map_err(unusable_key)?;
    // The CA may have refused the key, so the next command must not use it again.
    let chain = pod.sign(user, csr(&key)?).await.inspect_err(|_| drop(fs::remove_file(directory.join("admin.key"))))?;
    write_credentials(directory, &key, &chain)?;
    let file = directory.join(ISSUER_FILE);
    tls::write_private(&file, pod.uid().unwrap_or_default().as_bytes()).map_err(|error| unwritable(&file, &error))
}

fn is_cached(directory: &Path, pod_uid: Option<&str>) -> bool {
    let svid = read_credentials(directory).ok().and_then(|credentials| credentials.svid());
    let file = directory.join(ISSUER_FILE);
    let age = file.metadata().ok().and_then(|metadata| metadata.modified().ok()?.elapsed().ok());
    svid.is_some_and(|svid| SystemTime::now() < svid.validity().half_life())
        && fs::read_to_string(file).is_ok_and(|issuer| issuer == pod_uid.unwrap_or_default())
        && (pod_uid.is_some() || age.is_some_and(|age| age < LOGIN_CACHE_TTL))
}
