//! Applies the [table](table) of fields to each resource of a tenant, when that resource enters a snapshot.
//!
//! - A snapshot holds only what the proxies of all namespaces may get. So a feature that does not know of the table
//!   never sees another field, and must ask for the version of the resource's own proxies by
//!   [`StoredResource::seen_by`].
//! - A field that the table does not list reaches no proxy.
//! - A field that may not reach a proxy is left out. If it is a protection, the confinement also closes what the
//!   resource configures for that proxy.

mod row;
mod table;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, LazyLock},
};

use model::{Reason, Source};
use resources::{
    Id, Key, Kind, Record, Resource, Spec, StoredResource, Withheld, WithheldField,
    kinds::ingress::{NGINX_PREFIX, is_setting},
};
use serde_json::Value;

use crate::{
    mesh::{
        Snapshot,
        namespace_trust::{TRUSTED_LABEL, is_by_tenant, is_trusted_name},
    },
    translate::source_of,
};
use row::{Reach, Row, tenants};
use table::{ANNOTATIONS, KindTable, NGINX_ANNOTATIONS, table};

/// The reason of a condition about a withheld field that closes nothing.
pub(super) const FIELD_IGNORED: &str = "FieldIgnored";
/// The reason of a condition about any other withheld field.
pub(super) const FIELD_NOT_PERMITTED: &str = "FieldNotPermitted";
/// The row for a field that the table does not list. Any such field may protect a route, so it fails closed.
const UNLISTED: Row = tenants(Reach::Never, "", "it is not among the fields that tenants may use").protection();
/// The most withheld fields that are recorded by name for one resource. If a further withheld field is a protection,
/// all that the resource configures is closed.
const NAMED_FIELDS_MAX: usize = 16;

impl Snapshot {
    /// Adds or replaces what the store holds under a key. An unreadable resource fails closed: see
    /// [`Record::substitute`].
    pub fn load(&mut self, record: Record) {
        if record.content.is_ok() {
            record.into_stored().into_iter().for_each(|stored| self.replace(stored));
        } else {
            let substitute = record.stored_substitute().map(|stored| self.confined(stored));
            self.following_trust(record.key.id(), |snapshot| snapshot.put_unreadable(record, substitute));
        }
    }

    /// Adds a resource, in place of a readable or unreadable one with its name.
    pub fn replace(&mut self, stored: StoredResource) {
        let stored = self.confined(stored);
        self.following_trust(Some(stored.id().clone()), |snapshot| snapshot.put_readable(stored));
    }

    /// Removes a readable or unreadable resource.
    pub fn delete(&mut self, key: &Key) {
        self.following_trust(key.id(), |snapshot| snapshot.take(key));
    }

    /// Removes a resource, if it exists.
    pub fn remove(&mut self, id: &Id) {
        self.delete(&id.into());
    }

    /// Changes the resource `id`. If that changes the trust of a namespace, applies the table to its resources again.
    fn following_trust(&mut self, id: Option<Id>, change: impl FnOnce(&mut Self)) {
        let Some(namespace) = id.filter(|id| id.kind == Kind::Namespace).map(|id| id.name) else { return change(self) };
        let was_trusted = is_trusted_name(self, &namespace);
        change(self);
        if is_trusted_name(self, &namespace) != was_trusted {
            let is_affected =
                |one: &StoredResource| one.id().namespace == namespace && one.resource.is_from_kubernetes();
            for stored in self.clone().iter().filter(|stored| is_affected(stored)) {
                self.put(Arc::new(self.confined(StoredResource::clone(stored))));
            }
        }
    }

    /// The version of a resource that the proxies of all namespaces may get.
    fn confined(&self, mut stored: StoredResource) -> StoredResource {
        if let Some(withheld) = stored.withheld.take() {
            stored.resource = withheld.written.clone();
        }
        let Some(tree) = TREES.get(&stored.id().kind).filter(|_| is_by_tenant(self, &stored)) else { return stored };
        let Some((shared, fields)) = Pruning::run(&stored, tree, Reach::Shared) else { return stored };
        let own = Pruning::run(&stored, tree, Reach::Own).map_or_else(|| stored.resource.clone(), |(own, _)| own);
        let own = Arc::new(StoredResource { resource: own, ..stored.clone() });
        let written = std::mem::replace(&mut stored.resource, shared);
        StoredResource { withheld: Some(Arc::new(Withheld { written, own, fields })), ..stored }
    }
}

