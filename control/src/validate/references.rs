//! Checks the references between all resources.

use std::fmt::Display;

use types::TrustDomain;

use super::Issue;
use crate::{
    kinds::{Kind, destination_rule::DestinationRules},
    mesh::{Catalog, Mesh, Snapshot},
    model::{Code, Id},
};

/// A configuration with its indexes.
pub(crate) struct MeshIndex<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) catalog: &'a Catalog,
    pub(crate) destination_rules: &'a DestinationRules,
    pub(crate) trust_domain: &'a TrustDomain,
}

/// The references between resources, and the mistakes in them.
#[derive(Default)]
pub(crate) struct References {
    pub(super) issues: Vec<Issue>,
    pub(super) warnings: Vec<Issue>,
    /// Pairs of a resource and another one that it uses.
    pub(super) used: Vec<(Id, Id)>,
}

impl References {
    /// Checks every resource of `mesh`.
    pub(super) fn of(mesh: &Mesh, trust_domain: &TrustDomain) -> Self {
        let Mesh { snapshot, catalog, destination_rules, .. } = mesh;
        let mesh = MeshIndex { snapshot, catalog, destination_rules, trust_domain };
        let mut references = Self::default();
        for kind in Kind::ALL {
            kind.check_references(&mesh, &mut references);
        }
        references
    }

    /// Notes that resource `id` refers to the existing resource `used`.
    pub(crate) fn uses(&mut self, id: &Id, used: &Id) {
        self.used.push((id.clone(), used.clone()));
    }

    /// Notes a mistake in `field` of resource `id`.
    pub(crate) fn issue(
        &mut self,
        id: &Id,
        field: impl Display,
        message: impl Into<String>,
        suggestion: impl Into<String>,
    ) {
        self.issues.push(Issue::new(id, field, message, suggestion));
    }

    /// Notes a mistake for which Istio has a code.
    pub(crate) fn coded(
        &mut self,
        code: Code,
        id: &Id,
        field: impl Display,
        message: String,
        suggestion: impl Into<String>,
    ) {
        self.issues.push(Issue { code: Some(code), ..Issue::new(id, field, message, suggestion) });
    }

    /// Notes that `field` names a resource that does not exist. Writing such a field gets a warning, since the other resource
    /// may follow. Deleting the other resource is refused.
    pub(crate) fn missing(&mut self, id: &Id, field: impl Display, message: String, suggestion: impl Into<String>) {
        self.issues.push(Issue {
            code: Some(Code::NotFound),
            is_pending: true,
            ..Issue::new(id, field, message, suggestion)
        });
    }

    /// Notes that `field` of resource `id` is accepted, but has no effect, or another one than it seems.
    pub(crate) fn warn(
        &mut self,
        id: &Id,
        field: impl Display,
        message: impl Into<String>,
        suggestion: impl Into<String>,
    ) {
        self.warnings.push(Issue::new(id, field, message, suggestion));
    }
}
