//! Follows a pod from sandbox to sandbox.
//!
//! - An older process takes precedence, because an application could create another namespace as a decoy.
//! - That namespace needs the addresses that the kubelet reports, so that no pod gets the identity of another
//!   (istio/istio#55139).
//! - The exception is a pod of the mesh without a gate. Its containers run before the kubelet reports a new sandbox, so
//!   the agent cannot wait.

use std::{io, sync::Arc, time::Duration};

use anyhow::ensure;
use kubernetes::node::{Mode, NodePod};
use tokio::time::{Instant, sleep};

use crate::{context::Context, pod_network::PodNetwork, pod_rules::PodRules, processes::Process};

/// How often the agent looks for the new sandbox of a pod that [`starts_open`].
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);
/// After a pod's processes have exited, its status may show a running container for this long.
const STATUS_DELAY_MAX: Duration = Duration::from_secs(15);

/// What the agent knows of a pod's current sandbox.
#[derive(Clone, Default)]
pub(crate) struct PodSandbox {
    /// The rules, with their network namespace. `None` before the pod has started, and after it has stopped.
    pub(crate) rules: Option<Arc<PodRules>>,
    /// The oldest process in that namespace. The kubelet creates the next sandbox only after all processes have exited.
    /// With CRI-O, a sandbox has no process while none of its containers runs.
    process: Option<Arc<Process>>,
    /// Since when the kubelet reports a running container whose namespace the agent does not find.
    missing_since: Option<Instant>,
}

impl PodSandbox {
    /// Looks for the pod's network namespace, unless the known one is current. Returns whether the known one was
    /// dropped.
    pub(crate) fn refresh(&mut self, context: &Arc<Context>, pod: &NodePod) -> io::Result<bool> {
        let known = self.rules.as_ref().map(|rules| rules.network.clone());
        let is_current = match &known {
            Some(known) => (pod.addresses.is_empty() || pod.addresses == known.addresses) && known.has_address()?,
            None => false,
        };
        if is_current && self.process.is_some() {
            return Ok(false);
        }
        let (network, process) = find(context, pod)?.unzip();
        let is_kept = network.as_ref().map_or(is_current, |network| {
            known.as_ref().is_some_and(|known| known.id == network.id && known.addresses == network.addresses)
        });
        if !is_kept {
            let rules = network.map(|network| PodRules::new(network, pod.uid.clone(), context.clone()));
            self.rules = rules.transpose()?.map(Arc::new);
        }
        self.process = process.map(Arc::new);
        let is_missing = self.rules.is_none() && pod.has_running_container && !pod.is_terminating;
        self.missing_since = is_missing.then(|| self.missing_since.unwrap_or_else(Instant::now));
        Ok(known.is_some() && !is_kept)
    }

    /// Fails if the pod runs in a sandbox that the agent cannot capture.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.missing_since.is_none_or(|since| since.elapsed() < STATUS_DELAY_MAX),
            "no process of the pod has its address, as with gVisor and Kata Containers, which the node agent cannot capture"
        );
        Ok(())
    }

    /// Enforces the rules until the oldest process exits, or until a pod that [`starts_open`] has a process again.
    /// [`Self::forget_process`] then has to follow. It is cancel-safe.
    pub(crate) async fn watch(self, context: Arc<Context>, pod: NodePod) {
        let search = async {
            sleep(SEARCH_INTERVAL).await;
            while !matches!(find(&context, &pod), Ok(Some(_))) {
                sleep(SEARCH_INTERVAL).await;
            }
        };
        tokio::select! {
            () = search, if self.process.is_none() && starts_open(&pod) && !context.uninstalling.is_cancelled() => {}
            Some(()) = async { self.process.as_ref()?.exited().await; Some(()) } => {}
            Some(()) = async { self.rules.as_ref()?.enforce().await } => {}
            else => std::future::pending().await,
        }
    }

    pub(crate) fn forget_process(&mut self) {
        self.process = None;
    }
}

/// Whether the pod is in the mesh, but its containers do not wait for the agent.
fn starts_open(pod: &NodePod) -> bool {
    pod.mode == Mode::Node && pod.is_in_mesh && !pod.has_gate && !pod.is_terminating
}

fn find(context: &Context, pod: &NodePod) -> io::Result<Option<(PodNetwork, Process)>> {
    if pod.addresses.is_empty() && !starts_open(pod) {
        return Ok(None);
    }
    let mut all = context
        .processes
        .of(&pod.uid)?
        .filter_map(|process| Some((PodNetwork::of(&process, &pod.addresses)?, process)));
    Ok(all.find(|(network, _)| starts_open(pod) || network.addresses == pod.addresses))
}
