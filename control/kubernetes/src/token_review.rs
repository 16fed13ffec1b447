//! Authenticates pods by their service account tokens. The API server decides, so the token of a deleted pod fails.
//!
//! A node agent attests the pods of its own node. The API server says which node that is, and where a pod runs.

use std::time::Duration;

use ca::{AttestedPod, PodAttestor};
use k8s_openapi::api::{
    authentication::v1::{TokenReview, TokenReviewSpec, TokenReviewStatus},
    core::v1::Pod,
};
use kube::{Api, api::PostParams};
use serde_json::{Value, json};
use tokio::{sync::Semaphore, time::timeout};
use tonic::Status;
use tracing::warn;
use types::{Namespace, ServiceAccount, pod::TOKEN_AUDIENCE};

use crate::{
    api_call::call,
    json::text,
    names::{NODE_AGENT, SERVER},
    node::is_eligible,
};

/// Maximum number of concurrent reviews, so that unauthenticated callers cannot flood the API server. More wait.
const REVIEWS_MAX: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(10);
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// Calls the API server's `TokenReview`.
pub struct TokenReviewer {
    api: Api<TokenReview>,
    reviews: Semaphore,
    /// The namespace of the servers and the node agents.
    namespace: String,
    accepts_only_servers: bool,
}

impl TokenReviewer {
    /// The client needs the permissions to create `tokenreviews` and to get pods. The servers run in `namespace`.
    pub fn new(api: kube::Client, namespace: String) -> Self {
        Self { api: Api::all(api), reviews: Semaphore::new(REVIEWS_MAX), namespace, accepts_only_servers: false }
    }

    /// Accepts only the pods of the servers.
    pub fn of_servers(api: kube::Client, namespace: String) -> Self {
        Self { accepts_only_servers: true, ..Self::new(api, namespace) }
    }

    /// The pod `NAMESPACE/NAME/UID`, if `caller` is the agent of its node.
    async fn relayed(&self, caller: Attested, pod: &str) -> Result<Attested, Status> {
        let (namespace, service_account, agent) = caller;
        if (namespace.as_str(), service_account.as_str()) != (&self.namespace, NODE_AGENT) {
            return Err(Status::permission_denied("only a node agent can request the certificate of another pod"));
        }
        let malformed = || Status::invalid_argument("name the pod as NAMESPACE/NAME/UID");
        let [namespace, name, uid] = pod.splitn(3, '/').collect::<Vec<_>>()[..] else { return Err(malformed()) };
        // The namespace and the name are validated, because both become a part of a URL of the API server.
        if Namespace::parse(namespace).is_err()
            || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        {
            return Err(malformed());
        }
        let pods = Api::<Pod>::namespaced(self.api.clone().into_client(), namespace);
        let found = call(pods.get_opt(name))
            .await
            .map_err(|error| Status::unavailable(format!("cannot get the pod: {error}")))?;
        pod_of_node(&json!(found), uid, &agent.node, &self.namespace).ok_or_else(|| {
            Status::permission_denied(format!(
                "{namespace}/{name} is not a pod that the agent of the node {} serves",
                agent.node
            ))
        })
    }
}

type Attested = (Namespace, ServiceAccount, AttestedPod);

#[tonic::async_trait]
impl PodAttestor for TokenReviewer {
    async fn attest(&self, token: &str, relayed_for: Option<&str>) -> Result<Attested, Status> {
        if token.len() > TOKEN_BYTES_MAX || token.split('.').count() != 3 {
            return Err(Status::unauthenticated("the token is neither a join token nor a service account token"));
        }
        let spec = TokenReviewSpec { token: Some(token.to_owned()), audiences: Some(vec![TOKEN_AUDIENCE.to_owned()]) };
        let review = async {
            let _permit = self.reviews.acquire().await;
            self.api.create(&PostParams::default(), &TokenReview { spec, ..TokenReview::default() }).await
        };
        let unavailable = || Status::unavailable("the Kubernetes API server has not reviewed the token");
        let reviewed = timeout(TIMEOUT, review).await.map_err(|_| unavailable())?.map_err(|error| {
            warn!(%error, "cannot create a TokenReview");
            unavailable()
        })?;
        let caller = pod(reviewed.status.unwrap_or_default(), self.accepts_only_servers.then_some(&*self.namespace))?;
        match relayed_for {
            Some(pod) => self.relayed(caller, pod).await,
            None => Ok(caller),
        }
    }
}

