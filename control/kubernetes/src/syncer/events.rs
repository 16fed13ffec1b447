//! The Events about rejected objects, about ignored settings, and about resources that Kubernetes has adopted.
//!
//! - The name of an Event follows from its object, its generation and its note. So a new leader repeats none that the
//!   API server still has.

use std::hash::{DefaultHasher, Hash, Hasher};

use chrono::{SecondsFormat, Utc};
use kube::{
    Api, Client,
    api::{DynamicObject, PostParams},
};
use serde_json::{Value, json};

use super::{kinds::api_resource, object::ObjectKey, state::Entry};
use crate::{api_call::truncated, names::FIELD_MANAGER};

const ADOPTED: &str = "the mesh had a resource of this name, which this object has replaced and now owns";

/// An Event of type `Warning`.
#[derive(Debug)]
pub(super) struct Event {
    /// Unique in the cluster.
    pub(super) name: String,
    namespace: String,
    fields: Value,
}

impl Event {
    /// The Events that an object needs.
    pub(super) fn all_of(name: &ObjectKey, entry: &Entry) -> Vec<Self> {
        let generation = entry.generation();
        let rejected = entry.rejection().map(|rejection| Self::new(name, entry, generation, "Rejected", &rejection));
        let note = &entry.object.ignored;
        let ignored = (!note.is_empty()).then(|| Self::new(name, entry, 0, "Ignored", note));
        rejected
            .into_iter()
            .chain(ignored)
            .chain(entry.is_adopted.then(|| Self::new(name, entry, 0, "Adopted", ADOPTED)))
            .collect()
    }

    pub(super) fn new(name: &ObjectKey, entry: &Entry, generation: i64, reason: &str, note: &str) -> Self {
        let uid = &entry.object.uid;
        let mut hasher = DefaultHasher::new();
        (generation, note).hash(&mut hasher);
        let regarding = json!({
            "apiVersion": name.source.api_resource(entry.object.version).api_version,
            "kind": name.source.name(),
            "namespace": name.namespace,
            "name": name.name,
            "uid": uid,
        });
        let fields = json!({
            "type": "Warning",
            "action": "Sync",
            "reason": reason,
            "note": truncated(note),
            "regarding": regarding,
            "reportingController": "meshstore.io/syncer",
            "reportingInstance": FIELD_MANAGER,
        });
        // Kubernetes keeps the Events of cluster-scoped objects in the namespace `default`.
        let namespace = if name.namespace.is_empty() { "default" } else { &name.namespace };
        Self { name: format!("{uid}.{:x}", hasher.finish()), namespace: namespace.to_owned(), fields }
    }

    /// Creates it. A rejection is no error: the Event exists already, or its namespace is terminating.
    pub(super) async fn create(mut self, client: Client) -> Result<(), kube::Error> {
        self.fields["eventTime"] = Utc::now().to_rfc3339_opts(SecondsFormat::Micros, true).into();
        let resource = api_resource("events.k8s.io", "v1", "Event", "events");
        let event = DynamicObject::new(&self.name, &resource).data(self.fields);
        let api = Api::<DynamicObject>::namespaced_with(client, &self.namespace, &resource);
        match api.create(&PostParams::default(), &event).await {
            Err(kube::Error::Api(status)) if [403, 404, 409].contains(&status.code) => Ok(()),
            other => other.map(drop),
        }
    }
}
