//! The inbound connections that bypass mTLS and policies, in a pod whose proxy the node agent has started.
//!
//! Such a pod joins and leaves the mesh while it runs, so its spec cannot change. That has two consequences:
//!
//! - Its callers learn of the change at different times. During this transition, plaintext reaches the application
//!   without any policy. Those connections, and those from before the proxy, are reported. Under STRICT they are closed
//!   at a deadline.
//! - The kubelet sends its probes to the application's own ports.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    task::Poll,
    time::{Duration, SystemTime},
};

use agent::{
    Config, PodProbe, ProblemSource, Problems, WorkloadNetwork,
    node_agent::{NodeAgent, Request},
};
use arc_swap::ArcSwap;
use codecs::{BufferedSocket, Io};
use net::{ConnectionTable, Evicted, Slot};
use telemetry::ByteCounters;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_util::task::TaskTracker;
use types::pod::{PROBE_PATH, STATUS_PORT};
use xds::{InspectedConnection, ListenerConfig, TcpTimeouts, TransportProtocol};

use super::{
    ListenerGeneration,
    detect::{as_http, inspect_as, is_from_proxy, peek_until, transport_protocol},
};
use crate::{overload, tcp, worker::ProxyShared};

/// A client that is silent for this long waits for its server, so it is neither a proxy nor the kubelet.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the node agent may be absent before the proxy reports it. An upgrade of the agent takes less time.
const AGENT_SILENCE_MAX: Duration = Duration::from_secs(30);
/// The refused connections that are examined at the same time.
const REFUSED_MAX: usize = 256;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Recognizes and serves these connections.
pub(super) struct Bypass {
    agent: Arc<NodeAgent>,
    app: WorkloadNetwork,
    probes: Vec<PodProbe>,
    /// The open connections that have begun during a transition.
    transitional: TaskTracker,
    /// The connections that the proxy's budget has refused, and that may be probes.
    refused: Arc<ConnectionTable>,
}

/// Why a connection bypasses the listener's filter chains.
pub(super) enum Reason<'a> {
    /// Plaintext during a transition, which is relayed as bytes.
    Transition,
    /// HTTP during a transition, with the configuration that serves it. A relay of bytes could not ask the client to
    /// reconnect when the pod leaves the mesh, so the proxy's exit would fail a request.
    TransitionalHttp(Arc<ListenerConfig>),
    /// The status port runs the probe, so the client gets only its result. The number is the length of the request's
    /// method and path.
    HttpProbe(&'a PodProbe, usize),
    /// A probe by HTTPS or gRPC, which reaches the application unchanged.
    OpaqueProbe,
}

impl Reason<'_> {
    pub(super) fn is_probe(&self) -> bool {
        matches!(self, Self::HttpProbe(..) | Self::OpaqueProbe)
    }
}

impl Bypass {
    pub(super) fn new(config: &Config) -> Option<Self> {
        Some(Self {
            agent: config.node_agent.clone()?,
            app: WorkloadNetwork::new(config),
            probes: config.pod_probes.iter().filter(|probe| !probe.is_tcp()).cloned().collect(),
            transitional: TaskTracker::new(),
            refused: ConnectionTable::new("probes of an overloaded proxy", REFUSED_MAX),
        })
    }

    /// A slot for a connection that the budget has refused, until it is known whether that is a probe. A refused probe
    /// would make the kubelet restart a healthy application.
    pub(super) fn admit_as_probe(&self, client: SocketAddr) -> Option<(Slot, Evicted)> {
        if self.probes.is_empty() { None } else { self.refused.admit(client.ip()) }
    }