/// `None` unless the pod has this UID, and the agent of `node` may run a proxy for it.
fn pod_of_node(pod: &Value, uid: &str, node: &str, own_namespace: &str) -> Option<Attested> {
    let metadata = &pod["metadata"];
    if metadata["uid"] != uid || pod["spec"]["nodeName"] != node || !is_eligible(pod, own_namespace) {
        return None;
    }
    Some((
        Namespace::parse(text(&metadata["namespace"])).ok()?,
        ServiceAccount::parse(text(&pod["spec"]["serviceAccountName"])).ok()?,
        AttestedPod { name: text(&metadata["name"]).to_owned(), uid: uid.to_owned(), node: node.to_owned() },
    ))
}

/// Source: Kubernetes' "Service account token claims", and `TokenReviewStatus.audiences`, which a client has to check.
fn pod(status: TokenReviewStatus, servers_namespace: Option<&str>) -> Result<Attested, Status> {
    let denied = |reason: &str| Status::unauthenticated(format!("the service account token is rejected: {reason}"));
    if status.authenticated != Some(true) {
        return Err(denied(status.error.as_deref().unwrap_or("it is not valid in this cluster")));
    }
    if !status.audiences.iter().flatten().any(|audience| audience == TOKEN_AUDIENCE) {
        return Err(denied(&format!("its audience is not {TOKEN_AUDIENCE}")));
    }
    let user = status.user.unwrap_or_default();
    let service_account =
        user.username.as_deref().and_then(|name| name.strip_prefix("system:serviceaccount:")?.split_once(':'));
    let (namespace, service_account) = service_account.ok_or_else(|| denied("it is not that of a service account"))?;
    if let Some(own) = servers_namespace.filter(|own| (namespace, service_account) != (*own, SERVER)) {
        return Err(Status::permission_denied(format!(
            "only a pod with the service account {own}/{SERVER} can join as a member"
        )));
    }
    let extra = |key: &str| user.extra.as_ref()?.get(&format!("authentication.kubernetes.io/{key}"))?.first().cloned();
    let (name, uid) = extra("pod-name").zip(extra("pod-uid")).ok_or_else(|| denied("it is not bound to a pod"))?;
    let invalid = |error: types::IdentityError| denied(&error.to_string());
    let pod = AttestedPod { name, uid, node: extra("node-name").unwrap_or_default() };
    Ok((Namespace::parse(namespace).map_err(invalid)?, ServiceAccount::parse(service_account).map_err(invalid)?, pod))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_attests_only_the_running_pods_of_its_node() {
        let valid = json!({
            "metadata": {"namespace": "shop", "name": "web-0", "uid": "1"},
            "spec": {"nodeName": "a", "serviceAccountName": "web", "hostNetwork": false},
            "status": {"phase": "Running"},
        });
        assert_eq!(pod_of_node(&valid, "1", "a", "mesh").expect("valid").1.as_str(), "web");
        for (field, value) in [
            ("/spec/nodeName", json!("b")),
            ("/spec/hostNetwork", json!(true)),
            ("/metadata/uid", json!("2")),
            ("/metadata/namespace", json!("mesh")),
            ("/status/phase", json!("Succeeded")),
            ("", Value::Null),
        ] {
            let mut pod = valid.clone();
            *pod.pointer_mut(field).expect("a field") = value;
            assert!(pod_of_node(&pod, "1", "a", "mesh").is_none(), "{field}");
        }
    }

    #[test]
    fn only_the_token_of_a_pod_for_our_audience_is_accepted() {
        let extra =
            json!({"authentication.kubernetes.io/pod-name": ["web-0"], "authentication.kubernetes.io/pod-uid": ["1"]});
        let user = json!({"username": "system:serviceaccount:shop:web", "extra": extra});
        let valid = json!({"authenticated": true, "audiences": [TOKEN_AUDIENCE], "user": user});
        let review = |status: Value| pod(serde_json::from_value(status).expect("a status"), None);
        let (namespace, service_account, attested) = review(valid.clone()).expect("valid");
        assert_eq!((namespace.as_str(), service_account.as_str(), &*attested.name), ("shop", "web", "web-0"));
        for (field, value, reason) in [
            ("/authenticated", json!(false), "not valid"),
            ("/audiences", json!(["api"]), "audience"),
            ("/user/username", json!("shop:web"), "not that of a service account"),
            ("/user/extra", json!({}), "not bound to a pod"),
        ] {
            let mut status = valid.clone();
            *status.pointer_mut(field).expect("a field") = value;
            assert!(review(status).is_err_and(|denial| denial.message().contains(reason)), "{field}");
        }
        for (account, may_join) in [("mesh:meshstore", true), ("mesh:default", false), ("shop:meshstore", false)] {
            let mut status = valid.clone();
            status["user"]["username"] = json!(format!("system:serviceaccount:{account}"));
            assert_eq!(
                pod(serde_json::from_value(status).expect("a status"), Some("mesh")).is_ok(),
                may_join,
                "{account}"
            );
        }
    }
}
