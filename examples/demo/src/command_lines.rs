//! The command lines of the demo's processes, and the directory of their files.

use std::{
    ffi::OsString,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::Context;

use super::{
    process::CommandLine,
    topology::{GATEWAY, GATEWAY_LABELS, NAMESPACE, Pod, Topology},
};

/// The demo's directory: `data/` of the server, `credentials/` of the administrator, `state/` of the proxies, `logs/`,
/// and `bookinfo/` with the examples.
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

    /// The file with the join token of a proxy.
    pub(crate) fn token(&self, name: &str) -> PathBuf {
        self.state().join(format!("{name}.token"))
    }
}

/// Builds a command line.
#[derive(Debug, Default)]
struct Builder(Vec<OsString>);

impl Builder {
    fn words(words: &[&str]) -> Self {
        Self(words.iter().map(OsString::from).collect())
    }

    fn flag(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.0.push(format!("--{name}").into());
        self.0.push(value.into());
        self
    }

    fn build(self, name: impl Into<String>) -> CommandLine {
        CommandLine { name: name.into(), arguments: self.0 }
    }
}

/// Creates the trust domain and the administrator's certificate.
pub(crate) fn bootstrap(dir: &DemoDir, topology: &Topology) -> CommandLine {
    Builder::words(&["cluster", "bootstrap"])
        .flag("data-dir", dir.data())
        .flag("trust-domain", topology.trust_domain())
        .flag("credentials-dir", dir.credentials())
        .build("cluster-bootstrap")
}

/// For each proxy, the file of its join token, and the command that prints a token which binds its labels.
pub(crate) fn tokens(dir: &DemoDir, topology: &Topology) -> Vec<(PathBuf, CommandLine)> {
    let create = |name: &str, account: &str, labels: &str| {
        let words = ["cluster", "token", "create", &format!("{NAMESPACE}/{account}"), "--labels", labels];
        (dir.token(name), administration(dir, topology, &words))
    };
    let of_pod = |pod: &Pod| create(&pod.workload.name(), &pod.workload.service_account(), &labels(pod));
    topology.pods.iter().map(of_pod).chain([create(GATEWAY, GATEWAY, GATEWAY_LABELS)]).collect()
}

fn labels(pod: &Pod) -> String {
    format!("app={},version={}", pod.workload.app.name(), pod.workload.version.name())
}

/// The server, a cluster of one member.
pub(crate) fn server(dir: &DemoDir, topology: &Topology) -> CommandLine {
    Builder::words(&["server", "--open-dashboard"])
        .flag("data-dir", dir.data())
        .flag("listen-client-urls", format!("http://{}", topology.etcd))
        .flag("advertise-client-urls", format!("http://{}", topology.etcd))
        .flag("listen-mesh-addr", topology.mesh.to_string())
        .build("server")
}

/// A command of the administrator, such as `identity rotate`.
pub(crate) fn administration(dir: &DemoDir, topology: &Topology, words: &[&str]) -> CommandLine {
    Builder::words(words)
        .flag("credentials", dir.credentials())
        .flag("server", topology.mesh.to_string())
        .build(words.iter().take(2).copied().collect::<Vec<_>>().join(" "))
}

/// The app of a workload.
pub(crate) fn app(topology: &Topology, pod: &Pod) -> CommandLine {
    let name = pod.workload.name();
    Builder::words(&["demo", "app", pod.workload.app.name()])
        .flag("version", pod.workload.version.name())
        .flag("pod", pod.workload.name_in(topology.cluster))
        .flag("listen", pod.app.to_string())
        .flag("outbound", pod.outbound.to_string())
        .build(format!("{name}-app"))
}

/// The sidecar of a workload.
pub(crate) fn sidecar(dir: &DemoDir, topology: &Topology, pod: &Pod) -> CommandLine {
    let name = pod.workload.name();
    proxy(dir, topology, "sidecar", &name)
        .flag("token-file", dir.token(&name))
        .flag("service-account", pod.workload.service_account())
        .flag("labels", labels(pod))
        .flag("address", pod.inbound.ip().to_string())
        .flag("inbound", format!("http={}:{}", pod.inbound, pod.app.port()))
        .flag("http-outbound", pod.outbound.port().to_string())
        .flag("admin", pod.admin.to_string())
        .build(format!("{name}-sidecar"))
}

/// The gateway.
pub(crate) fn gateway(dir: &DemoDir, topology: &Topology) -> CommandLine {
    proxy(dir, topology, "gateway", GATEWAY)
        .flag("token-file", dir.token(GATEWAY))
        .flag("service-account", GATEWAY)
        .flag("labels", GATEWAY_LABELS)
        .flag("address", topology.page.ip().to_string())
        .flag("admin", topology.gateway_admin.to_string())
        .build("gateway")
}

/// The gateway for the callers of the other cluster.
pub(crate) fn east_west_gateway(
    dir: &DemoDir,
    topology: &Topology,
    token: &Path,
    [listen, admin]: [SocketAddr; 2],
) -> CommandLine {
    proxy(dir, topology, "gateway", "east-west")
        .flag("east-west", listen.to_string())
        .flag("token-file", token)
        .flag("admin", admin.to_string())
        .build("east-west-gateway")
}

fn proxy(dir: &DemoDir, topology: &Topology, mode: &str, name: &str) -> Builder {
    Builder::words(&["proxy", mode])
        .flag("server", topology.mesh.to_string())
        .flag("trust-bundle", dir.credentials().join("ca.crt"))
        .flag("name", name)
        .flag("state-dir", dir.state().join(name))
        .flag("access-log", dir.access_log(name))
}
