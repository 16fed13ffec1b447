//! The mesh in the cluster of the user's kubeconfig: a port-forward to a server's pod, and a certificate by exec in that pod.
//!
//! - The private key is generated here and never sent.
//! - The credentials are cached for each cluster and user, until half of their lifetime is over or the pod is another one.

use std::{
    env, fs,
    io::{self, Write},
    net::SocketAddr,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Once,
    time::SystemTime,
};

use kubernetes::{CONTROL_PLANE_PORT, ServerPod, ServerPodError};
use rcgen::KeyPair;

use crate::{
    credentials::{csr, read_credentials, unusable_key, write_credentials},
    failure::{Failure, unwritable},
};

/// The lifetime of a certificate. A session of the dashboard expires with it.
const TTL: &str = "12h";
/// The file with the UID of the pod that has issued the cached certificate.
const ISSUER_FILE: &str = "pod-uid";

/// An administrator's access to the mesh of a Kubernetes cluster.
#[derive(derive_more::Debug)]
pub(crate) struct KubernetesMesh {
    #[debug(skip)]
    pod: ServerPod,
    user: String,
    announced: Once,
    /// The directory with the credentials.
    pub(super) directory: PathBuf,
    /// The local address of the control plane port.
    pub(super) address: SocketAddr,
}

impl From<ServerPodError> for Failure {
    fn from(error: ServerPodError) -> Self {
        Self::error(error).hint(
            "you need RBAC permissions to list pods, exec and port-forward in the servers' namespace; --context selects another cluster",
        )
    }
}

impl KubernetesMesh {
    /// Gets a certificate unless one is cached, and forwards the control plane port.
    pub(super) async fn open(pod: ServerPod) -> Result<Self, Failure> {
        let (user, address) = tokio::try_join!(pod.user(), pod.forward(CONTROL_PLANE_PORT, proxy::is_own_user))?;
        let directory = state_directory()?.join("meshstore/kubernetes").join(user.cache_key);
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        created.map_err(|error| unwritable(&directory, &error))?;
        let mesh = Self { pod, user: user.name, announced: Once::new(), directory, address };
        // Two concurrent commands would leave the key of one with the certificate of the other.
        let lock = fs::File::open(&mesh.directory)?;
        lock.lock()?;
        if !is_cached(&mesh.directory, &mesh.pod.uid) {
            mesh.issue().await?;
        }
        Ok(mesh)
    }

    /// Replaces the cached credentials.
    pub(super) async fn issue(&self) -> Result<(), Failure> {
        let key = KeyPair::generate().map_err(unusable_key)?;
        let request = format!("--csr={}", csr(&key)?);
        let words = ["meshstore", "cluster", "credential", "sign", &self.user, "--ttl", TTL, &request];
        let command = Vec::from(words.map(str::to_owned));
        let output = self.pod.exec(command).await?;
        let chain: Vec<String> = serde_json::from_str(&output).unwrap_or_default();
        write_credentials(&self.directory, &key, &chain)?;
        let file = self.directory.join(ISSUER_FILE);
        tls::write_private(&file, self.pod.uid.as_bytes()).map_err(|error| unwritable(&file, &error))
    }

    /// Names the context on standard error, once.
    pub(super) fn announce(&self) {
        let context = types::printable(&self.pod.context);
        self.announced.call_once(|| drop(writeln!(io::stderr(), "Using the Kubernetes context {context}")));
    }

    /// Forwards another port of the same server. Other users of this host cannot connect: the client port has no authentication.
    pub(crate) async fn forward(&self, port: u16) -> Result<SocketAddr, Failure> {
        Ok(self.pod.forward(port, proxy::is_own_user).await?)
    }
}

fn is_cached(directory: &Path, pod_uid: &str) -> bool {
    let svid = read_credentials(directory).ok().and_then(|credentials| credentials.svid());
    svid.is_some_and(|svid| SystemTime::now() < svid.validity().half_life())
        && fs::read_to_string(directory.join(ISSUER_FILE)).is_ok_and(|issuer| issuer == pod_uid)
}

/// Source: the XDG Base Directory Specification.
fn state_directory() -> Result<PathBuf, Failure> {
    let absolute = |name: &str| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let found = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
    found.ok_or_else(|| Failure::bad_args("there is no directory for the certificate").hint("set XDG_STATE_HOME"))
}
