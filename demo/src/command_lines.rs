//! The command lines of the demo's processes, and the directory of their files.

use std::{
    collections::BTreeSet,
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use anyhow::Context;
use futures_util::future::try_join_all;

use super::{
    process::CommandLine,
    topology::{GATEWAY, GATEWAY_HOST, GATEWAY_LABELS, Pod, Topology},
};

/// The demo's directory: `data/` of the server, `credentials/` of the administrator, `state/` of the hosts and
/// proxies, `logs/`, `bookinfo/` with the examples, and the script `meshstore`.
#[derive(Clone, Debug)]
pub(crate) struct DemoDir {
    root: PathBuf,
}

impl DemoDir {
    /// Creates the directories.
    pub(crate) fn create(root: &Path) -> anyhow::Result<Self> {
        let dir = Self { root: root.to_owned() };
        for directory in [dir.logs(), dir.state()] {
            fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        }
        Ok(dir)
    }

    /// Writes the script `meshstore`, which runs this binary as the administrator of the demo's server. Returns the
    /// shell command that enters the script's directory.
    pub(crate) fn write_cli(&self, server: SocketAddr) -> anyhow::Result<String> {
        let quote = |path: &Path| shlex::try_quote(&path.to_string_lossy()).map(String::from);
        let variables = format!("MESHSTORE_SERVER={server} MESHSTORE_CREDENTIALS={}", quote(&self.credentials())?);
        let path = self.root.join("meshstore");
        fs::write(&path, format!("#!/bin/sh\n{variables} exec {} \"$@\"\n", quote(&std::env::current_exe()?)?))
            .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(format!("cd {}", quote(&self.root)?))
    }

    pub(crate) fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }

    pub(crate) fn examples(&self) -> PathBuf {
        self.root.join("bookinfo")
    }

    pub(crate) fn credentials(&self) -> PathBuf {
        self.root.join("credentials")
    }

    fn data(&self) -> PathBuf {
        self.root.join("data")
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    fn access_log(&self, name: &str) -> PathBuf {
        self.logs().join(format!("{name}.access.json"))
    }

    /// The directory with the identity of a joined host.
    fn host(&self, name: &str) -> PathBuf {
        self.state().join(name)
    }

    /// The file with the join token of a proxy.
    pub(crate) fn token(&self, name: &str) -> PathBuf {
        self.state().join(format!("{name}.token"))
    }
}

/// Creates the trust domain and the administrator's certificate.
pub(crate) fn bootstrap(dir: &DemoDir, topology: &Topology) -> CommandLine {
    CommandLine::new("cluster-bootstrap", &["cluster", "bootstrap"])
        .flag("data-dir", dir.data())
        .flag("trust-domain", topology.trust_domain())
        .flag("credentials-dir", dir.credentials())
}

/// Joins a host for each app and one for the gateway, as `meshstore host add` and `meshstore host join` do on real
/// machines. A host's proxies get their certificates by its grant.
pub(crate) async fn join_hosts(dir: &DemoDir, topology: &Topology) -> anyhow::Result<()> {
    let of_pod =
        |Pod { workload, .. }: &Pod| (workload.host(), workload.service_account(), format!("app={}", workload.app));
    let gateway = (GATEWAY_HOST.to_owned(), GATEWAY.to_owned(), GATEWAY_LABELS.to_owned());
    let hosts: BTreeSet<_> = topology.pods.iter().map(of_pod).chain([gateway]).collect();
    let join = async |(host, service_account, labels): &(String, String, String)| {
        let add = ["host", "add", host, "--service-accounts", service_account, "--labels", labels];
        let printed = administration(dir, topology, &add).run().await?;
        let token = printed.split_whitespace().find(|word| word.starts_with("meshstore-host-"));
        let token = token.context("'host add' has printed no token")?;
        CommandLine::new("host join", &["host", "join", token]).flag("host-dir", dir.host(host)).run().await
    };
    try_join_all(hosts.iter().map(join)).await.map(drop)
}

fn labels(pod: &Pod) -> String {
    format!("app={},version={}", pod.workload.app, pod.workload.version)
}

/// The server, a cluster of one member.
pub(crate) fn server(dir: &DemoDir, topology: &Topology) -> CommandLine {
    CommandLine::new("server", &["server", "--open-dashboard"])
        .flag("data-dir", dir.data())
        .flag("listen-client-urls", format!("http://{}", topology.etcd))
        .flag("advertise-client-urls", format!("http://{}", topology.etcd))
        .flag("listen-mesh-addr", topology.mesh.to_string())
}

/// A command of the administrator, such as `identity rotate`.
pub(crate) fn administration(dir: &DemoDir, topology: &Topology, args: &[&str]) -> CommandLine {
    CommandLine::new(args.iter().take(2).copied().collect::<Vec<_>>().join(" "), args)
        .flag("credentials", dir.credentials())
        .flag("server", topology.mesh.to_string())
}

/// The app of a workload.
pub(crate) fn app(topology: &Topology, pod: &Pod) -> CommandLine {
    let name = pod.workload.name();
    CommandLine::new(format!("{name}-app"), &["demo", "app", &pod.workload.app.to_string()])
        .flag("version", pod.workload.version.to_string())
        .flag("pod", pod.workload.name_in(topology.cluster))
        .flag("listen", pod.app.to_string())
        .flag("outbound", pod.outbound.to_string())
}

/// The sidecar of a workload.
pub(crate) fn sidecar(dir: &DemoDir, topology: &Topology, pod: &Pod) -> CommandLine {
    let name = pod.workload.name();
    proxy(CommandLine::new(format!("{name}-sidecar"), &["proxy", "sidecar"]), dir, topology, &name)
        .flag("host-dir", dir.host(&pod.workload.host()))
        .flag("service-account", pod.workload.service_account())
        .flag("labels", labels(pod))
        .flag("address", pod.inbound.ip().to_string())
        .flag("inbound", format!("http={}:{}", pod.inbound, pod.app.port()))
        .flag("http-outbound", pod.outbound.port().to_string())
        .flag("admin", pod.admin.to_string())
}

/// The gateway.
pub(crate) fn gateway(dir: &DemoDir, topology: &Topology) -> CommandLine {
    proxy(CommandLine::new("gateway", &["proxy", "gateway"]), dir, topology, GATEWAY)
        .flag("host-dir", dir.host(GATEWAY_HOST))
        .flag("service-account", GATEWAY)
        .flag("labels", GATEWAY_LABELS)
        .flag("address", topology.page.ip().to_string())
        .flag("admin", topology.gateway_admin.to_string())
}

/// The east-west gateway.
pub(crate) fn east_west_gateway(
    dir: &DemoDir,
    topology: &Topology,
    token: &Path,
    [listen, admin]: [SocketAddr; 2],
) -> CommandLine {
    proxy(CommandLine::new("east-west-gateway", &["proxy", "gateway"]), dir, topology, "east-west")
        .flag("east-west", listen.to_string())
        .flag("token-file", token)
        .flag("trust-bundle", dir.credentials().join("ca.crt"))
        .flag("admin", admin.to_string())
}

/// Adds the flags that all proxies have.
fn proxy(command: CommandLine, dir: &DemoDir, topology: &Topology, name: &str) -> CommandLine {
    command
        .flag("server", topology.mesh.to_string())
        .flag("name", name)
        .flag("state-dir", dir.state().join(name))
        .flag("access-log", dir.access_log(name))
}
