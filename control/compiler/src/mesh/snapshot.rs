//! The stored configuration at one revision.
//!
//! The public methods that change a snapshot are in `confine/fields.rs`, because they apply the table for tenants.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use resources::{
    Diagnostic, Id, Key, Kind, ROOT_NAMESPACE, Record, SchemaSkew, StoredResource, Typed,
    kinds::{
        config_map,
        config_map::MeshConfig,
        namespace::{CLUSTER_DOMAIN_ANNOTATION, KUBE_SYSTEM},
        secret::Secret,
        service_export::ServiceExport,
        service_import::ServiceImport,
        sidecar::{OutboundTrafficMode, OutboundTrafficPolicy},
    },
};
use types::{ClusterDomain, Revision};

use super::{
    ChangeSet, OrderedMap, Read,
    attachments::{Attached, Attachments},
    ordered_map::Difference,
    record_read,
};

/// A stored resource that cannot be decoded.
#[derive(Clone, Debug)]
struct UnreadableEntry {
    reason: String,
    /// The resource that is enforced in its place.
    substitute: Option<Id>,
}

type ResourcesOfKind = OrderedMap<Id, Arc<StoredResource>>;

/// A resource that was created, updated or deleted.
pub(crate) type ChangedResource = Difference<Id, Arc<StoredResource>>;

/// All resources at `revision`. Clones share what did not change.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The revision of the store.
    pub revision: Revision,
    /// Has an entry for every kind.
    kinds: BTreeMap<Kind, Arc<ResourcesOfKind>>,
    pub(super) attachments: Attachments,
    /// The fetched JWKS of each issuer, by the URL that policies name.
    pub jwks: Arc<BTreeMap<String, String>>,
    /// The cluster domain, from the `MeshConfig`.
    pub domain: ClusterDomain,
    /// The DNS domain of the synced Kubernetes cluster. It is the cluster domain, unless the `MeshConfig` names one.
    kubernetes_domain: ClusterDomain,
    /// The stored resources that cannot be decoded. `kinds` has their substitutes.
    unreadable: Arc<BTreeMap<Key, UnreadableEntry>>,
    /// What members of earlier releases cannot decode, by their IDs.
    pub schema_skews: Arc<BTreeMap<String, SchemaSkew>>,
    /// The `MeshConfig`, from one of its resources.
    pub mesh_config: Arc<MeshConfig>,
}

impl Snapshot {
    /// A mesh without configuration.
    pub fn empty(revision: Revision) -> Self {
        let kinds = Kind::ALL.iter().map(|kind| (*kind, Arc::default())).collect();
        Self {
            revision,
            kinds,
            attachments: Attachments::default(),
            jwks: Arc::default(),
            domain: ClusterDomain::default(),
            kubernetes_domain: ClusterDomain::default(),
            unreadable: Arc::default(),
            schema_skews: Arc::default(),
            mesh_config: Arc::default(),
        }
    }

    /// Notes a record that cannot be decoded, and puts its confined substitute in place of its resource.
    pub(crate) fn put_unreadable(&mut self, record: Record, substitute: Option<StoredResource>) {
        let Err(unreadable) = &record.content else { return };
        let reason = unreadable.to_string();
        self.take(&record.key);
        if substitute.is_some() && record.key.id().is_some_and(|id| config_map::is_mesh_config(&id)) {
            let registry_only = OutboundTrafficPolicy { mode: OutboundTrafficMode::RegistryOnly, egress_proxy: None };
            self.set_mesh_config(MeshConfig { outbound_traffic_policy: Some(registry_only), ..MeshConfig::default() });
        }
        let unreadable = UnreadableEntry { reason, substitute: substitute.as_ref().map(|stored| stored.id().clone()) };
        Arc::make_mut(&mut self.unreadable).insert(record.key, unreadable);
        if let Some(stored) = substitute {
            self.put(Arc::new(stored));
        }
    }

    /// The second half of [`Self::replace`], for a resource that has been confined.
    pub(crate) fn put_readable(&mut self, stored: StoredResource) {
        if !self.unreadable.is_empty() {
            self.remove_unreadable(&stored.id().into());
        }
        self.put(Arc::new(stored));
    }

    /// The second half of [`Self::delete`].
    pub(crate) fn take(&mut self, key: &Key) {
        self.remove_unreadable(key);
        if let Some(id) = key.id() {
            self.take_readable(&id);
        }
    }

    fn remove_unreadable(&mut self, key: &Key) {
        if self.unreadable.contains_key(key)
            && let Some(UnreadableEntry { substitute: Some(id), .. }) = Arc::make_mut(&mut self.unreadable).remove(key)
        {
            self.take_readable(&id);
        }
    }

    /// The stored resources whose kind this release does not know.
    pub fn of_unknown_kinds(&self) -> impl Iterator<Item = &Key> {
        self.unreadable.keys().filter(|key| key.id().is_none())
    }

