//! Brings one pod into the state that its labels ask for, and reports that in its condition.
//!
//! The order of the steps keeps every caller working:
//!
//! ```text
//! join:   begin the transition → start the proxy → redirect → condition True → wait → end the transition
//! leave:  begin the transition → condition False → wait → stop redirecting → drain → remove the rules and the proxy
//! ```
//!
//! A pod that counts as in the mesh already has no transition, and is redirected first. So it is closed until its proxy
//! runs.
//!
//! A step can wait long for a proxy or for the API server. The pod's rules and its sandbox are therefore watched beside
//! the steps.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use clap::Parser;
use kubernetes::node::{Condition, Mode, NodePod, ProxySpec, WriteError};
use run::pod::{NodeProxy, Redirect};
use rustix::process::Signal;
use tasks::Backoff;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::{Instrument, info, info_span, warn};
use types::pod::{LAST_ERROR_PATH, PRE_STOP_PATH};

use crate::{
    context::Context,
    files,
    incidents::{Cause, Incidents},
    plaintext::EarlierConnections,
    pod_network::PodNetwork,
    pod_rules::{PodRules, Rules},
    pod_sandbox::PodSandbox,
    proxy::{self, Proxy},
};

/// For how long a pod accepts both plaintext and mTLS after its condition has changed. In this time its callers get the
/// change, and the other pods of its namespace join or leave, too.
const TRANSITION: Duration = Duration::from_secs(15);
/// If the agent dies while a pod joins, the transition ends after this time.
const JOINING_MAX: Duration = Duration::from_mins(2);
/// The length of the transition of a pod that leaves the mesh. It is practically endless, so the pod keeps accepting
/// plaintext even if no agent finishes the work.
const LEAVING_MAX: Duration = Duration::from_hours(10 * 365 * 24);
/// When the mesh is uninstalled, open connections get this long after the transition.
const UNINSTALL_DRAIN: Duration = Duration::from_secs(10);
/// How often the agent checks what no event reports: the pod's addresses, its connections, and the end of a transition.
const INTERVAL: Duration = Duration::from_secs(3);
/// The reason of the condition and of the Event if the agent cannot serve a pod.
const FAILED: &str = "Failed";
const FAILURE_EVENT_INTERVAL: Duration = Duration::from_mins(10);
/// The minimum time between two writes of a condition. A pod chooses the error of its sidecar, and each write starts
/// another step.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
/// A proxy that crashes repeatedly is restarted at most this often.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// Serves `pod` until `updates` has `None`, which means that the pod has ended. Then removes its proxy.
pub(crate) async fn run(context: Arc<Context>, pod: NodePod, updates: watch::Receiver<Option<NodePod>>) {
    let span = info_span!("pod", namespace = pod.namespace, name = pod.name);
    let uid = pod.uid.clone();
    let task = PodTask {
        context: context.clone(),
        pod,
        changed: Instant::now(),
        sandbox: PodSandbox::default(),
        proxy: None,
        incidents: Incidents::load(&uid),
        backoff: RETRY,
        next_restart: Instant::now(),
        next_write: Instant::now(),
        failure_reported: None,
        with_proxy: None,
    };
    task.run(updates).instrument(span).await;
    clean_up(context, uid).await;
}

/// Removes the proxy of a pod that has ended. Its rules go with its network namespace.
pub(crate) async fn clean_up(context: Arc<Context>, uid: String) {
    let _with_proxy = context.with_proxy.token();
    let mut backoff = RETRY;
    while let Err(error) = proxy::remove(&context, &uid).await.and_then(|()| files::remove(&files::rules_file(&uid))) {
        warn!(uid, %error, "cannot remove the proxy of a pod that has ended, will try again");
        backoff.sleep().await;
    }
}

/// The latest state of a pod, or `None` if the pod has ended.
///
/// This never returns once the channel has closed while the pod runs. The agent is stopping then, and is about to abort
/// the pod's task. A task that went on would stop a proxy that has to outlive the agent.
async fn latest<T: Clone>(updates: &mut watch::Receiver<Option<T>>) -> Option<T> {
    // The channel is checked before it is read, so that the last value of a closed channel is not missed.
    let is_closed = updates.has_changed().is_err();
    let pod = updates.borrow_and_update().clone();
    if is_closed && pod.is_some() { std::future::pending().await } else { pod }
}

