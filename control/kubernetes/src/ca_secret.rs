//! The Secret from which a mesh is rebuilt, and by which its servers agree on which pods have its data.
//!
//! Its data is a checkpoint, which this module does not interpret. Its annotations are a [`VolumeRecord`]. Each update
//! names the version that it has read, so of two servers that decide at once, one fails.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::{
    ByteString,
    api::{
        apps::v1::StatefulSet,
        core::v1::{ConfigMap, Pod, Secret},
    },
};
use kube::{
    Api, ResourceExt,
    api::{Patch, PatchParams},
};
use serde_json::{Value, json};

use crate::{
    api_call::{WriteError, call},
    names::{CA_SECRET, FIELD_MANAGER, SERVER, SERVERS_MAX, TRUST_BUNDLE_CONFIG_MAP, TRUST_BUNDLE_KEY, server_name},
};

const EPOCH_ANNOTATION: &str = "meshstore.io/epoch";
const SURVIVOR_ANNOTATION: &str = "meshstore.io/survivor";
const EMPTY_ANNOTATION: &str = "meshstore.io/empty-volumes";

/// A call to the API server has failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the Secret {CA_SECRET} or the objects beside it: {0}")]
pub struct CaSecretError(String);

impl From<WriteError> for CaSecretError {
    fn from(error: WriteError) -> Self {
        Self(error.to_string())
    }
}

/// What is known of the servers' volumes.
#[derive(Clone, Debug, Default)]
pub struct VolumeRecord {
    /// Counts the Raft clusters that the mesh has had. A volume of an earlier epoch must not be used.
    pub epoch: u32,
    /// The pod whose member has continued from the previous epoch into this one. Empty if none has.
    pub survivor: String,
    /// The pods that have reported that their volume has no member.
    pub empty: BTreeSet<String>,
    /// The Secret's `resourceVersion`. `None` if there is no Secret.
    version: Option<String>,
}

impl VolumeRecord {
    /// Whether the Secret exists.
    pub fn exists(&self) -> bool {
        self.version.is_some()
    }
}

/// The Secret, and the objects in its namespace that a starting server needs.
#[derive(Clone)]
pub struct CaSecret {
    api: kube::Client,
    namespace: String,
}

impl CaSecret {
    /// `namespace`: that of the servers.
    pub fn new(api: kube::Client, namespace: String) -> Self {
        Self { api, namespace }
    }

    /// Reads what is known of the servers' volumes. Returns the default record if there is no Secret.
    pub async fn record(&self) -> Result<VolumeRecord, CaSecretError> {
        let Some(secret) = call(self.api::<Secret>().get_metadata_opt(CA_SECRET)).await? else {
            return Ok(VolumeRecord::default());
        };
        let annotation = |key| secret.annotations().get(key).map_or("", String::as_str);
        Ok(VolumeRecord {
            epoch: annotation(EPOCH_ANNOTATION).parse().unwrap_or_default(),
            survivor: annotation(SURVIVOR_ANNOTATION).to_owned(),
            empty: annotation(EMPTY_ANNOTATION).split_whitespace().map(str::to_owned).collect(),
            version: secret.resource_version(),
        })
    }

    /// Stores a changed record. Does nothing if there is no Secret.
    ///
    /// # Errors
    /// Also if the Secret has changed since the record was read.
    pub async fn update(&self, record: &mut VolumeRecord) -> Result<(), CaSecretError> {
        if record.exists() {
            let patch = Patch::Merge(json!({"metadata": metadata(record)}));
            let updated = call(self.api::<Secret>().patch_metadata(CA_SECRET, &PatchParams::default(), &patch)).await?;
            record.version = updated.resource_version();
        }
        Ok(())
    }

    /// The checkpoint.
    pub async fn data(&self) -> Result<BTreeMap<String, Vec<u8>>, CaSecretError> {
        let data = call(self.api::<Secret>().get(CA_SECRET)).await?.data.unwrap_or_default();
        Ok(data.into_iter().map(|(key, value)| (key, value.0)).collect())
    }

    /// Stores a checkpoint, and creates the Secret if it is missing.
    ///
    /// # Errors
    /// Also if the Secret has changed since the record was read.
    pub async fn save(&self, record: &VolumeRecord, data: BTreeMap<String, Vec<u8>>) -> Result<(), CaSecretError> {
        let data: BTreeMap<_, _> = data.into_iter().map(|(key, value)| (key, ByteString(value))).collect();
        let secret =
            Patch::Apply(json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata(record), "data": data}));
        call(self.api::<Secret>().patch(CA_SECRET, &PatchParams::apply(FIELD_MANAGER).force(), &secret)).await?;
        Ok(())
    }

    /// The pods that may have a member, now or when they next start: those that exist or that the `StatefulSet` wants,
    /// unless they have reported an empty volume.
    pub async fn possible_members(&self, record: &VolumeRecord) -> Result<Vec<String>, CaSecretError> {
        let replicas = call(self.api::<StatefulSet>().get(SERVER)).await?.spec.and_then(|spec| spec.replicas);
        // With zero replicas, all pods count as wanted, because scaling to zero only stops the servers for a while.
        let wanted =
            replicas.and_then(|count| u64::try_from(count).ok()).filter(|count| *count > 0).unwrap_or(SERVERS_MAX);
        let mut names: Vec<_> = (0..wanted).map(server_name).collect();
        for surplus in (wanted..SERVERS_MAX).map(server_name) {
            if call(self.api::<Pod>().get_metadata_opt(&surplus)).await?.is_some() {
                names.push(surplus);
            }
        }
        names.retain(|name| !record.empty.contains(name));
        Ok(names)
    }

    /// The roots that are published in the servers' namespace, PEM. `None` if the cluster has never had a mesh.
    pub async fn published_roots(&self) -> Result<Option<String>, CaSecretError> {
        let found = call(self.api::<ConfigMap>().get_opt(TRUST_BUNDLE_CONFIG_MAP)).await?;
        Ok(found.map(|found| found.data.unwrap_or_default().remove(TRUST_BUNDLE_KEY).unwrap_or_default()))
    }

    fn api<K: kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>>(&self) -> Api<K> {
        Api::namespaced(self.api.clone(), &self.namespace)
    }
}

fn metadata(VolumeRecord { epoch, survivor, empty, version }: &VolumeRecord) -> Value {
    let empty = empty.iter().map(String::as_str).collect::<Vec<_>>().join(" ");
    let annotations =
        json!({EPOCH_ANNOTATION: epoch.to_string(), SURVIVOR_ANNOTATION: survivor, EMPTY_ANNOTATION: empty});
    json!({"name": CA_SECRET, "resourceVersion": version, "annotations": annotations})
}
