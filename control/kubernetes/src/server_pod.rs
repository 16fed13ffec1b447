//! Reaches a server's pod with the user's kubeconfig, for the command line.
//!
//! - Kubernetes' RBAC decides. An administrator needs `list` on pods, and `pods/exec` and `pods/portforward`, in the
//!   servers' namespace. Any other user gets a [login](crate::login), through any pod.
//! - A forwarded port listens on loopback, until the process exits.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use k8s_openapi::api::{authentication::v1::SelfSubjectReview, core::v1::Pod, rbac::v1::ClusterRoleBinding};
use kube::{
    Api, Config, ResourceExt,
    api::{AttachParams, ListParams, PostParams},
    config::{KubeConfigOptions, Kubeconfig, KubeconfigError},
};
use sha2::{Digest, Sha256};
use tokio::{
    io::{AsyncRead, AsyncReadExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};
use types::SYSTEM_NAMESPACE;

use crate::{
    api_call::{call, describe},
    login::LoginClient,
    names::{CONTROL_PLANE_PORT, SERVER},
};

/// Selects the pods of the servers.
pub(crate) const SELECTOR: &str = "app.kubernetes.io/name=meshstore,app.kubernetes.io/component=server";
const CONTAINER: &str = "server";
/// How long to look in a context that the user has not named. It may be unrelated to the command.
const DEFAULT_CONTEXT_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The lifetime of an administrator's certificate. A session of the dashboard expires with it.
const ADMINISTRATOR_TTL: &str = "12h";
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Open connections of one forwarded port. More are closed.
const CONNECTIONS_MAX: usize = 64;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Why a server's pod cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("Kubernetes context {context:?}: {reason}")]
pub struct ServerPodError {
    context: String,
    reason: String,
}

/// The pod of a server.
#[derive(Clone)]
pub struct ServerPod {
    pods: Api<Pod>,
    access: Access,
    /// The context of the kubeconfig.
    pub context: String,
    /// The URL of the API server.
    url: String,
}

#[derive(Clone)]
enum Access {
    /// An administrator has direct access to the server's pod with this name and UID.
    Administrator {
        name: String,
        uid: String,
    },
    Login(LoginClient),
}

/// The user of a kubeconfig, as the API server knows it.
#[derive(Debug)]
pub struct KubernetesUser {
    /// Its name as a user of the mesh.
    pub name: String,
    /// A file name that is unique for this user and cluster.
    pub cache_key: String,
}

impl ServerPod {
    /// Finds one in `context`, by default the current one. `None` if there is no kubeconfig, or it has no current
    /// context.
    pub async fn find(context: Option<String>) -> Result<Option<Self>, ServerPodError> {
        let limit = if context.is_some() { TIMEOUT } else { DEFAULT_CONTEXT_TIMEOUT };
        let file = match Kubeconfig::read() {
            Ok(file) => file,
            Err(KubeconfigError::FindPath | KubeconfigError::ReadConfig(..)) if context.is_none() => return Ok(None),
            Err(error) => {
                return Err(ServerPodError {
                    context: context.unwrap_or_default(),
                    reason: types::error_chain(&error),
                });
            }
        };
        let context = context.or_else(|| file.current_context.clone()).filter(|name| !name.is_empty());
        let Some(context) = context else { return Ok(None) };
        let failed = |reason: String| ServerPodError { context: context.clone(), reason };
        let options = KubeConfigOptions { context: Some(context.clone()), ..KubeConfigOptions::default() };
        let config =
            Config::from_custom_kubeconfig(file, &options).await.map_err(|error| failed(types::error_chain(&error)))?;
        let url = config.cluster_url.to_string();
        let client = kube::Client::try_from(config).map_err(|error| failed(describe(&error)))?;
        let no_response = |_| failed(format!("{url} does not respond within {limit:?}"));
        // A user who may not read the binding can still reach servers in the default namespace.
        let namespace = timeout(limit, installed_namespace(client.clone())).await.map_err(no_response)?.ok().flatten();
        let namespace = namespace.as_deref().unwrap_or(SYSTEM_NAMESPACE);
        let pods = Api::<Pod>::namespaced(client.clone(), namespace);
        let login = LoginClient { api: client, namespace: namespace.to_owned() };
        if !timeout(limit, login.is_administrator())
            .await
            .map_err(no_response)?
            .map_err(|error| failed(describe(&error)))?
        {
            return Ok(Some(Self { pods, access: Access::Login(login), context, url }));
        }
        let selector = ListParams::default().labels(SELECTOR).fields("status.phase=Running");
        let listed = timeout(limit, pods.list(&selector)).await.map_err(no_response)?;
        let pod = choose(listed.map_err(|error| failed(describe(&error)))?.items);
        let pod = pod.ok_or_else(|| failed(format!("no server runs in the namespace {namespace}")))?;
        let access = Access::Administrator { name: pod.name_any(), uid: pod.uid().unwrap_or_default() };
        Ok(Some(Self { pods, access, context, url }))
    }

    /// The pod's UID. While it is the same, so is the mesh. `None` unless the user is an administrator.
    pub fn uid(&self) -> Option<&str> {
        if let Access::Administrator { uid, .. } = &self.access { Some(uid) } else { None }
    }

    /// Has the user's CSR signed. Returns each certificate of the chain, and then all roots. All are PEM.
    pub async fn sign(&self, user: &KubernetesUser, csr: String) -> Result<Vec<String>, ServerPodError> {
        match &self.access {
            Access::Login(login) => login.certificate(csr).await.map_err(|error| self.failed("log in", &error)),
            Access::Administrator { name, .. } => {
                let request = format!("--csr={csr}");
                let words =
                    ["meshstore", "cluster", "credential", "sign", &user.name, "--ttl", ADMINISTRATOR_TTL, &request];
                Ok(serde_json::from_str(&self.exec(name, words.map(str::to_owned).into()).await?).unwrap_or_default())
            }
        }
    }

    /// Requests the user's identity from the API server.
    pub async fn user(&self) -> Result<KubernetesUser, ServerPodError> {
        let reviews = Api::<SelfSubjectReview>::all(self.pods.clone().into_client());
        let review = call(reviews.create(&PostParams::default(), &SelfSubjectReview::default())).await;
        let review = review.map_err(|error| self.failed("identify the user", &error))?;
        let name = review.status.and_then(|status| status.user_info?.username);
        let name = name.ok_or_else(|| self.failed("identify the user", &"the API server returns no name"))?;
        Ok(KubernetesUser { name: mesh_user(&name), cache_key: hash(&format!("{} {name}", self.url), 16) })
    }

    /// Runs a command in the server's container, and returns its standard output.
    async fn exec(&self, name: &str, command: Vec<String>) -> Result<String, ServerPodError> {
        let run = async {
            let streams = AttachParams::default().container(CONTAINER);
            let mut process = self.pods.exec(name, command, &streams).await.map_err(|error| describe(&error))?;
            let status = process.take_status().ok_or_else(|| "there is no exit status".to_owned())?;
            let (output, errors, status) = tokio::join!(read(process.stdout()), read(process.stderr()), status);
            match status {
                Some(status) if status.status.as_deref() == Some("Success") => Ok(output),
                _ if !errors.is_empty() => Err(errors.trim().to_owned()),
                status => Err(status.and_then(|status| status.message).unwrap_or_else(|| "no response".to_owned())),
            }
        };
        let outcome = timeout(TIMEOUT, run).await.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}")));
        outcome.map_err(|reason| self.failed(&format!("exec in the pod {name}"), &reason))
    }

    /// Forwards a free port on loopback to the control plane port, and returns its address. `serial` belongs to the
    /// user's certificate. `accepts` gets the address of each client, and the local one.
    pub async fn forward(
        &self,
        serial: [u8; 16],
        accepts: fn(SocketAddr, SocketAddr) -> bool,
    ) -> Result<SocketAddr, ServerPodError> {
        // The port-forward is tried once now, because a client would later see a denial only as a closed connection.
        if let Access::Administrator { name, .. } = &self.access {
            let tried = call(self.pods.portforward(name, &[CONTROL_PLANE_PORT])).await;
            tried.map_err(|error| self.failed(&format!("port-forward to the pod {name}"), &error))?.abort();
        }
        let unbound = |error: io::Error| self.failed("listen on loopback", &error);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(unbound)?;
        let address = listener.local_addr().map_err(unbound)?;
        let pod = self.clone();
        tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let Ok((stream, client)) = listener.accept().await else {
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                while connections.try_join_next().is_some() {}
                if connections.len() < CONNECTIONS_MAX && accepts(client, address) {
                    connections.spawn(pod.clone().relay(stream, serial));
                }
            }
        });
        Ok(address)
    }

    /// A failure closes the connection, which its client reports.
    async fn relay(self, mut local: TcpStream, serial: [u8; 16]) {
        let _ = local.set_nodelay(true);
        match &self.access {
            Access::Administrator { name, .. } => {
                let Ok(mut forwarder) = call(self.pods.portforward(name, &[CONTROL_PLANE_PORT])).await else { return };
                if let Some(mut remote) = forwarder.take_stream(CONTROL_PLANE_PORT) {
                    let _ = copy_bidirectional(&mut local, &mut remote).await;
                }
                forwarder.abort();
            }
            Access::Login(login) => {
                if let Some(mut remote) = login.tunnel(serial).await {
                    let _ = copy_bidirectional(&mut local, &mut remote).await;
                }
            }
        }
    }

    fn failed(&self, action: &str, reason: &impl std::fmt::Display) -> ServerPodError {
        ServerPodError { context: self.context.clone(), reason: format!("cannot {action}: {reason}") }
    }
}

