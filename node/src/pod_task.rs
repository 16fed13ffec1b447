//! Brings one pod into the state that its labels ask for, and reports that in its condition.
//!
//! The order of the steps keeps every caller working:
//!
//! ```text
//! join:   begin the transition → start the proxy → redirect → condition True → wait → end the transition
//! leave:  begin the transition → condition False → wait → stop redirecting → drain → remove the rules and the proxy
//! ```
//!
//! A pod that counts as in the mesh already has no transition, and is redirected first. So it is closed until its proxy runs.

use std::{
    io::Write,
    net::{IpAddr, Ipv4Addr, TcpStream},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use clap::Parser;
use kubernetes::node::{Condition, Mode, NodePod, ProxySpec};
use run::pod::{Redirect, has_rules, remove_rules};
use tasks::Backoff;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};
use tracing::{Instrument, info, info_span, warn};
use types::pod::{PRE_STOP_PATH, STATUS_PORT};

use crate::{
    context::Context,
    files,
    plaintext::EarlierConnections,
    pod_network::PodNetwork,
    proxy::{self, Proxy},
};

/// For how long a pod accepts both plaintext and mTLS after its condition has changed. In this time its callers get the change, and the
/// other pods of its namespace join or leave, too.
const TRANSITION: Duration = Duration::from_secs(15);
/// If the agent dies while a pod joins, the transition ends after this time.
const JOINING_MAX: Duration = Duration::from_mins(2);
/// A pod that leaves stays open, even if no agent finishes the work.
const LEAVING_MAX: Duration = Duration::from_hours(10 * 365 * 24);
/// When the mesh is uninstalled, open connections get this long after the transition.
const UNINSTALL_DRAIN: Duration = Duration::from_secs(10);
/// How often the agent checks what no event reports: the pod's sandbox, its connections, and the end of a transition.
const INTERVAL: Duration = Duration::from_secs(3);
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
/// A proxy that crashes repeatedly is restarted at most this often.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the channel closes, which means that the pod has ended.
pub(crate) async fn run(context: Arc<Context>, mut updates: watch::Receiver<NodePod>) {
    let pod = updates.borrow_and_update().clone();
    let span = info_span!("pod", namespace = pod.namespace, name = pod.name);
    let uid = pod.uid.clone();
    let task = PodTask {
        context: context.clone(),
        pod,
        changed: Instant::now(),
        network: None,
        proxy: None,
        has_sidecar_rules: false,
    };
    task.run(updates).instrument(span).await;
    clean_up(context, uid).await;
}

/// Removes the proxy of a pod that has ended. Its rules go with its network namespace.
pub(crate) async fn clean_up(context: Arc<Context>, uid: String) {
    let _with_proxy = context.with_proxy.token();
    let mut backoff = RETRY;
    while let Err(error) = proxy::remove(&context, &uid).await {
        warn!(uid, %error, "cannot remove the proxy of a pod that has ended, will try again");
        backoff.sleep().await;
    }
}

struct PodTask {
    context: Arc<Context>,
    pod: NodePod,
    /// Since when the control plane could tell the callers of the current `pod.is_in_mesh`.
    changed: Instant,
    network: Option<Arc<PodNetwork>>,
    proxy: Option<Proxy>,
    /// Whether `network` is known to have the rules for a sidecar.
    has_sidecar_rules: bool,
}

impl PodTask {
    async fn run(mut self, mut updates: watch::Receiver<NodePod>) {
        let mut backoff = RETRY;
        let mut next_restart = Instant::now();
        let mut with_proxy = None;
        loop {
            with_proxy.get_or_insert_with(|| self.context.with_proxy.token());
            let delay = if self.reconcile_and_report().await {
                with_proxy.take_if(|_| self.proxy.is_none());
                backoff.reset();
                INTERVAL
            } else {
                backoff.next_delay()
            };
            tokio::select! {
                changed = updates.changed() => match changed {
                    Ok(()) => {
                        let pod = updates.borrow_and_update().clone();
                        self.update(pod);
                    }
                    Err(_) => return,
                },
                Some(error) = async { Some(self.proxy.as_mut()?.failure().await) } => {
                    warn!(%error, "restarting the proxy");
                    sleep_until(next_restart).await;
                    next_restart = Instant::now() + RESTART_INTERVAL;
                    self.proxy = None;
                }
                () = sleep(delay) => {}
            }
        }
    }

    fn update(&mut self, pod: NodePod) {
        if pod.is_in_mesh != self.pod.is_in_mesh {
            self.changed = Instant::now();
        }
        if pod.is_terminating
            && !self.pod.is_terminating
            && self.proxy.is_some()
            && let Some(network) = &self.network
        {
            // If this fails, plaintext callers keep their connections until the application exits, as without the mesh.
            let _best_effort = network.enter(call_pre_stop_hook);
        }
        self.pod = pod;
    }

    /// Returns whether both have succeeded.
    async fn reconcile_and_report(&mut self) -> bool {
        let reconciled = self.reconcile().await;
        let has_succeeded = reconciled.is_ok();
        let condition = reconciled.unwrap_or_else(|error| {
            let message = format!("{error:#}");
            warn!(error = message, "cannot serve the pod, will try again");
            // The condition of a pod with a sidecar is only there to show this message.
            Some(Condition { is_in_mesh: self.pod.is_in_mesh, reason: "Failed".to_owned(), message })
        });
        if condition == self.pod.condition {
            return has_succeeded;
        }
        let reported = self.context.api.set_condition(&self.pod, condition.as_ref()).await;
        reported.inspect_err(|error| warn!(%error, "cannot set the condition of the pod, will try again")).is_ok()
            && has_succeeded
    }

