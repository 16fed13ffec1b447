//! What the tasks of all pods share.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use agent::{HotRestart, JoinToken, Servers, StateDir};
use anyhow::Context as _;
use kubernetes::node::NodeApi;
use tls::{Credentials, TrustBundle};
use tokio::sync::Semaphore;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{cgroup::Cgroup, files, processes::PodProcesses, release};

/// The flags of the agent that the servers do not have.
#[derive(Debug)]
pub struct Settings {
    /// A projected volume with the agent's service account token in `token`, and the trust bundle in `ca.crt`.
    pub identity_dir: PathBuf,
    /// For how long a STRICT port keeps the plaintext connections from before its pod joined.
    pub plaintext_timeout: Duration,
}

pub(crate) struct Context {
    pub(crate) api: NodeApi,
    pub(crate) settings: Settings,
    /// The files that new proxies run.
    pub(crate) release: PathBuf,
    /// The parent of the proxies' cgroups.
    pub(crate) cgroups: Cgroup,
    pub(crate) processes: PodProcesses,
    /// A hot restart doubles the memory of a proxy for a while, so one runs at a time.
    pub(crate) hot_restarts: Semaphore,
    /// The pods that have a proxy, or whose condition still says so.
    pub(crate) with_proxy: TaskTracker,
    pub(crate) uninstalling: CancellationToken,
    /// The agent's state directory. Its lock keeps a second agent off the node.
    state: StateDir,
}

impl Context {
    pub(crate) fn new(api: NodeApi, settings: Settings) -> anyhow::Result<Self> {
        run::pod::check_support().context("no pod of this node can join the mesh")?;
        let state = StateDir::open(Path::new(files::STATE_DIR), &HotRestart::default())
            .context("cannot lock the agent's directory")?;
        Ok(Self {
            release: release::install(&api.settings.image).context("cannot copy the binary to the node")?,
            cgroups: Cgroup::parent(Path::new("/sys/fs/cgroup")).context("cannot create the cgroup of the proxies")?,
            processes: PodProcesses::default(),
            hot_restarts: Semaphore::new(1),
            with_proxy: TaskTracker::new(),
            uninstalling: CancellationToken::new(),
            api,
            settings,
            state,
        })
    }

    /// Reads the trust bundle, in PEM. The kubelet updates the file when the CA is rotated.
    pub(crate) fn trust_bundle(&self) -> io::Result<Vec<u8>> {
        fs::read(self.settings.identity_dir.join("ca.crt"))
    }

    pub(crate) fn token(&self) -> io::Result<JoinToken> {
        JoinToken::from_file(&self.settings.identity_dir.join("token"))
    }

    pub(crate) fn servers(&self) -> anyhow::Result<Servers> {
        let credentials = Credentials::new(TrustBundle::from_pem(&self.trust_bundle()?)?, None)?;
        Ok(Servers::load(&[self.api.settings.server.parse()?], &credentials, self.state.clone(), None)?)
    }
}
