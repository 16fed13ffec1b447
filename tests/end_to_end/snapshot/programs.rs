//! Runs programs, and servers of meshstore and etcd.

use std::{
    ffi::OsStr,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Output,
};

use harness::{Process, eventually, free_port, meshstore, tools};
use proto::etcdserverpb::{RangeRequest, kv_client::KvClient};
use tokio::process::Command;
use tonic::transport::{Channel, Endpoint};

/// The path of an etcd program that `scripts/setup.sh test` installed, or its name for the system's one.
fn installed(name: &str) -> PathBuf {
    Some(tools().join(name)).filter(|path| path.exists()).unwrap_or_else(|| name.into())
}

/// Runs a program and waits until it exits.
pub(crate) async fn program(name: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(installed(name));
    harness::output(command.args(arguments).env("ETCDCTL_API", "3")).await
}

/// Runs a program that must succeed.
pub(crate) async fn run(name: &str, arguments: &[&str]) -> Output {
    let output = program(name, arguments).await;
    assert!(output.status.success(), "{name} {arguments:?}: {output:?}");
    output
}

/// A running server, meshstore or etcd.
pub(crate) struct Store {
    _process: Process,
    listen: SocketAddr,
    channel: Channel,
}

impl Store {
    pub(crate) async fn etcd(dir: &Path, data: &str, listen: SocketAddr, peer: &str) -> Self {
        let url = format!("http://{listen}");
        let cluster = format!("default={peer}");
        let peers = ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", &cluster];
        let clients = ["--data-dir", data, "--listen-client-urls", &url, "--advertise-client-urls", &url];
        Self::start(dir, installed("etcd"), &[&clients[..], &peers].concat(), listen).await
    }

    pub(crate) async fn meshstore(dir: &Path, data: &str, listen: SocketAddr) -> Self {
        let url = format!("http://{listen}");
        let mesh = free_port().to_string();
        let clients = ["server", "--data-dir", data, "--listen-client-urls", &url, "--advertise-client-urls", &url];
        Self::start(dir, meshstore(), &[&clients[..], &["--listen-mesh-addr", &mesh]].concat(), listen).await
    }

    /// Waits until the server serves a linearizable read.
    async fn start(dir: &Path, program: impl AsRef<OsStr>, arguments: &[&str], listen: SocketAddr) -> Self {
        let process = Process::start(&format!("server-{}", listen.port()), program, arguments, dir);
        let channel = Endpoint::from_shared(format!("http://{listen}")).unwrap().connect_lazy();
        let read = || async {
            let request = RangeRequest { key: "a".into(), ..RangeRequest::default() };
            KvClient::new(channel.clone()).range(request).await.ok()
        };
        eventually("the server serves a read", read).await;
        Self { _process: process, listen, channel }
    }

    pub(crate) fn endpoint(&self) -> String {
        self.listen.to_string()
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// The number of keys.
    pub(crate) async fn count(&self) -> i64 {
        let all =
            RangeRequest { key: vec![0].into(), range_end: vec![0].into(), count_only: true, ..Default::default() };
        KvClient::new(self.channel()).range(all).await.unwrap().into_inner().count
    }
}