/// What the table withholds from the proxies of `namespace`, for the author of the resource.
pub(super) fn withheld(stored: &StoredResource, namespace: &str) -> impl Iterator<Item = Reason> {
    fields_of(stored, namespace).map(|field| reason(stored, field))
}

/// Why the proxies of `namespace` must close what `part` of a resource configures: the table withholds a protection.
/// A protection in one item of a list, such as a rule, does not close the other items of that list.
pub(super) fn closure(stored: &StoredResource, part: &Source, namespace: &str) -> Option<Reason> {
    fn item(field: &str) -> Option<(&str, &str)> {
        field.split_once(']')?.0.split_once('[')
    }
    let is_elsewhere = |field: &str| item(field).zip(item(&part.field)).is_some_and(|(a, b)| a.0 == b.0 && a.1 != b.1);
    let mut closing = fields_of(stored, namespace).filter(|field| field.is_protection);
    closing.find(|field| !is_elsewhere(&field.path)).map(|field| reason(stored, field))
}

fn fields_of<'a>(stored: &'a StoredResource, namespace: &str) -> impl Iterator<Item = &'a WithheldField> + use<'a> {
    let is_own = stored.id().namespace == namespace;
    let all = stored.withheld.iter().flat_map(|withheld| &withheld.fields);
    all.filter(move |field| !(is_own && field.reaches_own_proxies))
}

fn reason(stored: &StoredResource, field: &WithheldField) -> Reason {
    let Id { kind, namespace, .. } = stored.id();
    let proxies = if field.reaches_own_proxies { "the proxies of other namespaces" } else { "any proxy" };
    let (code, effect) = match kind {
        _ if !field.is_protection => (FIELD_IGNORED, "Those proxies ignore it"),
        Kind::DestinationRule => (FIELD_NOT_PERMITTED, "Those proxies get no endpoints of this host"),
        Kind::Gateway => (FIELD_NOT_PERMITTED, "Those proxies get no server of this Gateway"),
        _ => (FIELD_NOT_PERMITTED, "Those proxies fail the requests that it applies to"),
    };
    let message = if stored.is_by_editor {
        format!("an editor cannot set this for {proxies}{}", field.explanation)
    } else {
        format!(
            "a tenant cannot set this for {proxies}{}. {effect}. An administrator can trust the namespace: kubectl \
             label namespace {namespace} {TRUSTED_LABEL}=true",
            field.explanation
        )
    };
    let can_stay_local = field.reaches_own_proxies && *kind != Kind::Gateway;
    let suggestion = if can_stay_local { "set exportTo: [\".\"]" } else { "remove it" };
    let suggestion = format!("{suggestion}, or ask an administrator");
    Reason { source: source_of(stored.id()).at(&field.path), code, message, suggestion }
}

/// The rows of a field, and the fields inside it.
#[derive(Default)]
struct Tree {
    rows: Vec<&'static Row>,
    fields: BTreeMap<&'static str, Self>,
}

/// The fields of each kind from which the table may withhold something.
static TREES: LazyLock<HashMap<Kind, Tree>> = LazyLock::new(|| {
    let tree = |kind: &Kind| {
        let mut tree = Tree::default();
        match table(*kind) {
            KindTable::Shared(rows) | KindTable::Own(rows @ [_, ..]) => tree.add(rows),
            KindTable::None if kind.is_namespaced() => {}
            KindTable::Own([]) | KindTable::None => return None,
        }
        Some((*kind, tree))
    };
    Kind::ALL.iter().filter_map(tree).collect()
});

impl Tree {
    fn add(&mut self, rows: &'static [Row]) {
        for row in rows {
            for path in row.fields.split(' ') {
                let tree = path.split('.').fold(&mut *self, |tree, name| tree.fields.entry(name).or_default());
                tree.rows.push(row);
                tree.add(row.inner);
            }
        }
    }
}

/// Removes the fields of one resource that do not reach far enough.
struct Pruning<'a> {
    stored: &'a StoredResource,
    needed: Reach,
    /// Whether a field needs a row.
    is_shared_kind: bool,
    removed: Vec<WithheldField>,
}

