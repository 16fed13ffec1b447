//! What the agent does for a running proxy: it serves the proxy's requests, and relays its log.
//!
//! A proxy parses the traffic of unauthenticated clients, so the agent does not trust the proxy. All that it sends is
//! bounded.

use std::{
    convert::Infallible,
    io::{self, Write},
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
    time::{Duration, SystemTime},
};

use agent::{
    fd_passing,
    node_agent::{CONNECT_TIMEOUT, HEARTBEAT_FILE, Request, TIMEOUT},
};
use futures_util::future::select_all;
use kubernetes::node::NodePod;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    net::{UnixListener, UnixStream, unix::pipe},
    task::block_in_place,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{context::Context, files, plaintext::EarlierConnections, pod_network::PodNetwork, server_socket};

const REQUEST_BYTES_MAX: u64 = 16 << 10;
/// The concurrent requests of one proxy. A proxy tries several servers at the same time, and one that does not respond
/// must not delay the others.
const CONCURRENT_REQUESTS_MAX: usize = 8;
/// The pause after a request, which bounds the rate of a proxy's requests.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The longest line of a proxy's log. A longer line is split.
const LINE_BYTES_MAX: u64 = 16 << 10;

/// Serves the requests of one pod's proxy.
pub(crate) struct RequestHandler {
    context: Arc<Context>,
    pod: NodePod,
    network: Arc<PodNetwork>,
    /// The earliest time for the proxy's next CSR. All pods of a node share the agent's rate limit at the CA.
    next_csr: Mutex<Instant>,
}

impl RequestHandler {
    pub(crate) fn new(context: Arc<Context>, pod: NodePod, network: Arc<PodNetwork>) -> Self {
        Self { context, pod, network, next_csr: Mutex::new(Instant::now()) }
    }

    pub(crate) async fn serve(self, listener: UnixListener) -> io::Result<Infallible> {
        let slots = (0..CONCURRENT_REQUESTS_MAX).map(|_| Box::pin(self.serve_one_at_a_time(&listener)));
        select_all(slots).await.0
    }

    async fn serve_one_at_a_time(&self, listener: &UnixListener) -> Infallible {
        loop {
            let (mut stream, _) = net::accept_with_backoff(|| listener.accept()).await;
            let (response, socket) = match timeout(TIMEOUT, self.respond(&mut stream)).await {
                Ok(Ok((value, socket))) => (Ok(value), socket),
                Ok(Err(error)) => (Err(error.to_string()), None),
                Err(elapsed) => (Err(elapsed.to_string()), None),
            };
            // The response fits the empty buffer of the stream. The proxy logs a failure, and tries again.
            let _failed =
                fd_passing::send(stream, &json!(response).to_string(), socket.as_ref().map(AsFd::as_fd).as_slice());
            drop(socket);
            sleep(REQUEST_INTERVAL).await;
        }
    }

    async fn respond(&self, stream: &mut UnixStream) -> anyhow::Result<(Value, Option<OwnedFd>)> {
        let Self { context, pod: NodePod { namespace, name, uid, .. }, network, .. } = self;
        let mut request = Vec::new();
        stream.take(REQUEST_BYTES_MAX).read_to_end(&mut request).await?;
        match serde_json::from_slice(&request)? {
            Request::Certificate(csr) => {
                sleep_until(self.reserve_csr()).await;
                let pod = format!("{namespace}/{name}/{uid}");
                Ok((agent::relay_csr(&context.servers()?, &context.token()?, &pod, csr).await?.into(), None))
            }
            Request::ClosePlaintext(port) => {
                EarlierConnections::close(uid, network, port)?;
                Ok((Value::Null, None))
            }
            Request::Connect(server) => {
                let socket = server_socket::connect(&context.api.settings, &server, network.proxy_uid());
                Ok((Value::Null, Some(timeout(CONNECT_TIMEOUT, socket).await??)))
            }
        }
    }

    /// Returns the time at which a CSR may be relayed.
    fn reserve_csr(&self) -> Instant {
        let mut next = self.next_csr.lock();
        let reserved = Instant::now().max(*next);
        *next = reserved + REQUEST_INTERVAL;
        reserved
    }
}

/// Copies the lines of a proxy to standard output, where `kubectl logs` and log collectors find them.
pub(crate) async fn relay_log(log: pipe::Receiver, prefix: String) -> io::Result<Infallible> {
    let mut log = BufReader::new(log);
    loop {
        let mut line = Vec::new();
        (&mut log).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
        let line = String::from_utf8_lossy(&line);
        block_in_place(|| writeln!(io::stdout(), "{prefix}{}", types::printable(line.trim_end())))?;
    }
}

/// Shows the proxy that an agent runs. The proxy reports a silence, because the agent has no connection to the control
/// plane.
pub(crate) async fn heartbeat(pod_uid: String) -> io::Result<Infallible> {
    loop {
        files::save(&files::shared_dir(&pod_uid).join(HEARTBEAT_FILE), &SystemTime::now())?;
        sleep(HEARTBEAT_INTERVAL).await;
    }
}
