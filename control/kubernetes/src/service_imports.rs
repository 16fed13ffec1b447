//! Writes a `ServiceImport` of the Multi-Cluster Services API for each Service that any cluster exports.
//!
//! - They only inform users and their tools. Proxies are configured from the store.
//! - None is written without an east-west gateway, since another controller may serve that API. An import of another
//!   controller is never overwritten.
//! - The gateway's namespace owns them, so Kubernetes deletes them together with the gateway.

use std::{
    collections::{BTreeSet, HashSet},
    convert::Infallible,
    time::Duration,
};

use compiler::{ClustersetService, CompiledMesh, east_west_gateway};
use k8s_openapi::{NamespaceResourceScope, apimachinery::pkg::apis::meta::v1::OwnerReference};
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, ObjectMeta, Patch, PatchParams},
    runtime::{
        reflector::{ObjectRef, Store},
        watcher,
    },
};
use resources::{
    Id, Kind, UID_ANNOTATION,
    kinds::{MCS_GROUP, service::ServicePort},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{sync::Notify, time::sleep};
use tracing::warn;
use types::{names::clusterset_host, virtual_ip};

use crate::{
    api_call::{RETRY_DELAY, WriteError, apply, call},
    api_watch::watch,
    context::Context,
    rebuild,
};

/// The minimum interval between two reconciliations. Each change of a pod starts one.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceImport {
    api_version: String,
    kind: String,
    metadata: ObjectMeta,
    spec: Value,
    #[serde(skip_serializing)]
    status: Value,
}

/// All releases of the CRD serve this version.
impl k8s_openapi::Resource for ServiceImport {
    const API_VERSION: &str = "multicluster.x-k8s.io/v1alpha1";
    const GROUP: &str = MCS_GROUP;
    const KIND: &str = "ServiceImport";
    const VERSION: &str = "v1alpha1";
    const URL_PATH_SEGMENT: &str = "serviceimports";
    type Scope = NamespaceResourceScope;
}

impl k8s_openapi::Metadata for ServiceImport {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

pub(crate) async fn run(context: &Context) -> Infallible {
    rebuild::finished(&context.store).await;
    let mut configuration = context.configuration.clone();
    // The CRD comes with the gateway. The sender is dropped only when the server stops.
    let _stopping = configuration.wait_for(|now| now.as_deref().and_then(owner).is_some()).await.is_err();
    let changed = Notify::new();
    let (existing, watch_imports) = watch::<ServiceImport>(context, watcher::Config::default(), &changed);
    let write = async {
        let _synced = existing.wait_until_ready().await;
        loop {
            let compiled = configuration.borrow_and_update().clone();
            if let Some(desired) = compiled.as_deref().and_then(desired)
                && let Err(error) = reconcile(&context.api, &existing, &desired).await
            {
                warn!(%error, "cannot write a ServiceImport to Kubernetes, will try again");
                sleep(RETRY_DELAY).await;
                continue;
            }
            sleep(RECONCILE_INTERVAL).await;
            tokio::select! {
                () = changed.notified() => {}
                Ok(()) = configuration.changed() => {}
            }
        }
    };
    tokio::join!(write, watch_imports).0
}

/// One failure does not keep the other imports from being written.
async fn reconcile(
    client: &kube::Client,
    existing: &Store<ServiceImport>,
    desired: &[ServiceImport],
) -> Result<(), WriteError> {
    let api = |import: &ServiceImport| {
        Api::<ServiceImport>::namespaced(client.clone(), &import.namespace().unwrap_or_default())
    };
    let is_ours = |import: &ServiceImport| {
        import.owner_references().iter().any(|owner| owner.name == east_west_gateway::POD_NAMESPACE)
    };
    let mut result = Ok(());
    for import in desired {
        let known = existing.get(&ObjectRef::from_obj(import));
        if known.is_none_or(|known| {
            is_ours(&known) && !(has_fields(&known.spec, &import.spec) && has_fields(&known.status, &import.status))
        }) {
            result = result.and(write(&api(import), import).await);
        }
    }
    let kept: HashSet<_> = desired.iter().map(ObjectRef::from_obj).collect();
    for stale in existing.state_filter(|known| is_ours(known) && !kept.contains(&ObjectRef::from_obj(known))) {
        result = result.and(call(api(&stale).delete_opt(&stale.name_any(), &DeleteParams::default())).await.map(drop));
    }
    result
}

/// Server-side apply keeps the fields that others have added, so those must not count as a difference.
fn has_fields(object: &Value, fields: &Value) -> bool {
    fields.as_object().into_iter().flatten().all(|(name, value)| object[name] == *value)
}

async fn write(api: &Api<ServiceImport>, import: &ServiceImport) -> Result<(), WriteError> {
    apply(api, import).await?;
    let status = Patch::Merge(json!({"status": import.status}));
    call(api.patch_status(&import.name_any(), &PatchParams::default(), &status)).await.map(drop)
}

fn namespace_uid<'a>(compiled: &'a CompiledMesh, name: &str) -> Option<&'a String> {
    compiled.snapshot.get(&Id::new(Kind::Namespace, "", name))?.resource.annotations.get(UID_ANNOTATION)
}

/// The namespace of the east-west gateway, if there is one.
fn owner(compiled: &CompiledMesh) -> Option<OwnerReference> {
    let name = east_west_gateway::service(&compiled.snapshot)?.id.namespace.clone();
    let uid = namespace_uid(compiled, &name)?.clone();
    Some(OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Namespace".to_owned(),
        name,
        uid,
        ..OwnerReference::default()
    })
}

/// The imports of the namespaces that exist here. `None` without an east-west gateway.
fn desired(compiled: &CompiledMesh) -> Option<Vec<ServiceImport>> {
    let owner = owner(compiled)?;
    let own_cluster = east_west_gateway::cluster_name(&compiled.snapshot, compiled.trust_domain());
    let mut services = ClustersetService::all(&compiled.snapshot);
    services.retain(|service| namespace_uid(compiled, &service.id.namespace).is_some());
    Some(services.iter().map(|service| manifest(service, &own_cluster, &owner)).collect())
}

fn manifest(service: &ClustersetService<'_>, own_cluster: &str, owner: &OwnerReference) -> ServiceImport {
    let Id { namespace, name, .. } = &service.id;
    let spec = service.spec();
    let port = |port: &ServicePort| json!({"name": port.name, "port": port.port, "protocol": "TCP"});
    let peers = service.imports.iter().map(|(peer, _)| *peer);
    let clusters: BTreeSet<_> = peers.chain(service.local.map(|_| own_cluster)).collect();
    ServiceImport {
        api_version: <ServiceImport as k8s_openapi::Resource>::API_VERSION.to_owned(),
        kind: Kind::ServiceImport.name().to_owned(),
        metadata: ObjectMeta {
            namespace: Some(namespace.clone()),
            name: Some(name.clone()),
            owner_references: Some(vec![owner.clone()]),
            ..ObjectMeta::default()
        },
        spec: json!({
            "type": if spec.is_headless() { "Headless" } else { "ClusterSetIP" },
            "ips": (!spec.is_headless()).then(|| virtual_ip::of(&clusterset_host(name, namespace))).as_slice(),
            "ports": spec.ports.iter().map(port).collect::<Value>(),
            "sessionAffinity": if spec.kube_proxy.client_ip_affinity { "ClientIP" } else { "None" },
        }),
        status: json!({"clusters": clusters.iter().map(|name| json!({"cluster": name})).collect::<Value>()}),
    }
}