    /// The names of the stored resources of one kind, also of those that cannot be decoded.
    pub fn stored_ids(&self, kind: Kind) -> impl Iterator<Item = Id> {
        let readable = self.kinds[&kind].values();
        let unreadable = self.unreadable.keys().filter_map(Key::id).filter(move |id| id.kind == kind);
        readable.map(|stored| stored.id().clone()).chain(unreadable)
    }

    /// A diagnostic for each stored resource that cannot be decoded: why, and what happens meanwhile.
    pub fn unreadable(&self) -> impl ExactSizeIterator<Item = Diagnostic> {
        self.unreadable.iter().map(|(key, UnreadableEntry { reason, substitute })| {
            let effect = match substitute.as_ref().map(|id| id.kind) {
                None => "it has no effect",
                Some(Kind::PeerAuthentication) => "its workloads require mutual TLS",
                Some(_) => "the traffic that it may apply to is denied",
            };
            Diagnostic {
                message: format!("{reason}; {effect}"),
                suggestion: "apply a valid version, delete it, or upgrade this member".to_owned(),
                resource: key.to_string(),
                ..Diagnostic::default()
            }
        })
    }

    /// Why the stored resource with this name cannot be decoded.
    pub(crate) fn why_unreadable(&self, id: &Id) -> Option<&str> {
        self.unreadable.get(&Key::from(id)).map(|unreadable| unreadable.reason.as_str())
    }

    /// Adds or replaces a resource that has been confined. It may be the substitute of an unreadable one.
    pub(crate) fn put(&mut self, mut stored: Arc<StoredResource>) {
        if let Some(mesh_config) = config_map::mesh_config(&stored.resource) {
            self.set_mesh_config(mesh_config);
        }
        if (stored.id().kind, &*stored.id().name) == (Kind::Namespace, KUBE_SYSTEM) {
            let domain = stored.resource.annotations.get(CLUSTER_DOMAIN_ANNOTATION);
            self.set_kubernetes_domain(domain.and_then(|domain| ClusterDomain::parse(domain).ok()).unwrap_or_default());
        }
        if stored.domain != self.domain {
            Arc::make_mut(&mut stored).set_domain(&self.domain);
        }
        let of_kind = self.kinds.entry(stored.id().kind).or_default();
        self.attachments.replace(of_kind.get(stored.id()), Some(&stored));
        Arc::make_mut(of_kind).insert(stored.id().clone(), stored);
    }

    fn take_readable(&mut self, id: &Id) {
        if config_map::is_mesh_config(id) {
            self.set_mesh_config(MeshConfig::default());
        }
        let Some(of_kind) = self.kinds.get_mut(&id.kind) else { return };
        if of_kind.contains_key(id) {
            self.attachments.replace(of_kind.get(id), None);
            Arc::make_mut(of_kind).remove(id);
        }
    }

    fn set_kubernetes_domain(&mut self, domain: ClusterDomain) {
        if domain != self.kubernetes_domain {
            self.kubernetes_domain = domain;
            // The stored `kube-system` Namespace is about to be replaced. It is removed now, because storing all
            // resources again would restore its old domain.
            self.take_readable(&Id::new(Kind::Namespace, "", KUBE_SYSTEM));
            self.set_mesh_config(MeshConfig::clone(&self.mesh_config));
        }
    }

    fn set_mesh_config(&mut self, mesh_config: MeshConfig) {
        let domain =
            ClusterDomain::parse(&mesh_config.cluster_domain).unwrap_or_else(|_| self.kubernetes_domain.clone());
        self.mesh_config = Arc::new(mesh_config);
        if domain != self.domain {
            self.domain = domain;
            // Each stored resource has a copy of the cluster domain, so all are stored again. The `MeshConfig`'s
            // resource is skipped: it is about to be replaced, and would restore the old settings.
            let others: Vec<_> =
                self.iter().filter(|stored| !config_map::is_mesh_config(stored.id())).cloned().collect();
            for stored in others {
                self.put(stored);
            }
        }
    }

    /// The resource with this name.
    pub fn get(&self, id: &Id) -> Option<&Arc<StoredResource>> {
        record_read(|| Read::Resource(id.clone()));
        self.peek(id)
    }

    /// As [`Self::get`], but records no read. The caller must depend on the resource in another way.
    pub(crate) fn peek(&self, id: &Id) -> Option<&Arc<StoredResource>> {
        self.kinds[&id.kind].get(id)
    }

    pub(crate) fn secret(&self, namespace: &str, name: &str) -> Option<&Secret> {
        self.get(&Id::new(Kind::Secret, namespace, name))?.spec()
    }

