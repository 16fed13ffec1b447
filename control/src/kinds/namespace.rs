//! Kubernetes' `Namespace`. Only its labels count: listeners of the Gateway API select routes by them.
//!
//! - A namespace exists without this resource. Deleting the resource deletes nothing else.

use std::collections::BTreeMap;

use super::{ConfigKind, Kind, Names};
use crate::{
    mesh::Snapshot,
    model::{Id, Ignored, field::message},
    validate::Check,
};

/// Kubernetes gives every namespace this label, with its name.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

message! {
    /// The labels of a namespace are in its metadata.
    Namespace {}
}

impl ConfigKind for Namespace {
    const NAMES: Names =
        Names { kind: "Namespace", group: "", versions: &["v1"], plural: "namespaces", short: &["ns"] };

    const FILLED_IN: &'static [Ignored] = &[("Namespace", "finalizers", &[])];

    const IS_NAMESPACED: bool = false;

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        if let Err(error) = types::Namespace::parse(&check.id().name) {
            check.issue("metadata.name", error.to_string(), "");
        }
    }
}

/// The labels of the namespace `name`.
pub(crate) fn labels(snapshot: &Snapshot, name: &str) -> BTreeMap<String, String> {
    let stored = snapshot.get(&Id::new(Kind::Namespace, "", name));
    let mut labels = stored.map(|stored| stored.resource.labels.clone()).unwrap_or_default();
    labels.insert(NAME_LABEL.to_owned(), name.to_owned());
    labels
}