    /// Why a connection bypasses the filter chains, or `None` if they apply to it. `server` is its original
    /// destination.
    pub(super) async fn reason(
        &self,
        config: &ListenerConfig,
        stream: &TcpStream,
        client: SocketAddr,
        server: SocketAddr,
    ) -> Option<Reason<'_>> {
        let probes: Vec<_> = self.probes.iter().filter(|probe| probe.port == server.port()).collect();
        let is_in_transition = self.agent.is_in_transition();
        let may_bypass = is_in_transition
            || (!probes.is_empty() && self.agent.is_from_root_of_node(original_source(stream, client), server));
        if !may_bypass {
            return None;
        }
        let inspected = inspect(stream).await.ok()?;
        if is_from_proxy(&inspected) {
            return None;
        }
        if is_in_transition {
            let is_http = inspected.protocol == TransportProtocol::Raw && !inspected.application_protocols.is_empty();
            let http = if is_http { config.unfiltered_http(server.port()) } else { None };
            return Some(http.map_or(Reason::Transition, |config| Reason::TransitionalHttp(Arc::new(config))));
        }
        if probes.iter().any(|probe| probe.is_opaque()) {
            return Some(Reason::OpaqueProbe);
        }
        // The kubelet writes its request at once. Probes with the same path may differ in their timeout, which the
        // kubelet enforces itself.
        let find = |head: &[u8]| {
            let matching = probes.iter().filter_map(|probe| Some((*probe, probe.match_request(head)?)));
            Poll::Ready(matching.max_by_key(|(probe, _)| probe.timeout))
        };
        let (probe, length) = timeout(Duration::ZERO, peek_until(stream, find)).await.ok()?.ok()??;
        Some(Reason::HttpProbe(probe, length))
    }

    pub(super) async fn serve(
        &self,
        shared: &ProxyShared,
        listener: &ArcSwap<ListenerGeneration>,
        slot: &Slot,
        reason: Reason<'_>,
        mut client: TcpStream,
        server: SocketAddr,
    ) -> io::Result<()> {
        if reason.is_probe() {
            slot.exempt();
        }
        let _active = slot.activity().begin();
        let _relay = overload::reserve_relay(slot.account());
        let upstream = if let Reason::HttpProbe(probe, length) = reason {
            client.read_exact(&mut vec![0; length]).await?;
            let mut status_port = TcpStream::connect((Ipv4Addr::LOCALHOST, STATUS_PORT)).await?;
            status_port.write_all(format!("GET {PROBE_PATH}{} ", probe.name).as_bytes()).await?;
            status_port
        } else {
            let original = self.app.original_addresses(client.peer_addr()?.ip(), server.ip(), false);
            self.app.connect((Ipv4Addr::LOCALHOST, server.port()).into(), original).await?
        };
        upstream.set_nodelay(true)?;
        let [client, upstream] = [client, upstream].map(|stream| BufferedSocket::new(Io::Plain(stream)));
        let counters = ByteCounters::default();
        tokio::select! {
            _ = tcp::relay(shared, slot.account(), client, upstream, TcpTimeouts::default(), &counters) => {}
            () = self.transitional_deadline(listener, server.port()), if !reason.is_probe() => {}
        }
        Ok(())
    }

    /// Counts a connection that has begun during a transition, until that connection has to close.
    pub(super) async fn transitional_deadline(&self, listener: &ArcSwap<ListenerGeneration>, port: u16) {
        let _open = self.transitional.token();
        while !self.is_expired(listener, port) {
            tasks::next_tick(CHECK_INTERVAL).await;
        }
    }

    /// Reports a missing agent, the pod's incidents, and the plaintext connections that outlast a transition.
    /// Has the agent close the plaintext connections that do not pass the proxy.
    pub(super) async fn supervise(self: Arc<Self>, listener: Arc<ArcSwap<ListenerGeneration>>, problems: Problems) {
        loop {
            tasks::next_tick(CHECK_INTERVAL).await;
            let by_port = self.agent.plaintext_connections().map_or_default(|earlier| earlier.by_port);
            let open = by_port.values().sum::<usize>() + self.transitional.len();
            let mut found: Vec<_> = self.agent.incidents().map(|incident| incident.to_string()).collect();
            if open > 0 && !self.agent.is_in_transition() {
                found.push(format!(
                    "plaintext connections from before the pod joined the mesh bypass its policies: {open}"
                ));
            }
            for port in by_port.into_keys().filter(|port| self.is_expired(&listener, *port)) {
                let closed = self.agent.call::<()>(&Request::ClosePlaintext(port)).await;
                found.extend(
                    closed.err().map(|error| format!("the node agent cannot close those to port {port}: {error}")),
                );
            }
            if self.agent.silence() > AGENT_SILENCE_MAX {
                found.push(
                    "the node agent is down, so the certificate is not renewed and new pods of the node wait"
                        .to_owned(),
                );
            }
            problems.set(ProblemSource::NodeAgent, found);
        }
    }

    /// Whether a port is STRICT, and its plaintext connections have passed their deadline.
    fn is_expired(&self, listener: &ArcSwap<ListenerGeneration>, port: u16) -> bool {
        let generation = listener.load();
        let accepts =
            |inspected| generation.config.for_port(port).chain(inspected).is_some_and(|chain| chain.tls.is_none());
        let tcp = InspectedConnection::default();
        let http = as_http(&tcp);
        !accepts(&tcp)
            && !accepts(&http)
            && !self.agent.is_in_transition()
            && self.agent.plaintext_connections().is_none_or(|earlier| earlier.deadline <= SystemTime::now())
    }
}

/// The address of a client before the redirect. On the port of a probe, the pod's rules put its source port into the
/// mark.
fn original_source(stream: &TcpStream, client: SocketAddr) -> SocketAddr {
    let marked = socket2::SockRef::from(stream).mark().ok().and_then(|mark| u16::try_from(mark).ok());
    SocketAddr::new(client.ip(), marked.filter(|port| *port != 0).unwrap_or(client.port()))
}

async fn inspect(stream: &TcpStream) -> io::Result<InspectedConnection> {
    match timeout(SILENCE_TIMEOUT, transport_protocol(stream)).await {
        Ok(protocol) => inspect_as(stream, protocol?, SILENCE_TIMEOUT).await,
        Err(_) => Ok(InspectedConnection::default()),
    }
}
