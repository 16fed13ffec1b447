//! The name of an object of the API server, and what the syncer needs of the object besides its resource.

use resources::{Id, Kind};
use serde_json::Value;

use super::kinds::stored_id;
use crate::json::{pick, text};

/// The fields of `spec` that say whose status an object has, also if it is invalid.
const STATUS_FIELDS: [&str; 6] =
    ["addresses", "controllerName", "gatewayClassName", "parentRef", "parentRefs", "targetRefs"];

/// What is needed of an object besides its resource.
#[derive(Debug, PartialEq)]
pub(super) enum ObjectDetails {
    None,
    Custom(Box<CustomResourceDetails>),
    Pod {
        node: String,
        has_ready_proxy: bool,
        /// The gateway label of a gateway's pod, while it is ready.
        ready_gateway: Option<String>,
        /// The name of the Job that owns it.
        job: Option<String>,
    },
    /// A Job that a `CronJob` owns.
    Job {
        cron_job: String,
    },
    Node {
        locality: String,
    },
    /// A Namespace that is being deleted.
    Terminating,
    /// The Service of a Gateway or of an `IngressClass`.
    LoadBalancer {
        gateway_uid: String,
        /// As the status of a Gateway lists them.
        addresses: Vec<Value>,
    },
}

/// What the status of a custom resource depends on.
#[derive(Debug, PartialEq)]
pub(super) struct CustomResourceDetails {
    pub(super) generation: i64,
    pub(super) resource_version: String,
    /// The object's `spec`, with only the [`STATUS_FIELDS`].
    pub(super) spec: Value,
    pub(super) status: Value,
}

impl CustomResourceDetails {
    pub(super) fn of(object: &Value) -> Self {
        let metadata = &object["metadata"];
        Self {
            generation: metadata["generation"].as_i64().unwrap_or_default(),
            resource_version: text(&metadata["resourceVersion"]).to_owned(),
            spec: pick(&object["spec"], &STATUS_FIELDS),
            status: object["status"].clone(),
        }
    }
}

/// The name of an object as a resource of `kind`.
pub(super) fn id(kind: Kind, object: &Value) -> Id {
    stored_id(kind, text(&object["metadata"]["namespace"]), text(&object["metadata"]["name"]))
}
