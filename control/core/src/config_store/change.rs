//! A change of one resource, and whether its author may make it.

use compiler::Snapshot;
use resources::{
    Author, Diagnostic, Id, KUBERNETES_CONTROLLER, Key, Kind, Origin, Owner, ParsedResource, Record, Resource, Spec,
    UID_ANNOTATION,
    kinds::{acme_certificate, editor_grant::EditorScope, service::KubeProxy, workload_entry::pod_label},
};
use types::{LeaseId, Revision};

/// Creates, replaces or deletes one resource.
#[derive(Clone, Debug)]
pub struct Change {
    pub(super) key: Key,
    /// `None` deletes the resource.
    pub(super) put: Option<ParsedResource>,
    /// Why `put` is invalid, if its author knows more than validation can detect.
    pub(super) errors: Vec<Diagnostic>,
    origin: Origin,
    /// The expected `mod_revision` of the resource; 0 if it must not exist.
    expected: Option<i64>,
    pub(super) lease: Option<LeaseId>,
    /// The revision that counts as the creation of a restored resource.
    pub(super) created: Option<Revision>,
    /// Whether an editor has written the version that is restored.
    pub(super) restored_from_editor: bool,
    /// Whether the resource to delete may already be deleted.
    pub(super) ignore_not_found: bool,
    /// Whether the change is only planned, and its author will make it in Kubernetes.
    is_planned_for_kubernetes: bool,
}

impl Change {
    /// Creates or replaces a resource. If it comes from a document, errors get its line numbers, and its
    /// `resourceVersion` is checked.
    pub fn put(resource: impl Into<ParsedResource>) -> Self {
        let parsed = resource.into();
        let change = Self::delete_document(&parsed);
        Self { put: Some(parsed), ..change }
    }

    /// Puts an earlier version of a resource, with the age and the authority that it had.
    pub(crate) fn restore(record: Record) -> Result<Self, resources::UnreadableResource> {
        let restored_from_editor = record.is_by_editor();
        Ok(Self { created: Some(record.version.created), restored_from_editor, ..Self::put(record.content?) })
    }

    /// Marks the resource of a per-object commit as invalid, if there are `errors`. It may then be incomplete: all that
    /// a document with errors has yielded.
    #[must_use]
    pub fn with_errors(self, errors: Vec<Diagnostic>) -> Self {
        Self { errors, ..self }
    }

    /// Deletes a resource. In an all-or-nothing commit it has to exist.
    pub fn delete(key: impl Into<Key>) -> Self {
        Self {
            key: key.into(),
            put: None,
            errors: Vec::new(),
            origin: Origin::default(),
            expected: None,
            lease: None,
            created: None,
            restored_from_editor: false,
            ignore_not_found: false,
            is_planned_for_kubernetes: false,
        }
    }

    /// Deletes the resource that a document names, if it still has the document's `resourceVersion`.
    pub(crate) fn delete_document(parsed: &ParsedResource) -> Self {
        Self { origin: parsed.origin.clone(), ..Self::delete(&parsed.resource.id) }
    }

    /// Makes the change only if the resource's `mod_revision` is `revision`. `None`: only if it does not exist.
    #[must_use]
    pub fn if_revision(self, revision: Option<Revision>) -> Self {
        Self { expected: Some(revision.map_or(0, Revision::get)), ..self }
    }

    /// Attaches the resource to a lease.
    #[must_use]
    pub fn with_lease(self, lease: LeaseId) -> Self {
        Self { lease: Some(lease), ..self }
    }

    /// Lets a deletion succeed if the resource does not exist.
    #[must_use]
    pub(crate) fn ignore_not_found(self, ignore_not_found: bool) -> Self {
        Self { ignore_not_found, ..self }
    }

