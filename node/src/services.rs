//! What the agent does for a running proxy: it serves the proxy's requests, and relays its log.
//!
//! A proxy parses the traffic of unauthenticated clients, so the agent does not trust the proxy. All that it sends is bounded.

use std::{
    convert::Infallible,
    io::{self, Write},
    sync::Arc,
    time::{Duration, SystemTime},
};

use agent::node_agent::{HEARTBEAT_FILE, Request, TIMEOUT};
use kubernetes::node::NodePod;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream, unix::pipe},
    task::block_in_place,
    time::{sleep, timeout},
};

use crate::{context::Context, files, plaintext::EarlierConnections, pod_network::PodNetwork};

const REQUEST_BYTES_MAX: u64 = 16 << 10;
/// All pods of a node share the agent's rate limit at the CA.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// A longer line is split.
const LINE_BYTES_MAX: u64 = 16 << 10;

/// Serves one request at a time.
pub(crate) async fn serve(
    listener: UnixListener,
    context: Arc<Context>,
    pod: NodePod,
    network: Arc<PodNetwork>,
) -> io::Result<Infallible> {
    loop {
        let (mut stream, _) = net::accept_with_backoff(|| listener.accept()).await;
        let exchange = async {
            let response = respond(&mut stream, &context, &pod, &network).await.map_err(|error| error.to_string());
            stream.write_all(json!(response).to_string().as_bytes()).await
        };
        // The proxy logs a failure, and tries again.
        let _failed = timeout(TIMEOUT, exchange).await;
        drop(stream);
        sleep(REQUEST_INTERVAL).await;
    }
}

async fn respond(
    stream: &mut UnixStream,
    context: &Context,
    pod: &NodePod,
    network: &PodNetwork,
) -> anyhow::Result<Value> {
    let mut request = Vec::new();
    stream.take(REQUEST_BYTES_MAX).read_to_end(&mut request).await?;
    let NodePod { namespace, name, uid, .. } = pod;
    Ok(match serde_json::from_slice(&request)? {
        Request::Certificate(csr) => {
            agent::relay_csr(&context.servers()?, &context.token()?, &format!("{namespace}/{name}/{uid}"), csr)
                .await?
                .into()
        }
        Request::ClosePlaintext(port) => {
            EarlierConnections::close(uid, network, port)?;
            Value::Null
        }
    })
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

/// Shows the proxy that an agent runs. The proxy reports a silence, because the agent has no connection to the control plane.
pub(crate) async fn heartbeat(pod_uid: String) -> io::Result<Infallible> {
    loop {
        files::save(&files::shared_dir(&pod_uid).join(HEARTBEAT_FILE), &SystemTime::now())?;
        sleep(HEARTBEAT_INTERVAL).await;
    }
}
