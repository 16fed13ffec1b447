//! Publishes the mesh's roots in Kubernetes: for proxies in a `ConfigMap` of each namespace, and for the API server in
//! the configurations of the webhooks. Both follow a rotation of the CA.

use std::convert::Infallible;

use k8s_openapi::{
    ByteString,
    api::{
        admissionregistration::v1::{
            MutatingWebhookConfiguration, ValidatingWebhookConfiguration, WebhookClientConfig,
        },
        core::v1::{ConfigMap, Namespace},
    },
};
use kube::{
    Api, ResourceExt,
    api::{ObjectMeta, Patch, PatchParams},
    runtime::{
        reflector::{ObjectRef, Store},
        watcher,
    },
};
use serde_json::{Value, json};
use tokio::{sync::Notify, time::sleep};
use tracing::warn;

use crate::{
    api_call::{RETRY_DELAY, WriteError, apply, call},
    api_watch::watch,
    context::Context,
    names::{SERVER, TRUST_BUNDLE_CONFIG_MAP, TRUST_BUNDLE_KEY},
};

pub(crate) async fn run(context: &Context) -> Infallible {
    let api = &context.api;
    let changed = Notify::new();
    let named = |name: &str| watcher::Config::default().fields(&format!("metadata.name={name}"));
    let (namespaces, watch_namespaces) = watch::<Namespace>(context, watcher::Config::default(), &changed);
    let (config_maps, watch_config_maps) = watch::<ConfigMap>(context, named(TRUST_BUNDLE_CONFIG_MAP), &changed);
    let (mutating, watch_mutating) = watch::<MutatingWebhookConfiguration>(context, named(SERVER), &changed);
    let (validating, watch_validating) = watch::<ValidatingWebhookConfiguration>(context, named(SERVER), &changed);
    let publish = async {
        let mut rotations = context.credentials.rotations();
        let _synced = config_maps.wait_until_ready().await;
        loop {
            let roots = context.credentials.bundle().to_pem();
            let mut results = Vec::new();
            for one in mutating.state() {
                let webhooks = one.webhooks.iter().flatten().map(|webhook| (&webhook.name, &webhook.client_config));
                results.push(patch::<MutatingWebhookConfiguration>(api, ca_bundle_patch(webhooks, &roots)).await);
            }
            for one in validating.state() {
                let webhooks = one.webhooks.iter().flatten().map(|webhook| (&webhook.name, &webhook.client_config));
                results.push(patch::<ValidatingWebhookConfiguration>(api, ca_bundle_patch(webhooks, &roots)).await);
            }
            for config_map in outdated_config_maps(&namespaces, &config_maps, &roots) {
                let api = Api::namespaced(api.clone(), &config_map.namespace().unwrap_or_default());
                results.push(apply(&api, &config_map).await.map(drop));
            }
            let error = results.into_iter().find_map(Result::err);
            if let Some(error) = &error {
                warn!(%error, "cannot publish the trust bundle in Kubernetes, will try again");
            }
            tokio::select! {
                () = changed.notified() => {}
                () = rotations.changed() => {}
                () = sleep(RETRY_DELAY), if error.is_some() => {}
            }
        }
    };
    tokio::join!(publish, watch_namespaces, watch_config_maps, watch_mutating, watch_validating).0
}

fn outdated_config_maps(namespaces: &Store<Namespace>, existing: &Store<ConfigMap>, roots: &str) -> Vec<ConfigMap> {
    let data = Some([(TRUST_BUNDLE_KEY.to_owned(), roots.to_owned())].into());
    let is_current = |namespace: &str| {
        let found = existing.get(&ObjectRef::new(TRUST_BUNDLE_CONFIG_MAP).within(namespace));
        found.is_some_and(|found| {
            found.data.as_ref().and_then(|data| data.get(TRUST_BUNDLE_KEY)).is_some_and(|has| has == roots)
        })
    };
    // Nothing can be created in a terminating namespace.
    let active = namespaces.state().into_iter().filter(|namespace| namespace.metadata.deletion_timestamp.is_none());
    let config_map = |namespace| ConfigMap {
        metadata: ObjectMeta {
            name: Some(TRUST_BUNDLE_CONFIG_MAP.to_owned()),
            namespace: Some(namespace),
            ..ObjectMeta::default()
        },
        data: data.clone(),
        ..ConfigMap::default()
    };
    active.map(|namespace| namespace.name_any()).filter(|namespace| !is_current(namespace)).map(config_map).collect()
}

/// The strategic merge patch for the webhooks that trust other roots. `None` if there are none.
fn ca_bundle_patch<'a>(
    webhooks: impl Iterator<Item = (&'a String, &'a WebhookClientConfig)>,
    roots: &str,
) -> Option<Value> {
    let roots = ByteString(roots.into());
    let outdated = webhooks.filter(|(_, config)| config.ca_bundle.as_ref() != Some(&roots));
    let webhooks: Vec<_> =
        outdated.map(|(name, _)| json!({"name": name, "clientConfig": {"caBundle": roots}})).collect();
    (!webhooks.is_empty()).then(|| json!({"webhooks": webhooks}))
}

async fn patch<K>(api: &kube::Client, patch: Option<Value>) -> Result<(), WriteError>
where
    K: kube::Resource<DynamicType = ()> + Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    let Some(patch) = patch else { return Ok(()) };
    call(Api::<K>::all(api.clone()).patch(SERVER, &PatchParams::default(), &Patch::Strategic(patch))).await.map(drop)
}