    /// Prepares the change for the dry run of a plan, which must store nothing. If Kubernetes owns the resource, the
    /// dry run treats the change as if the syncer had brought it.
    #[must_use]
    pub(crate) fn for_plan(mut self, before: &Snapshot) -> Self {
        let stored = self.id().and_then(|id| before.get(&id)).map(|stored| &stored.resource);
        let Some(synced) = stored.filter(|stored| stored.is_from_kubernetes()) else { return self };
        if let Some(parsed) = &mut self.put {
            parsed.resource.keep_sync_annotations(synced);
        }
        Self { is_planned_for_kubernetes: true, ..self }
    }

    /// The key of its resource.
    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    /// The approximate number of bytes that it writes to the store.
    pub fn bytes(&self) -> usize {
        self.put.as_ref().map_or(0, |parsed| self.key.path().len() + parsed.resource.to_json().len())
    }

    /// The name of its resource; `None` for an unknown kind.
    pub(crate) fn id(&self) -> Option<Id> {
        self.key.id()
    }

    /// The new content; `None` for a deletion.
    pub(crate) fn resource(&self) -> Option<&Resource> {
        self.put.as_ref().map(|parsed| &parsed.resource)
    }

    pub(crate) fn diagnostic(&self, field: &str, message: String, suggestion: impl Into<String>) -> Diagnostic {
        self.origin.diagnostic(&self.key, field, message, suggestion.into())
    }

    /// Whether the store has this change already. Then it needs no check, so a call whose response was lost may be
    /// retried.
    pub(super) fn is_stored(&self, current: &Record, author: &Author) -> bool {
        let Some(parsed) = &self.put else { return false };
        let has_content = current.content.as_ref().is_ok_and(|stored| *stored == parsed.resource);
        // Applying the output of `mesh get all` must not turn registered workloads or their `InstanceName`s into an
        // administrator's permanent resources. A document without a `resourceVersion` does take over an `InstanceName`.
        let is_listed_name = parsed.resource.id.kind == Kind::InstanceName && self.origin.expected_version().is_some();
        let is_copy = author.owner() == Owner::User && (current.version.lease.is_some() || is_listed_name);
        let is_own = author.owner() == current.owner() && self.lease == current.version.lease;
        let has_age = self.created.is_none_or(|created| created == current.version.created);
        has_content && has_age && current.status.rejected.is_empty() && (is_own || is_copy)
    }

    /// Checks the owner. Administrators may take over what a workload has registered, or a Secret from ACME, and may
    /// delete what cannot be decoded. Kubernetes takes over what administrators and workloads have written, and no
    /// author takes anything from it.
    pub(super) fn check_owner(&self, current: Option<&Record>, author: &Author) -> Result<(), Box<Diagnostic>> {
        if self.is_planned_for_kubernetes {
            return Ok(());
        }
        let kind = self.key.id().map(|id| id.kind);
        let acme = || Owner::Controller(acme_certificate::CONTROLLER.to_owned());
        let owner = match (current, kind) {
            (Some(record), _) => record.owner(),
            (None, Some(Kind::AcmeCertificate)) => acme(),
            (None, Some(Kind::RolloutState)) => Owner::User,
            (None, Some(Kind::NodeAddresses)) => Owner::Controller(KUBERNETES_CONTROLLER.to_owned()),
            (None, Some(kind)) if kind.is_system_managed() => Owner::Federation,
            (None, _) => author.owner(),
        };
        let may_take_over = owner == Owner::Registration || (kind == Some(Kind::Secret) && owner == acme());
        let is_repair = self.put.is_none() && current.is_some_and(|record| record.content.is_err());
        let is_allowed = match author.owner() {
            own if own == owner => true,
            Owner::User => may_take_over || (is_repair && !is_kubernetes(&owner)),
            own => is_kubernetes(&own) && self.put.is_some() && matches!(owner, Owner::User | Owner::Registration),
        };
        if is_allowed {
            return if is_kubernetes(&author.owner()) { Ok(()) } else { self.check_not_synced() };
        }
        let kubectl = current.filter(|_| is_kubernetes(&owner)).map(|record| self.kubectl(record));
        let suggestion = kubectl.as_deref().unwrap_or(match &owner {
            Owner::Federation => "change the ServiceExport in the other cluster, or the ClusterPeer here",
            Owner::Controller(_) => "change it where that controller reads it",
            Owner::User | Owner::Registration => "use another name",
        });
        Err(self.diagnostic("metadata.name", format!("{} belongs to the owner {owner}", self.key), suggestion).into())
    }

