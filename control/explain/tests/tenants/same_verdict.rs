//! Same verdict: what the table or a quota closes or drops for a tenant of Kubernetes rejects an editor's apply.
//!
//! The tenant names only its own hosts and Services. So trusting its namespace changes a shared proxy's configuration
//! exactly if the table or a quota has had an effect.

use compiler::{CompiledMesh, Mesh, ResourceType, Snapshot, testing};
use proptest::{collection::vec, prop_assert, sample::select};
use resources::{
    StoredResource,
    kinds::editor_grant::{EditorGrant, EditorScope},
};

use crate::{
    grammar::{choices, documents, expand},
    search::search,
    world::{ENTRIES, Entry, parse},
};

const TRUST: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: evil, labels: {meshstore.io/trusted: 'true'}}}";
const ACCEPTED: &str = "an editor may write all documents";
const CONFINED: &str = "the confinement changes a shared proxy";
const TOGETHER: &str = "the confinement changes a shared proxy, but not for any document alone";

#[test]
fn what_is_withheld_on_kubernetes_rejects_an_editor() {
    let entries: Vec<_> = ENTRIES.into_iter().filter(|entry| entry.api != "standard").collect();
    search(&(select(entries), vec(choices(), 1..=2)), &[ACCEPTED, CONFINED, TOGETHER], |(entry, writes), witnesses| {
        let texts = writes.iter().map(|write| repeated(&expand(&format!("{}.limited", entry.api), write)));
        let text = texts.collect::<Vec<_>>().join(" --- ");
        let is_confined = changes_shared_proxy(entry, &text);
        let is_accepted = editor_may_apply(entry, &text);
        prop_assert!(!(is_confined && is_accepted), "{entry:?} accepts an editor's {text}");
        witnesses.note(ACCEPTED, is_accepted);
        witnesses.note(CONFINED, is_confined);
        witnesses.note(TOGETHER, is_confined && !documents(&text).any(|one| changes_shared_proxy(entry, one)));
        Ok(())
    });
}

/// Expands each `MANY(n, text)`.
fn repeated(text: &str) -> String {
    let Some((before, rest)) = text.split_once("MANY(") else { return text.to_owned() };
    let (count, rest) = rest.split_once(", ").expect("a count");
    let (item, after) = rest.split_once(')').expect("a closing parenthesis");
    let items = (0..count.parse().expect("a number")).map(|number: usize| item.replace('#', &number.to_string()));
    format!("{before}{}{}", items.collect::<Vec<_>>().join(", "), repeated(after))
}

fn changes_shared_proxy(entry: Entry, text: &str) -> bool {
    let sent = |snapshot: Snapshot| -> Vec<_> {
        let config = CompiledMesh::new(snapshot, &testing::trust_domain(), None).for_proxy(&entry.proxy(), None);
        ResourceType::all().flat_map(|kind| config.resources(kind).iter().map(|one| one.body.clone())).collect()
    };
    let untrusted = entry.with_tenant(text);
    sent(testing::with(&untrusted, TRUST)) != sent(untrusted)
}

/// Whether one `mesh apply` of all documents succeeds.
fn editor_may_apply(entry: Entry, text: &str) -> bool {
    let before = Mesh::new(entry.mesh(""), None);
    let grants = before.snapshot.all::<EditorGrant>().map(|(stored, grant)| (stored.id().namespace.as_str(), grant));
    let scope = EditorScope::new(grants, &before.snapshot.domain);
    let (mut after, mut written) = (before.snapshot.clone(), Vec::new());
    for resource in documents(text).map(parse) {
        if !scope.check(&resource).is_empty() {
            return false;
        }
        written.push(resource.id.clone());
        after.revision = after.revision.next();
        let stored = StoredResource::new(resource, after.revision, after.revision);
        after.replace(StoredResource { is_by_editor: true, ..stored });
    }
    compiler::refusals(&before, after, &["evil".to_owned()], &written).is_empty()
}
