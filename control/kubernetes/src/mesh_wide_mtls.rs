//! Makes the mesh-wide mTLS mode follow the chart's value `mtls`.
//!
//! Owns: the `PeerAuthentication` `istio-system/meshstore-default`. It is `STRICT`, and exists while the value is
//!       `strict`. Any other mesh-wide policy takes precedence.
//! In:   an annotation of the servers' Service. A flag would not do, since the servers' flags differ during an upgrade.
//!
//! - Only a change of the value from `strict` to `permissive` loosens the mesh. A missing Service does not. Nor does
//!   the value of another installation, such as one that has restored a backup.

use std::convert::Infallible;

use client::{ClientError, Comparison};
use control::{Change, DefaultPolicy, Mode};
use k8s_openapi::api::core::v1::Service;
use kube::{Api, ResourceExt, runtime::watcher};
use resources::{Author, Id, Record, Resource};
use tokio::{sync::Notify, time::sleep};
use tracing::warn;
use types::SpiffeId;

use crate::{
    api_call::RETRY_DELAY,
    api_watch::{Watch, cache},
    context::Context,
    names::SERVER,
};

/// The annotation of the servers' Service that has the chart's value `mtls`.
const ANNOTATION: &str = "meshstore.io/mtls";
const POLICY_NAME: &str = "meshstore-default";
/// The label of the policy with the UID of the Service whose value has created it.
const INSTALLATION_LABEL: &str = "meshstore.io/installation";
const CONTROLLER: &str = "chart";

/// What the chart's value `mtls` requires of the mesh-wide policy.
#[derive(Debug, PartialEq)]
enum Step {
    Require(Box<Resource>),
    Loosen,
    Keep,
}

pub(crate) async fn run(context: &Context, fence: &Comparison) -> Infallible {
    let changed = Notify::new();
    let api = Api::<Service>::namespaced(context.api.clone(), &context.settings.namespace);
    let by_name = watcher::Config::default().fields(&format!("metadata.name={SERVER}"));
    let (services, watch_services) = cache(Watch::of_member(context, api, by_name), &changed);
    let follow = async {
        loop {
            if let Some(service) = services.state().pop()
                && let Err(error) = Box::pin(reconcile(context, fence, &service)).await
            {
                warn!(%error, "cannot apply the chart's value mtls, will try again");
                sleep(RETRY_DELAY).await;
            } else {
                changed.notified().await;
            }
        }
    };
    tokio::join!(follow, watch_services).0
}

async fn reconcile(context: &Context, fence: &Comparison, service: &Service) -> Result<(), ClientError> {
    let store = &context.config_store;
    let commit = async |change, author| {
        let outcome = store.commit(vec![change], author, Mode::PerObject { fence: vec![fence.clone()] }).await?;
        outcome.into_result().map(drop)
    };
    let of_bootstrap = DefaultPolicy::default().into_resource();
    let own = Id { name: POLICY_NAME.to_owned(), ..of_bootstrap.id.clone() };
    let stored = store.get(&own, None).await?.and_then(|record| record.content.ok());
    let controller = Author::Controller(CONTROLLER.to_owned());
    match next_step(service, stored.as_ref()) {
        Step::Require(policy) => commit(Change::put(*policy), controller).await?,
        Step::Loosen => return commit(Change::delete(&own), controller).await,
        Step::Keep => return Ok(()),
    }
    // The default policy from the mesh's bootstrap is deleted, because it would outlast a later change of the chart's
    // value. It stays if an administrator has edited it.
    let is_unedited = |record: &Record| record.content.as_ref().is_ok_and(|content| *content == of_bootstrap);
    let Some(record) = store.get(&of_bootstrap.id, None).await?.filter(is_unedited) else { return Ok(()) };
    let owner = Author::Administrator(SpiffeId::admin(context.credentials.trust_domain()).to_string());
    commit(Change::delete(&of_bootstrap.id).if_revision(Some(record.version.modified)), owner).await
}

/// `stored`: our policy, if it exists.
fn next_step(service: &Service, stored: Option<&Resource>) -> Step {
    let installation = service.uid().unwrap_or_default();
    let is_of_installation = stored.is_some_and(|stored| stored.labels.get(INSTALLATION_LABEL) == Some(&installation));
    match service.annotations().get(ANNOTATION).map(String::as_str) {
        Some("strict") => {
            let mut policy = DefaultPolicy::default().into_resource();
            POLICY_NAME.clone_into(&mut policy.id.name);
            policy.labels.insert(INSTALLATION_LABEL.to_owned(), installation);
            Step::Require(Box::new(policy))
        }
        Some("permissive") if is_of_installation => Step::Loosen,
        _ => Step::Keep,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_changed_value_loosens_the_mesh() {
        let service = |uid: &str, annotations| {
            serde_json::from_value::<Service>(json!({"metadata": {"uid": uid, "annotations": annotations}})).unwrap()
        };
        let with_value = |uid, value: &str| service(uid, json!({ANNOTATION: value}));
        let Step::Require(policy) = next_step(&with_value("a", "strict"), None) else { panic!("no policy") };
        assert_eq!(policy.id.to_string(), "PeerAuthentication istio-system/meshstore-default");
        assert_eq!(next_step(&with_value("a", "permissive"), Some(&policy)), Step::Loosen);
        assert_eq!(next_step(&with_value("a", "permissive"), None), Step::Keep);
        assert_eq!(next_step(&with_value("restored", "permissive"), Some(&policy)), Step::Keep);
        assert_eq!(next_step(&service("a", json!({})), Some(&policy)), Step::Keep);
    }
}
