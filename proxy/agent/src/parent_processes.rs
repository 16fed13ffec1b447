//! The messages between the current process of a proxy and its parent processes, which hot restarts have replaced and
//! which still have connections.
//!
//! - The current process accepts all new connections, also those that reauthenticate a connection of a parent. It
//!   forwards these.
//! - When the workload stops, the parent processes drain, too. When the current process has exited, they exit
//!   immediately.
//! - The processes may be several releases apart. A message is JSON, and an unknown one is ignored.

use std::{io, time::Duration};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::{net::UnixDatagram, sync::Mutex, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::HotRestart;

/// The longest message between the processes. It is enough for a certificate chain.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// How long a parent process may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// One half of a connection's channel binding.
pub type Secret = [u8; 32];

#[derive(Serialize, Deserialize)]
enum Message {
    /// The workload stops.
    Drain,
    /// A client has presented this verified certificate chain, in DER, for the connection with the binding `key`.
    Reauthenticate { key: Secret, chain: Vec<Vec<u8>> },
    /// The other half of the binding, if the parent process has the connection.
    Reauthenticated { key: Secret, response: Option<Secret> },
}

/// The processes that hot restarts have replaced, as the current one sees them.
#[derive(Debug)]
pub struct ParentProcesses {
    hot_restart: HotRestart,
    /// Allows one request at a time, so that no request reads the response to another.
    request_lock: Mutex<()>,
}

impl ParentProcesses {
    /// Reaches the parent processes by the sockets that `hot_restart` has inherited.
    pub fn new(hot_restart: HotRestart) -> Self {
        Self { hot_restart, request_lock: Mutex::default() }
    }

    /// The response of the process that has the connection with the binding `key`.
    pub async fn reauthenticate(&self, key: Secret, chain: Vec<Vec<u8>>) -> Option<Secret> {
        let request = &Message::Reauthenticate { key, chain };
        let exchange = |socket: UnixDatagram| async move {
            send(&socket, request).await.ok()?;
            loop {
                match receive(&socket).await? {
                    Message::Reauthenticated { key: echoed, response } if echoed == key => return response,
                    // A late response to an earlier request, which has timed out, is skipped.
                    _ => {}
                }
            }
        };
        let _guard = self.request_lock.lock().await;
        let responses = join_all(self.sockets().into_iter().map(|socket| timeout(RESPONSE_TIMEOUT, exchange(socket))));
        responses.await.into_iter().find_map(|response| response.ok()?)
    }

    /// Makes the parent processes drain, and waits until they have stopped.
    pub async fn drain(&self) {
        if !self.hot_restart.is_current() {
            return;
        }
        let drain = |socket: UnixDatagram| async move {
            if send(&socket, &Message::Drain).await.is_ok() {
                while receive(&socket).await.is_some() {}
            }
        };
        join_all(self.sockets().into_iter().map(drain)).await;
    }

    /// Duplicates of the sockets to the parent processes, for one use. If this process kept them after it is replaced,
    /// the parents would not notice when the current process closes its end.
    fn sockets(&self) -> Vec<UnixDatagram> {
        let sockets = self.hot_restart.get(HotRestart::PARENTS);
        sockets.and_then(|sockets| sockets.into_iter().map(UnixDatagram::from_std).collect()).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot reach the parent processes of this proxy");
            Vec::new()
        })
    }
}

/// In a parent process: serves the current one until that closes the socket. Cancels `drain` when the workload stops.
pub async fn serve_child_socket(
    socket: &UnixDatagram,
    drain: &CancellationToken,
    reauthenticate: impl Fn(&Secret, Vec<Vec<u8>>) -> Option<Secret>,
) {
    while let Some(message) = receive(socket).await {
        match message {
            Message::Drain => drain.cancel(),
            Message::Reauthenticate { key, chain } => {
                // If the response is lost, the client retries.
                let _lost =
                    send(socket, &Message::Reauthenticated { key, response: reauthenticate(&key, chain) }).await;
            }
            Message::Reauthenticated { .. } => {}
        }
    }
}

async fn send(socket: &UnixDatagram, message: &Message) -> io::Result<()> {
    socket.send(&serde_json::to_vec(message)?).await.map(drop)
}

/// Receives the next message. `None` when the other end is closed.
async fn receive(socket: &UnixDatagram) -> Option<Message> {
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    loop {
        let length = socket.recv(&mut buffer).await.ok().filter(|length| *length > 0)?;
        if let Ok(message) = serde_json::from_slice(&buffer[..length]) {
            return Some(message);
        }
    }
}
