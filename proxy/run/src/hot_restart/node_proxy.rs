//! The hot restart of a proxy that the node agent has started.
//!
//! The proxy cannot start its successor, which needs the files of another release. So the agent starts it, and the new
//! process looks for the running one at a socket, as Envoy does. The agent therefore need not know whether a proxy
//! still runs.

use std::{
    fs, io,
    os::{fd::OwnedFd, unix::net::UnixListener as StdListener},
    path::Path,
    sync::Arc,
};

use anyhow::Context;
use proxy::{
    Config, Egress, HotRestart, NamedFds,
    fd_passing::{into_async, parent_socket, receive_named, send},
    node_agent::NodeAgent,
};
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::{UnixDatagram, UnixListener};

use super::{READY, finish_taking_over, hand_over, pass_files};

/// The name of the file descriptor for [`NodeAgent::new`].
pub(crate) const NODE_SOCKETS: &str = "node sockets";

/// This process between its parent process and its child process.
pub struct NodeProxyRestarter {
    hot_restart: HotRestart,
    parent: Option<UnixDatagram>,
    children: UnixListener,
}

impl NodeProxyRestarter {
    /// Adds the node agent of the directory `dir` to `config`, and the file descriptors of the running proxy, if there
    /// is one.
    pub async fn open(dir: &Path, config: &mut Config) -> anyhow::Result<Self> {
        let from_agent = receive_named(&parent_socket()?).await.ok();
        let node_sockets = from_agent.and_then(|mut files| files.remove(NODE_SOCKETS)?.pop());
        let node_sockets = node_sockets.context("only the node agent can start a proxy with --node-agent")?;
        config.node_agent = Some(Arc::new(NodeAgent::new(dir.to_owned(), node_sockets)));

        let path = config.state_dir.with_extension("sock");
        let address = SockAddr::unix(&path)?;
        let new_socket = || Socket::new(Domain::UNIX, Type::SEQPACKET.nonblocking(), None);
        let socket = new_socket()?;
        let parent = match socket.connect(&address) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => None,
            connected => {
                Some(connected.and_then(|()| into_async(socket.into())).context("cannot reach the running proxy")?)
            }
        };
        config.hot_restart = HotRestart::new(match &parent {
            Some(parent) => receive_named(parent).await.context("cannot take the sockets of the running proxy")?,
            None => NamedFds::new(),
        });
        let listen = || {
            let _stale = fs::remove_file(&path);
            let socket = new_socket()?;
            socket.bind(&address)?;
            socket.listen(1)?;
            Ok(StdListener::from(OwnedFd::from(socket)))
        };
        let children = UnixListener::from_std(config.hot_restart.open("child processes", listen)?)?;
        Ok(Self { hot_restart: config.hot_restart.clone(), parent, children })
    }

    /// Reports that the proxy is ready, and returns when it is replaced.
    ///
    /// # Errors
    /// The parent process no longer waits for this one, and may keep serving.
    pub async fn run(self, egress: Option<&Egress>) -> anyhow::Result<()> {
        if let Some(parent) = self.parent {
            send(&parent, READY, &[]).context("the running proxy has given up this hot restart")?;
            finish_taking_over(&parent, &self.hot_restart, egress).await;
        }
        let _agent_has_exited = send(io::stdin(), READY, &[]);
        loop {
            let (child, _) = net::accept_with_backoff(|| self.children.accept()).await;
            let start_child = |files| async move {
                let child = into_async(child.into_std()?.into())?;
                pass_files(&child, files).await.map(|_| child)
            };
            match hand_over(&self.hot_restart, egress, start_child).await {
                Ok(_) => break,
                Err(error) => {
                    tracing::error!(error = format!("{error:#}"), "hot restart failed, this process keeps serving");
                }
            }
        }
        tracing::info!("replaced by a new process, keeping open connections until they close");
        Ok(())
    }
}