struct PodTask {
    context: Arc<Context>,
    pod: NodePod,
    /// Since when the control plane could tell the callers of the current `pod.is_in_mesh`.
    changed: Instant,
    sandbox: PodSandbox,
    proxy: Option<Proxy>,
    incidents: Incidents,
    backoff: Backoff,
    /// The earliest time for the next restart of the proxy.
    next_restart: Instant,
    /// The earliest time for the next write of the condition.
    next_write: Instant,
    /// When a failure has last become an Event.
    failure_reported: Option<Instant>,
    /// Makes an uninstallation wait for this pod.
    with_proxy: Option<TaskTrackerToken>,
}

impl PodTask {
    async fn run(mut self, mut updates: watch::Receiver<Option<NodePod>>) {
        while let Some(pod) = latest(&mut updates).await {
            self.update(pod).await;
            let found = self.find_sandbox();
            let sandbox_changed = self.sandbox.clone().watch(self.context.clone(), self.pod.clone());
            let step = async {
                let delay = self.reconcile_and_report(found).await;
                self.wait(&mut updates, delay).await;
            };
            // Each step continues what an earlier one has left half done, so a step may be cancelled.
            tokio::select! {
                () = step => {}
                () = sandbox_changed => self.sandbox.forget_process(),
            }
        }
        // Nothing would ever correct the condition of a pod that has finished.
        if self.pod.condition.as_ref().is_some_and(|condition| condition.reason == FAILED) {
            let _pod_is_deleted = self.context.api.set_condition(&self.pod, self.outside().as_ref()).await;
        }
    }

    /// Waits until the pod changes or its proxy fails, for at most `delay`.
    async fn wait(&mut self, updates: &mut watch::Receiver<Option<NodePod>>, delay: Duration) {
        tokio::select! {
            _ = updates.changed() => {}
            Some(error) = async { Some(self.proxy.as_mut()?.failure().await) } => {
                warn!(%error, "restarting the proxy");
                self.proxy = None;
                sleep_until(self.next_restart).await;
                self.next_restart = Instant::now() + RESTART_INTERVAL;
            }
            () = sleep(delay) => {}
        }
    }

    async fn update(&mut self, pod: NodePod) {
        if pod.is_in_mesh != self.pod.is_in_mesh {
            self.changed = Instant::now();
        }
        if pod.is_terminating
            && !self.pod.is_terminating
            && self.proxy.is_some()
            && let Some(rules) = &self.sandbox.rules
        {
            // The agent calls the proxy's preStop hook, as the kubelet does for a sidecar. If the call fails, plaintext
            // callers keep their connections until the application exits.
            rules.network.call_status_port(PRE_STOP_PATH).await;
        }
        self.pod = pod;
    }

    fn mode(&self) -> Mode {
        if self.context.uninstalling.is_cancelled() { Mode::Unmanaged } else { self.pod.mode }
    }

    /// Whether the pod needs nothing of the agent, and has nothing left of it.
    fn is_outside(&self) -> bool {
        self.mode() == Mode::Unmanaged && !files::pod_dir(&self.pod.uid).exists()
    }

    fn find_sandbox(&mut self) -> anyhow::Result<()> {
        if self.is_outside() {
            self.sandbox = PodSandbox::default();
        } else if self.sandbox.refresh(&self.context, &self.pod)? {
            self.proxy = None;
            if self.sandbox.rules.is_none() {
                files::remove(&files::rules_file(&self.pod.uid))?;
                proxy::signal(&self.context, &self.pod.uid, Signal::TERM)?;
            }
        }
        Ok(())
    }

