//! Converts messages of the mesh API.

use client::KeyValue;
use config::{ResourceType, problem, resource_name};
use proto::mesh::{self, ProxyState, TypeStatus};
use resources::{Id, Problem};
use serde_json::json;
use types::Revision;

use crate::{
    cipher::Cipher,
    registry::{Progress, Protocol, ProxyStatus},
};

/// Converts problems, in the order of files and lines.
pub(super) fn problems(mut problems: Vec<Problem>) -> Vec<mesh::Problem> {
    problems.sort();
    problems.into_iter().map(problem).collect()
}

/// A resource with its content, but for what nobody may read.
pub(super) fn stored(id: &Id, kv: &KeyValue, cipher: &Cipher) -> mesh::Resource {
    let json = if id.kind.is_confidential() {
        let shown = cipher.read(id, &kv.value).map(|mut resource| {
            resource.hide_secrets();
            resource.to_json()
        });
        shown.unwrap_or_else(|error| json!({ "unreadable": error.to_string() }).to_string())
    } else {
        String::from_utf8_lossy(&kv.value).into_owned()
    };
    mesh::Resource { json, ..resource_name(id, kv.create_revision.get(), kv.mod_revision.get()) }
}

pub(super) fn proxy(status: ProxyStatus) -> ProxyState {
    let protocol = match status.protocol {
        Protocol::Delta => "delta",
        Protocol::StateOfTheWorld => "sotw",
    };
    ProxyState {
        id: status.node,
        spiffe_id: status.spiffe_id.to_string(),
        client_version: status.client_version,
        protocol: protocol.to_owned(),
        types: status.types.into_iter().map(type_status).collect(),
        roots_version: status.roots.map_or(0, Revision::get),
    }
}

fn type_status((resource_type, progress): (ResourceType, Progress)) -> TypeStatus {
    let (rejected, reject_reason) = progress.rejected.map_or((0, String::new()), |(at, why)| (at.get(), why));
    TypeStatus {
        type_url: resource_type.type_url().to_owned(),
        sent: progress.sent.map_or(0, Revision::get),
        acknowledged: progress.acknowledged.map_or(0, Revision::get),
        rejected,
        reject_reason,
    }
}
