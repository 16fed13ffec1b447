//! Checks the references between resources.

use std::{collections::BTreeMap, fmt::Display};

use types::TrustDomain;

use super::Issue;
use crate::{
    kinds::{Kind, destination_rule::DestinationRules, virtual_service::VirtualServices},
    mesh::{Catalog, Mesh, Snapshot},
    model::{Code, Id},
};

/// The most mistakes of one change for which the whole mesh is searched for a similar name.
const SUGGESTIONS_MAX: usize = 100;

/// What one check of references is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Subject {
    Resource(Id),
    /// All resources of a kind together.
    Kind(Kind),
}

impl Subject {
    pub(super) fn all(mesh: &Mesh) -> impl Iterator<Item = Self> {
        let resources = mesh.snapshot.iter().map(|stored| Self::Resource(stored.id().clone()));
        resources.chain(Kind::ALL.iter().copied().map(Self::Kind))
    }
}

/// A configuration with its indexes.
pub(crate) struct MeshIndex<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) catalog: &'a Catalog,
    pub(crate) destination_rules: &'a DestinationRules,
    pub(crate) virtual_services: &'a VirtualServices,
    pub(crate) trust_domain: &'a TrustDomain,
}

/// The references between resources, and the mistakes in them.
#[derive(Default)]
pub(crate) struct References {
    pub(super) issues: Vec<Issue>,
    pub(super) warnings: Vec<Issue>,
    /// The resources that each resource uses.
    pub(super) used: BTreeMap<Id, Vec<Id>>,
    suggestions_left: usize,
}

impl References {
    /// For mistakes that a person will read.
    pub(super) fn with_suggestions() -> Self {
        Self { suggestions_left: SUGGESTIONS_MAX, ..Self::default() }
    }

    /// Checks those of `subjects` that `mesh` has.
    pub(super) fn check<'a>(
        mut self,
        mesh: &Mesh,
        trust_domain: &TrustDomain,
        subjects: impl IntoIterator<Item = &'a Subject>,
    ) -> Self {
        let Mesh { snapshot, catalog, destination_rules, virtual_services, .. } = mesh;
        let mesh = MeshIndex { snapshot, catalog, destination_rules, virtual_services, trust_domain };
        for subject in subjects {
            match subject {
                Subject::Kind(kind) => kind.check_references(&mesh, &mut self),
                Subject::Resource(id) => {
                    if let Some(stored) = snapshot.get(id) {
                        stored.resource.spec.check_own_references(stored, &mesh, &mut self);
                    }
                }
            }
        }
        self
    }

    /// A suggestion that takes a search of the whole mesh. Empty if nobody will read it, or after too many.
    pub(crate) fn suggest(&mut self, search: impl FnOnce() -> String) -> String {
        let Some(left) = self.suggestions_left.checked_sub(1) else { return String::new() };
        self.suggestions_left = left;
        search()
    }

    /// Notes that resource `id` refers to the existing resource `used`.
    pub(crate) fn uses(&mut self, id: &Id, used: &Id) {
        self.used.entry(id.clone()).or_default().push(used.clone());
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

    /// Notes that `field` of resource `id` names something that is not there, where its standard allows that.
    pub(crate) fn warn_of_missing(&mut self, id: &Id, field: impl Display, message: String) {
        self.warnings.push(Issue { code: Some(Code::NotFound), ..Issue::new(id, field, message, "") });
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