    /// Takes the steps that are due. Returns the pod's condition.
    async fn reconcile(&mut self) -> anyhow::Result<Option<Condition>> {
        let mode = if self.context.uninstalling.is_cancelled() { Mode::Unmanaged } else { self.pod.mode };
        if mode == Mode::Unmanaged && !files::pod_dir(&self.pod.uid).exists() {
            self.network = None;
            return Ok(self.outside());
        }
        let Some(network) = self.network().await? else { return Ok(self.pod.condition.clone()) };
        if mode == Mode::Sidecar {
            // A sidecar keeps the rules of its own release.
            if !self.has_sidecar_rules && !network.enter(has_rules)? {
                let rules = rules(&self.pod.proxy, network.address)?;
                network.enter(|| rules.install(&network.resolv_conf, None))??;
                info!("installed the rules for the sidecar");
            }
            self.has_sidecar_rules = true;
            return Ok(None);
        }
        let mut proxy = match self.proxy.take() {
            Some(proxy) => proxy,
            None => Proxy::open(self.context.clone(), &self.pod, network.clone()).await?,
        };
        let condition = if mode == Mode::Node {
            self.join(&mut proxy, &network).await.map(Some)
        } else {
            self.leave(&mut proxy, &network).await
        };
        if let Some(condition) = condition.transpose() {
            self.proxy = Some(proxy);
            return condition.map(Some);
        }
        // The last packets of the proxy's connections still need the rules. The directory tells a later agent that something is left.
        proxy::stop(&self.context, &self.pod.uid).await?;
        network.enter(remove_rules)??;
        files::remove(&files::pod_dir(&self.pod.uid))?;
        info!("the pod has left the mesh");
        Ok(self.outside())
    }

    /// The network namespace of the pod's current sandbox. `None` before the pod has started, and after it has stopped.
    async fn network(&mut self) -> anyhow::Result<Option<Arc<PodNetwork>>> {
        if let Some(known) = &self.network {
            if known.has_address()? && self.pod.address.is_none_or(|address| address == known.address) {
                return Ok(self.network.clone());
            }
            self.network = None;
            self.proxy = None;
            self.has_sidecar_rules = false;
            proxy::remove(&self.context, &self.pod.uid).await?;
        }
        let address = match self.pod.address {
            Some(IpAddr::V4(address)) => address,
            Some(IpAddr::V6(_)) => bail!("the mesh needs IPv4 as the primary address of a pod"),
            None => return Ok(None),
        };
        self.network = PodNetwork::find(&self.pod.uid, address)?.map(Arc::new);
        if self.network.is_none() && !self.pod.is_terminating {
            bail!(
                "no process of the pod has its address {address}: the pod is restarting, or its runtime is sandboxed"
            );
        }
        Ok(self.network.clone())
    }

    async fn join(&self, proxy: &mut Proxy, network: &PodNetwork) -> anyhow::Result<Condition> {
        ensure!(
            !self.pod.has_user_namespace,
            "nftables cannot recognize the proxy in a pod with hostUsers: false: use a sidecar"
        );
        let remaining = proxy.transition().map(|remaining| remaining.min(TRANSITION));
        proxy.set_transition(if self.pod.is_in_mesh { remaining } else { Some(JOINING_MAX) })?;
        let spec = &self.pod.proxy;
        let rules = rules(spec, network.address)?;
        proxy.set_limits(spec)?;
        if self.pod.is_in_mesh {
            proxy.redirect(&rules, &spec.probe_ports)?;
        }
        proxy.start(&spec.flags).await?;
        proxy.redirect(&rules, &spec.probe_ports)?;
        if proxy.transition().is_some() {
            return Ok(condition(
                true,
                "Joining",
                "Plaintext still bypasses the pod's policies, while its callers change to mTLS.",
            ));
        }
        let mut message = vec!["The node agent runs the pod's proxy.".to_owned()];
        message.extend(spec.ignored.iter().map(|invalid| format!("Annotations are ignored, because {invalid}.")));
        let [inbound, outbound] = EarlierConnections::refresh(&self.pod.uid, network)?;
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

    /// `None` once nothing needs the proxy any more.
    async fn leave(&mut self, proxy: &mut Proxy, network: &PodNetwork) -> anyhow::Result<Option<Condition>> {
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
        proxy.redirect(&Redirect::nothing(vec![network.address.into()]), &[]).context("cannot stop redirecting")?;
        // A client may keep an HTTP connection forever, so the proxy asks all of them to reconnect.
        let _tried_again = network.enter(call_pre_stop_hook);
        let is_overdue = is_uninstalling && self.changed.elapsed() >= TRANSITION + UNINSTALL_DRAIN;
        let is_draining = proxy.connections()? > 0 && !is_overdue;
        Ok(is_draining.then(|| condition(false, "Draining", "The proxy runs until its open connections have closed.")))
    }

    /// The condition of a pod without a proxy. A pod with a gate needs one, because it would otherwise count as in the mesh.
    fn outside(&self) -> Option<Condition> {
        self.pod.has_gate.then(|| condition(false, "Left", "The pod has no proxy."))
    }
}

fn condition(is_in_mesh: bool, reason: &str, message: &str) -> Condition {
    Condition { is_in_mesh, reason: reason.to_owned(), message: message.to_owned() }
}

fn rules(spec: &ProxySpec, address: Ipv4Addr) -> Result<Redirect, clap::Error> {
    Redirect::try_parse_from(["redirect".to_owned(), format!("--address={address}")].iter().chain(&spec.redirect_flags))
}

/// Does what the kubelet does for a sidecar.
fn call_pre_stop_hook() -> std::io::Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let mut stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, STATUS_PORT).into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET {PRE_STOP_PATH} HTTP/1.0\r\n\r\n")?;
    stream.peek(&mut [0]).map(drop)
}
