//! The node agent: installs the nftables rules of the pods of one Kubernetes node, and runs a proxy for those without a
//! sidecar.
//!
//! Owns: those rules and proxies, the proxies' cgroups, and two directories of the node.
//! In:   the pods of the node, and the CSRs and logs of their proxies.
//! Out:  a condition of each pod that has a proxy, and Events.
//!
//! - The agent is not on the path of any traffic. Proxies outlive it, and the next agent adopts them from their
//!   directories.
//! - It changes nothing in the node's own network namespace, and is no CNI plugin. An init container makes a new pod
//!   wait for it.
//! - Each pod has a task, so a pod that fails keeps no other from starting.

mod cgroup;
mod context;
mod files;
mod incidents;
mod plaintext;
mod pod_network;
mod pod_rules;
mod pod_sandbox;
mod pod_task;
mod processes;
mod proxy;
mod release;
mod server_socket;
mod services;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::Context as _;
use kubernetes::node::{NodeApi, NodePod};
use tokio::{sync::watch, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;
use tracing::info;

use self::context::Context;
pub use self::context::Settings;

/// How long the pods may take to leave the mesh when it is uninstalled. The chart gives the agent a minute to stop.
const UNINSTALL_TIMEOUT: Duration = Duration::from_secs(50);

/// An agent that has prepared its node.
pub struct Agent(Arc<Context>);

impl Agent {
    /// Copies this binary to the node, and executes the copy in place of this process.
    /// Call it before handling signals, because a signal that was caught would be lost.
    ///
    /// # Errors
    /// The agent lacks a privilege, a volume or a kernel module, or another agent runs on the node.
    pub fn install(api: NodeApi, settings: Settings) -> anyhow::Result<Self> {
        let context = Context::new(api, settings)?;
        release::execute(&context.release, &context.api.settings.image)
            .context("cannot execute the binary on the node")?;
        Ok(Self(Arc::new(context)))
    }

    /// Runs the agent until `stop`. The proxies keep running, unless the mesh is being uninstalled.
    ///
    /// # Errors
    /// A task has panicked, or the agent cannot clean up the node.
    pub async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let Self(context) = self;
        info!(node = context.api.node, release = %context.release.display(), "started");
        let (updates, pods) = watch::channel(Vec::new());
        let stopped = async {
            stop.cancelled().await;
            if context.api.is_uninstalling().await { uninstall(&context).await } else { Ok(()) }
        };
        tokio::select! {
            never = context.api.watch(updates) => match never {},
            failed = supervise(&context, pods) => failed,
            stopped = stopped => stopped,
        }
    }
}

/// Keeps one task for each pod. A task gets each state of its pod, and `None` when the pod has ended.
async fn supervise(context: &Arc<Context>, mut pods: watch::Receiver<Vec<NodePod>>) -> anyhow::Result<()> {
    let mut channels = BTreeMap::new();
    let mut tasks = JoinSet::new();
    pods.changed().await?;
    // A pod that has files on the node, but is no longer listed, has ended while no agent ran.
    for uid in files::pod_uids()? {
        if !pods.borrow().iter().any(|pod| pod.uid == uid) {
            tasks.spawn(pod_task::clean_up(context.clone(), uid));
        }
    }
    loop {
        let mut previous: BTreeMap<_, watch::Sender<Option<NodePod>>> = std::mem::take(&mut channels);
        for pod in pods.borrow_and_update().iter() {
            let channel = previous.remove(&pod.uid).unwrap_or_else(|| {
                let (channel, updates) = watch::channel(Some(pod.clone()));
                tasks.spawn(pod_task::run(context.clone(), pod.clone(), updates));
                channel
            });
            channel.send_if_modified(|known| known.replace(pod.clone()).as_ref() != Some(pod));
            channels.insert(pod.uid.clone(), channel);
        }
        for ended in previous.into_values() {
            ended.send_replace(None);
        }
        tokio::select! {
            changed = pods.changed() => changed?,
            Some(finished) = tasks.join_next() => finished.context("the task of a pod has failed")?,
        }
    }
}

/// Takes all pods out of the mesh, and removes what the agent has created on the node.
async fn uninstall(context: &Context) -> anyhow::Result<()> {
    info!("the mesh is being uninstalled, so all pods leave it");
    context.uninstalling.cancel();
    context.with_proxy.close();
    timeout(UNINSTALL_TIMEOUT, context.with_proxy.wait()).await.context("not all pods have left the mesh in time")?;
    context.cgroups.remove()?;
    Ok(files::remove_all()?)
}