    /// The local export with the namespace and name of `id`, and the imports of that name with their peers. The
    /// export's `to` limits those peers. They all count as a part of `host`, so that a change of one recompiles only
    /// the hosts of its name.
    pub(crate) fn exports_of(&self, id: &Id, host: &str) -> (Option<&ServiceExport>, Vec<(&str, &ServiceImport)>) {
        record_read(|| Read::Host(host.to_owned()));
        let export = self.peek(&Id { kind: Kind::ServiceExport, ..id.clone() });
        let export = export.and_then(|stored| stored.spec::<ServiceExport>());
        let first = ServiceImport::id(&id.namespace, &id.name, "");
        let imports = self.kinds[&Kind::ServiceImport].from(&first).map_while(|(import, stored)| {
            import.name.strip_prefix(&first.name).filter(|_| import.namespace == id.namespace).zip(stored.spec())
        });
        (export, imports.filter(|(peer, _)| export.is_none_or(|export| export.is_for(peer))).collect())
    }

    /// The resources that attach to `parent`, the oldest first.
    pub(crate) fn attached(&self, parent: &Id) -> Vec<&StoredResource> {
        record_read(|| Read::Attached(parent.clone()));
        self.attachments.of(parent)
    }

    /// As [`Self::attached`], but as a map that is cheap to compare with its earlier versions.
    pub(crate) fn attached_index(&self, parent: &Id) -> Attached {
        record_read(|| Read::Attached(parent.clone()));
        self.attachments.index_of(parent)
    }

    /// The listener sets that attach to a Gateway, the oldest first.
    pub(crate) fn listener_sets(&self, gateway: &Id) -> Vec<&StoredResource> {
        record_read(|| Read::ListenerSets(gateway.clone()));
        self.attachments.listener_sets(gateway)
    }

    /// All resources, ordered by kind, namespace and name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<StoredResource>> {
        for kind in Kind::ALL {
            record_read(|| Read::Kind(*kind));
        }
        self.kinds.values().flat_map(|of_kind| of_kind.values())
    }

    /// The resources that were created or updated in `changed`. Without it, all resources. No read is recorded for a
    /// later change.
    pub(crate) fn changed<'a>(
        &'a self,
        changed: Option<&'a ChangeSet>,
    ) -> impl Iterator<Item = &'a Arc<StoredResource>> {
        let parts = changed.into_iter().flat_map(|changed| &changed.parts);
        let some = parts.filter_map(|read| if let Read::Resource(id) = read { self.peek(id) } else { None });
        some.chain(self.kinds.values().take_while(move |_| changed.is_none()).flat_map(|of_kind| of_kind.values()))
    }

    /// All resources of one kind, ordered by namespace and name.
    pub fn all<T: Typed + 'static>(&self) -> impl Iterator<Item = (&Arc<StoredResource>, &T)> {
        record_read(|| Read::Kind(T::KIND));
        self.kinds[&T::KIND].values().filter_map(|stored| Some((stored, stored.spec()?)))
    }

    /// All resources of one kind, the oldest first.
    pub(crate) fn oldest_first<T: Typed + 'static>(&self) -> Vec<(&Arc<StoredResource>, &T)> {
        let mut all: Vec<_> = self.all::<T>().collect();
        all.sort_by(|(left, _), (right, _)| left.age().cmp(&right.age()));
        all
    }

    /// All resources of one kind in one namespace, ordered by name.
    pub fn all_in<'a, T: Typed + 'static>(&'a self, namespace: &str) -> impl Iterator<Item = &'a Arc<StoredResource>> {
        record_read(|| Read::KindIn(T::KIND, namespace.to_owned()));
        let first = Id { kind: T::KIND, namespace: namespace.to_owned(), name: String::new() };
        let from_first = self.kinds[&T::KIND].from(&first);
        from_first.map(|(_, stored)| stored).take_while(move |stored| stored.id().namespace == namespace)
    }

    /// The resources of one kind that can apply to workloads of `namespace`: its own, and those of the root namespace.
    /// Ordered by namespace and name.
    pub(crate) fn policies<'a, T: Typed + 'static>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = (&'a Arc<StoredResource>, &'a T)> {
        let namespaces = BTreeSet::from([namespace, ROOT_NAMESPACE]).into_iter();
        namespaces.flat_map(|namespace| self.all_in::<T>(namespace)).filter_map(|stored| Some((stored, stored.spec()?)))
    }

    /// The resources that differ from `before`.
    pub(super) fn differences(&self, before: &Self) -> Vec<ChangedResource> {
        let changed = self.kinds.iter().flat_map(|(kind, of_kind)| {
            let earlier = &before.kinds[kind];
            if Arc::ptr_eq(earlier, of_kind) { Vec::new() } else { of_kind.differences(earlier, Arc::ptr_eq) }
        });
        changed.collect()
    }

    /// Whether the `MeshConfig` or any JWKS differs. Everything may depend on them.
    pub(super) fn mesh_config_changed(&self, before: &Self) -> bool {
        !Arc::ptr_eq(&self.mesh_config, &before.mesh_config) || !Arc::ptr_eq(&self.jwks, &before.jwks)
    }

    /// Whether no resource of these kinds can differ from `other`. This is cheap: it compares pointers only.
    pub fn shares(&self, other: &Self, kinds: impl IntoIterator<Item = Kind>) -> bool {
        kinds.into_iter().all(|kind| Arc::ptr_eq(&self.kinds[&kind], &other.kinds[&kind]))
    }
}
