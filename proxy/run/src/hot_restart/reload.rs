//! Both ends of `meshstore proxy reload`: a request for a hot restart, and its outcome.
//!
//! - Each proxy listens on an [abstract socket](abstract_socket), and serves only root and its own user.
//! - No signal is sent, so a request cannot harm a process that does not support it.

use std::{io, os::unix::net::UnixListener as StdListener, time::Duration};

use anyhow::{Context, anyhow, bail};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    time::timeout,
};

use super::READY_TIMEOUT;
use crate::abstract_socket;

const NAME_PREFIX: &str = "meshstore-reload-";
const REQUEST: [u8; 7] = *b"reload\n";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `proxy reload` waits for its response. The time covers two hot restarts, because a request may have to wait
/// for an earlier one.
const RESPONSE_TIMEOUT: Duration = READY_TIMEOUT.saturating_mul(2).saturating_add(REQUEST_TIMEOUT);
const RESPONSE_BYTES_MAX: u64 = 32 << 10;

/// A hot restart that has succeeded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReloadSummary {
    /// The version of the replaced process.
    pub old_version: String,
    /// The version of the new process.
    pub new_version: String,
    /// The PID of the new process.
    pub proxy_pid: u32,
}

#[derive(Serialize, Deserialize)]
enum Response {
    Reloaded(ReloadSummary),
    Failed(String),
}

/// Binds the socket of a proxy.
pub(super) fn bind() -> io::Result<StdListener> {
    abstract_socket::bind(NAME_PREFIX)
}

/// The socket of a proxy.
pub(super) struct ReloadListener(UnixListener);

impl ReloadListener {
    pub(super) fn new(socket: StdListener) -> io::Result<Self> {
        UnixListener::from_std(socket).map(Self)
    }

    /// The next authorized request.
    pub(super) async fn accept(&self) -> ReloadRequest {
        loop {
            let (mut stream, _) = net::accept_with_backoff(|| self.0.accept()).await;
            // The client's user is checked before the request is read, so that another user cannot make the proxy wait.
            if !stream.peer_cred().is_ok_and(|client| may_reload(client.uid(), geteuid().as_raw())) {
                ReloadRequest(stream).respond(&Err(anyhow!("only root and the proxy's own user may reload it"))).await;
                continue;
            }
            // A client that only lists the proxies sends nothing.
            let mut request = [0; REQUEST.len()];
            if timeout(REQUEST_TIMEOUT, stream.read_exact(&mut request)).await.is_ok() && request == REQUEST {
                return ReloadRequest(stream);
            }
        }
    }
}

/// A client that waits for the outcome.
pub(super) struct ReloadRequest(UnixStream);

impl ReloadRequest {
    pub(super) async fn respond(mut self, outcome: &anyhow::Result<ReloadSummary>) {
        let response = match outcome {
            Ok(reloaded) => Response::Reloaded(reloaded.clone()),
            Err(error) => Response::Failed(format!("{error:#}")),
        };
        // The write cannot block, because the response fits into the socket's buffer. It fails if the client has timed
        // out.
        let _gone = self.0.write_all(serde_json::json!(response).to_string().as_bytes()).await;
    }
}

fn may_reload(client_uid: u32, proxy_uid: u32) -> bool {
    client_uid == 0 || client_uid == proxy_uid
}

/// A sidecar, a gateway or a `meshstore run` in this network namespace.
#[derive(Debug)]
pub struct RunningProxy {
    /// The PID of its main process.
    pub pid: u32,
    uid: u32,
    /// The socket's name, with the NUL byte that makes it abstract.
    address: String,
}

impl RunningProxy {
    /// All running proxies, ordered by PID.
    ///
    /// # Errors
    /// `/proc` cannot be read.
    pub async fn all() -> anyhow::Result<Vec<Self>> {
        let mut all = Vec::new();
        for address in abstract_socket::addresses(NAME_PREFIX)? {
            all.extend(Self::at(address).await);
        }
        // A socket can outlive its process, whose PID is then reused. Root's socket comes first, so no other user can
        // stand in for it.
        all.sort_by_key(|proxy| (proxy.pid, proxy.uid));
        Ok(all)
    }

    /// The proxy that listens at `address`. `None` if it has just exited, or is outside this PID namespace.
    async fn at(address: String) -> Option<Self> {
        let owner = UnixStream::connect(&address).await.ok()?.peer_cred().ok()?;
        Some(Self { pid: owner.pid().filter(|pid| *pid > 0)?.cast_unsigned(), uid: owner.uid(), address })
    }

    /// Whether it accepts the requests of this process's user.
    pub fn is_permitted(&self) -> bool {
        may_reload(geteuid().as_raw(), self.uid)
    }

    /// Requests a hot restart, and waits for it.
    ///
    /// # Errors
    /// Why the proxy was not replaced.
    pub async fn reload(&self) -> anyhow::Result<ReloadSummary> {
        let mut stream = UnixStream::connect(&self.address).await.context("the proxy has exited")?;
        let mut response = Vec::new();
        // A proxy that refuses this user closes the socket early. So only the response counts, and no error.
        let _refused = stream.write_all(&REQUEST).await;
        let _reset =
            timeout(RESPONSE_TIMEOUT, stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response)).await.map_err(
                |_| anyhow!("no response in {RESPONSE_TIMEOUT:?}: a proxy reloads only once it is ready, see its log"),
            )?;
        match serde_json::from_slice(&response) {
            Ok(Response::Reloaded(reloaded)) => Ok(reloaded),
            Ok(Response::Failed(reason)) => bail!(reason),
            Err(_) => bail!("the proxy has stopped, or another request has replaced it: see its log"),
        }
    }
}