    /// Checks that the resource does not impersonate a synced one, or a pod.
    fn check_not_synced(&self) -> Result<(), Box<Diagnostic>> {
        let Some(resource) = self.resource() else { return Ok(()) };
        let has_kube_proxy =
            matches!(&resource.spec, Spec::Service(service) if service.kube_proxy != KubeProxy::default());
        let mark = pod_label(resource).or(resource.is_from_kubernetes().then_some(UID_ANNOTATION));
        let Some(mark) = mark.or(has_kube_proxy.then_some("spec.kubeProxy")) else { return Ok(()) };
        let message = format!("only what is synced from Kubernetes has {mark}");
        Err(self.diagnostic("metadata", message, "remove it").into())
    }

    /// How to make this change to a synced resource.
    fn kubectl(&self, current: &Record) -> String {
        let Key { group, kind, namespace, name } = &self.key;
        let verb = if self.put.is_some() { "edit" } else { "delete" };
        let kind = kind.to_ascii_lowercase();
        let object = match current.content.as_ref().map(|resource| &resource.spec) {
            Ok(Spec::WorkloadEntry(entry)) if entry.is_pod() => {
                format!("pod {}", name.strip_suffix(&format!(".{}", entry.service_account)).unwrap_or(name))
            }
            _ if group == "core" => format!("{kind} {name}"),
            _ => format!("{kind}.{group} {name}"),
        };
        let flag = if namespace.is_empty() { "" } else { " -n " };
        format!("it is synced from Kubernetes: use `kubectl {verb} {object}{flag}{namespace}`")
    }

    /// Why an editor with this scope may not make the change; empty if it may.
    pub(crate) fn scope_errors(&self, scope: &EditorScope) -> Vec<Diagnostic> {
        let errors = match (&self.put, self.key.id()) {
            (Some(parsed), _) => scope.check(&parsed.resource),
            (None, Some(id)) => scope.check_name(&id).into_iter().collect(),
            (None, None) => {
                return vec![self.diagnostic("kind", "an editor cannot delete an unknown kind".to_owned(), "")];
            }
        };
        errors.into_iter().map(|error| self.diagnostic(&error.field, error.message, error.suggestion)).collect()
    }

    /// Checks that the resource has not been changed since the author read it.
    pub(super) fn check_revision(&self, current: Option<&Record>) -> Result<(), Box<Diagnostic>> {
        let actual = current.map_or(0, |record| record.version.modified.get()).to_string();
        // A document's `resourceVersion` is ignored if the resource does not exist, so that it can be applied to
        // another mesh.
        let of_document = || self.origin.expected_version().filter(|_| current.is_some());
        // A plan for Kubernetes ignores the document's `resourceVersion`, which is that of the API server and not of
        // this store.
        let of_document = || of_document().filter(|_| !self.is_planned_for_kubernetes);
        let Some(expected) = self.expected.map(|revision| revision.to_string()).or_else(of_document) else {
            return Ok(());
        };
        if expected == actual {
            return Ok(());
        }
        let message = match current {
            None => format!("{} has been deleted meanwhile", self.key),
            Some(_) if expected == "0" => format!("{} has been created meanwhile", self.key),
            Some(_) => format!("{} has been modified: its resourceVersion is {actual}, not {expected}", self.key),
        };
        let suggestion = "get it again and repeat the edit, or remove resourceVersion to overwrite it";
        Err(self.diagnostic("metadata.resourceVersion", message, suggestion).into())
    }
}

fn is_kubernetes(owner: &Owner) -> bool {
    matches!(owner, Owner::Controller(name) if name == KUBERNETES_CONTROLLER)
}