    /// `found`: the result of the search for the sandbox. Returns the time until the next step.
    async fn reconcile_and_report(&mut self, found: anyhow::Result<()>) -> Duration {
        self.with_proxy.get_or_insert_with(|| self.context.with_proxy.token());
        let reconciled = match found.and_then(|()| self.sandbox.check()) {
            Ok(()) => self.reconcile().await,
            Err(error) => Err(error),
        };
        let has_succeeded = reconciled.is_ok();
        let condition = reconciled.unwrap_or_else(|error| {
            let message = format!("{error:#}");
            warn!(error = message, "cannot serve the pod, will try again");
            if self.failure_reported.is_none_or(|time| time.elapsed() > FAILURE_EVENT_INTERVAL) {
                self.failure_reported = Some(Instant::now());
                self.incidents.events.push((FAILED, message.clone()));
            }
            Some(Condition { is_in_mesh: self.pod.is_in_mesh, reason: FAILED.to_owned(), message })
        });
        let reported = self.report(condition).await;
        if reported.inspect_err(|error| warn!(%error, "cannot report the state of the pod")).is_err() || !has_succeeded
        {
            return self.backoff.next_delay();
        }
        self.with_proxy.take_if(|_| self.proxy.is_none());
        self.backoff.reset();
        INTERVAL
    }

    /// The next step repeats the condition after a failure. It repeats no Event.
    async fn report(&mut self, condition: Option<Condition>) -> Result<(), WriteError> {
        if condition != self.pod.condition {
            sleep_until(self.next_write).await;
            self.next_write = Instant::now() + WRITE_INTERVAL;
            self.context.api.set_condition(&self.pod, condition.as_ref()).await?;
            self.pod.condition = condition;
        }
        for (reason, note) in std::mem::take(&mut self.incidents.events) {
            self.context.api.warn(&self.pod, reason, &note).await?;
        }
        Ok(())
    }

    /// Takes the steps that are due. Returns the pod's condition.
    async fn reconcile(&mut self) -> anyhow::Result<Option<Condition>> {
        if self.is_outside() {
            return Ok(self.outside());
        }
        let mode = self.mode();
        let Some(rules) = self.sandbox.rules.clone() else {
            if mode != Mode::Unmanaged {
                return Ok(self.pod.condition.clone());
            }
            proxy::remove(&self.context, &self.pod.uid).await?;
            return Ok(self.outside());
        };
        if rules.take_changed() {
            self.incidents.record(Cause::RulesChanged);
        }
        if mode == Mode::Sidecar {
            return self.serve_sidecar(&rules).await.map(|()| None);
        }
        let mut proxy = match self.proxy.take() {
            Some(proxy) => proxy,
            None => Proxy::open(self.context.clone(), &self.pod, rules.network.clone()).await.inspect_err(|_| {
                // Even if the node's disk is full, a pod of the mesh must not stay open.
                if self.pod.is_in_mesh {
                    let _reported_later = self.capture(&rules);
                }
            })?,
        };
        if let Some(crash) = proxy.take_crash() {
            self.incidents.record(crash);
        }
        let condition = if mode == Mode::Node {
            self.join(&mut proxy, &rules).await.map(Some)
        } else {
            self.leave(&proxy, &rules).await
        };
        if let Some(condition) = condition.transpose() {
            self.proxy = Some(proxy);
            return condition.map(Some);
        }
        // The last packets of the proxy's connections still need the rules. The directory tells a later agent that
        // something is left.
        proxy::stop(&self.context, &self.pod.uid).await?;
        rules.remove()?;
        files::remove(&files::pod_dir(&self.pod.uid))?;
        info!("the pod has left the mesh");
        Ok(self.outside())
    }

    async fn serve_sidecar(&self, rules: &PodRules) -> anyhow::Result<()> {
        rules.apply(&Rules { redirect: redirect(&self.pod.proxy, &rules.network)?, node_proxy: None }, false)?;
        if self.pod.is_pending
            && let Some(error) = rules.network.call_status_port(LAST_ERROR_PATH).await
        {
            bail!("the sidecar reports: {error}");
        }
        Ok(())
    }

    /// Redirects the pod's traffic to the agent's proxy.
    fn capture(&self, rules: &PodRules) -> anyhow::Result<()> {
        let spec = &self.pod.proxy;
        let node_proxy = Some(NodeProxy { uid: rules.network.proxy_uid(), probe_ports: spec.probe_ports.clone() });
        rules.apply(&Rules { redirect: redirect(spec, &rules.network)?, node_proxy }, self.pod.is_in_mesh)
    }