impl<'a> Pruning<'a> {
    /// The resource without the fields that reach less far than `needed`, and those fields. `None` if there are none.
    fn run(stored: &'a StoredResource, tree: &Tree, needed: Reach) -> Option<(Resource, Vec<WithheldField>)> {
        let is_shared_kind = !matches!(table(stored.id().kind), KindTable::Own(_));
        let mut pruning = Self { stored, needed, is_shared_kind, removed: Vec::new() };
        let written = &stored.resource;
        let mut annotations = written.annotations.clone();
        annotations.retain(|key, value| !is_shared_kind || pruning.keeps_annotation(key, value));
        let path = &mut if written.id.kind.has_no_spec() { String::new() } else { "spec".to_owned() };
        let mut spec = written.spec.to_value();
        pruning.prune(&mut spec, tree, path);
        if pruning.removed.is_empty() && annotations.len() == written.annotations.len() {
            return None;
        }
        let spec = written.id.kind.spec_from_value(&spec).expect("each field of a kind is optional");
        Some((Resource { id: written.id.clone(), labels: written.labels.clone(), annotations, spec }, pruning.removed))
    }

    /// `path` is that of `value`. A row without inner fields stands for a scalar, or for a list or a map of scalars.
    fn prune(&mut self, value: &mut Value, tree: &Tree, path: &mut String) {
        let length = path.len();
        match value {
            _ if tree.fields.is_empty() && !tree.rows.is_empty() => {}
            Value::Array(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    path.extend(["[", &index.to_string(), "]"]);
                    self.prune(item, tree, path);
                    path.truncate(length);
                }
            }
            Value::Object(fields) => fields.retain(|name, value| {
                path.extend([if length == 0 { "" } else { "." }, name]);
                let is_kept = match tree.fields.get("*").or_else(|| tree.fields.get(name.as_str())) {
                    Some(inner) => {
                        let is_kept = self.keeps(path, value, inner.rows.iter().copied());
                        // A field that only the tenant's own proxies get may contain one that no proxy gets.
                        self.prune(value, inner, path);
                        is_kept
                    }
                    None => !self.is_shared_kind || self.keeps(path, value, [&UNLISTED]),
                };
                path.truncate(length);
                is_kept
            }),
            _ => {}
        }
    }

    fn keeps_annotation(&mut self, key: &str, value: &str) -> bool {
        let (name, rows) = key.strip_prefix(NGINX_PREFIX).map_or((key, ANNOTATIONS), |name| (name, NGINX_ANNOTATIONS));
        let path = format!("metadata.annotations.{key}");
        let mut rows = rows.iter().filter(|row| row.fields.split(' ').any(|listed| listed == name)).peekable();
        if rows.peek().is_some() {
            self.keeps(&path, &value.into(), rows)
        } else if key != name && ingress_nginx::settings::honoured_annotations().any(|honoured| honoured == name) {
            self.keeps(&path, &Value::Null, [&UNLISTED])
        } else {
            // A setting that is not honoured has no effect, except that it is reported and may close its routes. Any
            // other annotation is for other programs, so it needs no finding.
            is_setting(key)
        }
    }

    /// Whether a field reaches far enough by all its rows. Otherwise this records it as removed.
    fn keeps<'r>(&mut self, path: &str, value: &Value, rows: impl IntoIterator<Item = &'r Row>) -> bool {
        let reaches = rows.into_iter().map(|row| (row.reach(value, self.stored.is_by_editor), row));
        let Some((mut reach, row)) = reaches.min_by_key(|(reach, _)| *reach) else { return true };
        if reach == Reach::Own && !has_own_version(&self.stored.resource.spec) {
            reach = Reach::Never;
        }
        if reach >= self.needed {
            return true;
        }
        let reaches_own_proxies = reach == Reach::Own;
        let unnamed = self.removed.get(NAMED_FIELDS_MAX..);
        let is_covered =
            |unnamed: &[WithheldField]| unnamed.iter().any(|one| one.reaches_own_proxies <= reaches_own_proxies);
        if unnamed.is_none_or(|unnamed| row.is_protection && !is_covered(unnamed)) {
            let exemption = row.exempt.map_or_default(|bound| format!(" unless it {bound}"));
            self.removed.push(WithheldField {
                path: if unnamed.is_some() { "spec" } else { path }.to_owned(),
                reaches_own_proxies,
                is_protection: row.is_protection,
                explanation: format!("{exemption}, because {}", row.reason),
            });
        }
        false
    }
}

/// Whether the compiler asks for the version of a resource's own proxies. Otherwise those proxies get the shared
/// version, so a withheld protection must close their routes, too.
fn has_own_version(spec: &Spec) -> bool {
    match spec {
        Spec::VirtualService(service) => !service.is_delegate(),
        other => matches!(other, Spec::DestinationRule(_) | Spec::Gateway(_)),
    }
}

#[cfg(test)]
mod tests;