/// The namespace of the servers. `None` if no mesh is installed. Any tenant could label a pod as a server, but none can
/// write this binding.
pub(crate) async fn installed_namespace(client: kube::Client) -> kube::Result<Option<String>> {
    let binding = Api::<ClusterRoleBinding>::all(client).get_opt(SERVER).await?;
    Ok(binding.and_then(|binding| binding.subjects?.into_iter().next()?.namespace))
}

/// The first ready pod. Without a quorum none is ready, but some commands still work.
fn choose(pods: Vec<Pod>) -> Option<Pod> {
    let is_ready = |pod: &Pod| {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        pod.metadata.deletion_timestamp.is_none() && conditions.any(|one| one.type_ == "Ready" && one.status == "True")
    };
    pods.into_iter().min_by_key(|pod| (!is_ready(pod), pod.name_any()))
}

async fn read(stream: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        // A read error is ignored, because the command's exit status shows whether the output is complete.
        let _ = stream.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// A DNS label for a user of Kubernetes. If that changes the name, a hash suffix avoids collisions.
fn mesh_user(name: &str) -> String {
    let allowed = |one: char| if one.is_ascii_alphanumeric() { one.to_ascii_lowercase() } else { '-' };
    let label: String = name.chars().take(44).map(allowed).collect();
    let label = label.trim_matches('-');
    if label == name { format!("k8s-{label}") } else { format!("k8s-{label}-{}", hash(name, 4)) }
}

fn hash(text: &str, bytes: usize) -> String {
    const_hex::encode(&Sha256::digest(text)[..bytes])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_user_gets_a_valid_name_of_its_own() {
        assert_eq!(mesh_user("kubernetes-admin"), "k8s-kubernetes-admin");
        assert!(mesh_user("Ann@example.com").starts_with("k8s-ann-example-com-"));
        assert_ne!(mesh_user("a@b"), mesh_user("a.b"));
        for name in ["system:serviceaccount:ci:deploy", "ü", "a-", &"x".repeat(300)] {
            assert!(resources::is_dns_label(&format!("admin-{}", mesh_user(name))), "{name}");
        }
    }

    #[test]
    fn a_ready_pod_is_preferred() {
        let chosen = |states: &[&str]| {
            let pod = |(index, ready): (usize, &&str)| {
                let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
                serde_json::from_value(json!({"metadata": {"name": index.to_string()}, "status": status})).unwrap()
            };
            choose(states.iter().enumerate().map(pod).collect()).map(|pod| pod.name_any())
        };
        assert_eq!(chosen(&["False", "True", "True"]).as_deref(), Some("1"));
        assert_eq!(chosen(&["False", "False"]).as_deref(), Some("0"));
        assert_eq!(chosen(&[]), None);
    }
}