    async fn join(&self, proxy: &mut Proxy, rules: &PodRules) -> anyhow::Result<Condition> {
        if let Some(reason) = &self.pod.unsupported {
            bail!("{reason}");
        }
        if self.pod.is_in_mesh {
            self.capture(rules)?;
        }
        self.incidents.publish()?;
        let remaining = proxy.transition().map(|remaining| remaining.min(TRANSITION));
        proxy.set_transition(if self.pod.is_in_mesh { remaining } else { Some(JOINING_MAX) })?;
        let spec = &self.pod.proxy;
        proxy.set_limits(spec)?;
        proxy.start(&spec.flags).await?;
        self.capture(rules)?;
        if proxy.transition().is_some() {
            return Ok(condition(
                true,
                "Joining",
                "Plaintext still bypasses the pod's policies, while its callers change to mTLS.",
            ));
        }
        let mut message = vec!["The node agent runs the pod's proxy, and verifies its rules.".to_owned()];
        message.extend(self.incidents.recent().map(|incident| format!("Recently, {incident}.")));
        message.extend(spec.ignored.iter().map(|invalid| format!("Annotations are ignored, because {invalid}.")));
        let [inbound, outbound] = EarlierConnections::refresh(&self.pod.uid, &rules.network)?;
        if inbound + outbound > 0 {
            message.push(format!(
                "Plaintext connections that are older than the proxy: {inbound} inbound, {outbound} outbound."
            ));
        }
        if !self.pod.has_gate {
            message.push("After a reboot of the node, this pod is open until the agent runs. A new pod would wait for the agent.".to_owned());
        }
        Ok(condition(true, "Joined", &message.join(" ")))
    }

    /// Takes the next step of leaving the mesh, and returns the pod's condition. `None` once nothing needs the proxy
    /// any more.
    async fn leave(&mut self, proxy: &Proxy, rules: &PodRules) -> anyhow::Result<Option<Condition>> {
        if !proxy.has_processes() {
            return Ok(None);
        }
        proxy.set_transition(Some(LEAVING_MAX))?;
        let is_uninstalling = self.context.uninstalling.is_cancelled();
        if self.pod.is_in_mesh || self.changed.elapsed() < TRANSITION {
            // Without a server, the callers keep sending mTLS.
            if !is_uninstalling && self.context.servers()?.check().await.is_err() {
                self.changed = Instant::now();
            }
            return Ok(Some(condition(false, "Leaving", "The pod's callers change to plaintext.")));
        }
        let node_proxy = Some(NodeProxy { uid: rules.network.proxy_uid(), probe_ports: Vec::new() });
        let nothing = Rules { redirect: Redirect::nothing(rules.network.addresses.clone()), node_proxy };
        rules.apply(&nothing, false).context("cannot stop redirecting")?;
        // A client may keep an HTTP connection forever, so the proxy asks all of them to reconnect.
        rules.network.call_status_port(PRE_STOP_PATH).await;
        let is_overdue = is_uninstalling && self.changed.elapsed() >= TRANSITION + UNINSTALL_DRAIN;
        let is_draining = proxy.connections()? > 0 && !is_overdue;
        Ok(is_draining.then(|| condition(false, "Draining", "The proxy runs until its open connections have closed.")))
    }

    /// The condition of a pod without a proxy. A pod with a gate needs one, because it would otherwise count as in the
    /// mesh.
    fn outside(&self) -> Option<Condition> {
        self.pod.has_gate.then(|| condition(false, "Left", "The pod has no proxy."))
    }
}

fn condition(is_in_mesh: bool, reason: &str, message: &str) -> Condition {
    Condition { is_in_mesh, reason: reason.to_owned(), message: message.to_owned() }
}

fn redirect(spec: &ProxySpec, network: &PodNetwork) -> Result<Redirect, clap::Error> {
    Redirect::try_parse_from(["redirect".to_owned(), network.address_flag()].iter().chain(&spec.redirect_flags))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Regression test: an agent that stopped while a pod's task was running terminated that pod's proxy.
    #[test]
    fn a_pod_does_not_end_with_the_agent() {
        let (channel, mut updates) = watch::channel(Some("pod"));
        assert_eq!(latest(&mut updates).now_or_never(), Some(Some("pod")));
        drop(channel);
        assert_eq!(latest(&mut updates).now_or_never(), None);

        let (channel, mut updates) = watch::channel(Some("pod"));
        channel.send_replace(None);
        drop(channel);
        assert_eq!(latest(&mut updates).now_or_never(), Some(None));
    }
}
