//! Reads the log of a pod's proxy, wherever that proxy runs.

use std::{future::ready, io};

use futures_util::{AsyncBufReadExt, Stream, TryStreamExt};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api, ResourceExt,
    api::{ListParams, LogParams},
};
use serde_json::json;
use types::{
    SYSTEM_NAMESPACE,
    pod::{CONTAINER, log_prefix},
};

use super::cluster::{Cluster, InstallError, failed};
use crate::{api_call::call, json::text, node::has_container, server_pod::installed_namespace};

const AGENTS: &str = "app.kubernetes.io/name=meshstore,app.kubernetes.io/component=node-agent";

impl Cluster {
    /// The lines of the proxy's container, or else the pod's lines in the log of its node's agent. `namespace`: by
    /// default that of the kubeconfig's context. With `follow`, the stream lasts as long as the container.
    pub async fn proxy_log(
        &self,
        namespace: Option<&str>,
        name: &str,
        follow: bool,
    ) -> Result<impl Stream<Item = io::Result<String>>, InstallError> {
        let namespace = namespace.unwrap_or(self.client.default_namespace());
        let pods = |namespace: &str| Api::<Pod>::namespaced(self.client.clone(), namespace);
        let unreadable = |error| failed("read the log of the proxy of", &format!("{namespace}/{name}"), &error);
        let pod = json!(call(pods(namespace).get(name)).await.map_err(unreadable)?);
        let mut parameters = LogParams { follow, ..LogParams::default() };
        let (pods, name, prefix) = if has_container(&pod, CONTAINER) {
            parameters.container = Some(CONTAINER.to_owned());
            (pods(namespace), name.to_owned(), String::new())
        } else {
            // A user who may not read the binding can still reach agents in the default namespace.
            let installed = call(installed_namespace(self.client.clone())).await.ok().flatten();
            let agents = pods(installed.as_deref().unwrap_or(SYSTEM_NAMESPACE));
            let on_node = ListParams::default()
                .labels(AGENTS)
                .fields(&format!("spec.nodeName={}", text(&pod["spec"]["nodeName"])));
            let agent = call(agents.list(&on_node)).await.map_err(unreadable)?.items.pop();
            (agents, agent.ok_or(InstallError::NoProxy)?.name_any(), log_prefix(namespace, name))
        };
        let log = call(pods.log_stream(&name, &parameters)).await.map_err(unreadable)?;
        Ok(log.lines().try_filter_map(move |line| ready(Ok(line.strip_prefix(&prefix).map(str::to_owned)))))
    }
}
