//! Per-object commits, group commits and owners, against an in-memory store. The tests of the mesh API make single
//! all-or-nothing commits.

use client::{Compare, Put};
use compiler::testing::{istio, read};
use futures_util::{future::join_all, poll};
use resources::Resource;

use resources::Author;

use super::*;
use crate::testing::Store;

fn start() -> (Store, ConfigStore) {
    let store = Store::new();
    let source = store.source();
    let config_store = ConfigStore::new(&source, 128);
    tokio::spawn(source.watch());
    (store, config_store)
}

fn controller() -> Author {
    Author::Controller("kubernetes".to_owned())
}

fn administrator() -> Author {
    Author::Administrator("spiffe://cluster.local/ns/meshstore-system/sa/admin".to_owned())
}

fn editor() -> Author {
    Author::Administrator("spiffe://cluster.local/ns/meshstore-system/sa/editor-ed".to_owned())
}

/// It is valid if `status` is an HTTP status code.
fn route(name: &str, status: u32) -> Resource {
    read(&istio("VirtualService", name, &format!("hosts: [{name}], http: [{{directResponse: {{status: {status}}}}}]")))
        .remove(0)
        .resource
}

async fn put(config_store: &ConfigStore, resource: &Resource, author: Author, mode: Mode) -> Outcome {
    config_store.commit(vec![Change::put(resource.clone())], author, mode).await.expect("the store responds")
}

async fn stored(config_store: &ConfigStore, resource: &Resource) -> Record {
    config_store.get(&resource.id, None).await.expect("the store responds").expect("it exists")
}

#[tokio::test]
async fn an_invalid_object_is_marked_and_keeps_its_last_valid_version() {
    let (store, config_store) = start();
    let valid = route("a", 200);
    put(&config_store, &valid, controller(), Mode::PER_OBJECT).await;

    let changes = vec![Change::put(route("a", 7)), Change::put(route("b", 200))];
    let outcome = config_store.commit(changes.clone(), controller(), Mode::PER_OBJECT).await.unwrap();
    assert_eq!((outcome.errors.len(), outcome.changes.len()), (1, 1), "the other object is stored: {outcome:?}");
    let marked = stored(&config_store, &valid).await;
    assert!(marked.status.rejected[0].starts_with("spec.http[0].directResponse.status"), "{marked:?}");
    assert_eq!((marked.content.unwrap(), marked.version.generation), (valid.clone(), 2));

    let revision = store.revision();
    config_store.commit(changes, controller(), Mode::PER_OBJECT).await.unwrap();
    assert_eq!(store.revision(), revision, "an idle controller writes nothing");
    put(&config_store, &valid, controller(), Mode::PER_OBJECT).await;
    assert!(stored(&config_store, &valid).await.status.rejected.is_empty());
}

#[tokio::test]
async fn of_objects_that_were_never_valid_only_policies_fail_closed() {
    let (_, config_store) = start();
    let policy = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p}, \
                  spec: {action: DENY, rules: [{from: [{source: {ipBlocks: [nonsense]}}]}]}}";
    for (resource, is_enforced) in [(read(policy).remove(0).resource, true), (route("a", 7), false)] {
        let revision = put(&config_store, &resource, controller(), Mode::PER_OBJECT).await.revision;
        assert!(stored(&config_store, &resource).await.content.is_err());
        let compiled = config_store.compiled_at(revision).await.expect("compiled");
        let enforced = compiled.snapshot.get(&resource.id);
        assert_eq!(enforced.is_some(), is_enforced, "{}", resource.id);
        assert!(enforced.is_none_or(|enforced| enforced.resource != resource));
    }
}

#[tokio::test]
async fn no_author_overwrites_what_another_owns() {
    let (_, config_store) = start();
    let workload = Author::Workload("spiffe://cluster.local/ns/default/sa/a".to_owned());
    for (name, first, second, is_allowed) in [
        ("a", controller(), administrator(), false),
        ("b", administrator(), Author::Controller("other".to_owned()), false),
        ("f", administrator(), controller(), true),
        ("c", administrator(), workload.clone(), false),
        ("d", workload, administrator(), true),
        ("e", administrator(), Author::Rollout("default/reviews".to_owned()), true),
    ] {
        put(&config_store, &route(name, 200), first.clone(), Mode::PER_OBJECT).await;
        assert_eq!(
            put(&config_store, &route(name, 201), second.clone(), Mode::ALL_OR_NOTHING).await.errors.is_empty(),
            is_allowed,
            "{name}"
        );
        let owner: Owner = if is_allowed { second.owner() } else { first.owner() };
        assert_eq!(stored(&config_store, &route(name, 200)).await.owner(), owner, "{name}");
        let deleted = config_store
            .commit(vec![Change::delete(&route(name, 200).id)], second, Mode::ALL_OR_NOTHING)
            .await
            .unwrap();
        assert_eq!(deleted.errors.is_empty(), is_allowed, "{name}");
    }
}

#[tokio::test]
async fn a_change_of_a_stale_revision_is_rejected() {
    let (_, config_store) = start();
    let seen = put(&config_store, &route("a", 200), administrator(), Mode::ALL_OR_NOTHING).await.revision;
    put(&config_store, &route("a", 201), administrator(), Mode::ALL_OR_NOTHING).await;
    for expected in [seen, None] {
        let change = Change::put(route("a", 202)).if_revision(expected);
        let outcome = config_store.commit(vec![change], administrator(), Mode::ALL_OR_NOTHING).await.unwrap();
        assert_eq!((outcome.revision, &*outcome.errors[0].field), (None, "metadata.resourceVersion"));
    }
}

#[tokio::test]
async fn a_deposed_leader_changes_nothing() {
    let (store, config_store) = start();
    let locked = store.client().put(Put::new("/lock", "")).await.unwrap().revision;
    let mode = Mode::PerObject { fence: vec![Compare::mod_revision("/lock").equal(locked.get())] };
    assert!(put(&config_store, &route("a", 200), controller(), mode.clone()).await.revision.is_some());
    store.client().put(Put::new("/lock", "")).await.unwrap();
    let rejected = config_store.commit(vec![Change::put(route("a", 201))], controller(), mode).await;
    assert!(matches!(rejected, Err(ClientError::Rejected { code: Code::FailedPrecondition, .. })), "{rejected:?}");
    assert_eq!(stored(&config_store, &route("a", 200)).await.content.unwrap(), route("a", 200));
}

#[tokio::test]
async fn kubernetes_takes_over_but_deletes_only_its_own() {
    let (_, config_store) = start();
    let route = route("a", 200);
    put(&config_store, &route, administrator(), Mode::ALL_OR_NOTHING).await;
    let deletion = || vec![Change::delete(&route.id)];
    assert_eq!(config_store.commit(deletion(), controller(), Mode::PER_OBJECT).await.unwrap().revision, None);
    assert_eq!(put(&config_store, &route, controller(), Mode::PER_OBJECT).await.adopted, [Key::from(&route.id)]);
    assert_eq!(config_store.owned_by(&controller().owner()).await.unwrap().len(), 1);
    let rejected = config_store.commit(deletion(), administrator(), Mode::ALL_OR_NOTHING).await.unwrap();
    assert!(rejected.errors[0].suggestion.contains("`kubectl delete virtualservice.networking.istio.io a -n "));
}

#[tokio::test]
async fn no_other_author_impersonates_kubernetes() {
    let (_, config_store) = start();
    let mut route = route("a", 200);
    route.annotations.insert(resources::UID_ANNOTATION.to_owned(), "u".to_owned());
    let pod = read(&istio("WorkloadEntry", "a", "address: 10.0.0.1, labels: {meshstore.io/pod-uid: u}")).remove(0);
    for resource in [route, pod.resource] {
        assert_eq!(
            put(&config_store, &resource, administrator(), Mode::ALL_OR_NOTHING).await.errors[0].field,
            "metadata"
        );
    }
}

#[tokio::test]
async fn an_administrator_cannot_delete_the_substitute_of_a_synced_policy() {
    let (_, config_store) = start();
    let policy = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p}}";
    let policy = read(policy).remove(0).resource;
    let change = Change::put(policy.clone()).with_errors(vec![Diagnostic::default()]);
    config_store.commit(vec![change], controller(), Mode::PER_OBJECT).await.unwrap();
    config_store.commit(vec![Change::delete(&policy.id)], administrator(), Mode::ALL_OR_NOTHING).await.unwrap();
    assert!(stored(&config_store, &policy).await.status.never_valid);
}

fn service(name: &str) -> Resource {
    let text =
        format!("{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{ports: [{{port: 80}}]}}}}");
    read(&text).remove(0).resource
}

/// It needs the Service with its name.
fn route_to(name: &str) -> Resource {
    let spec = format!("hosts: [{name}], http: [{{route: [{{destination: {{host: {name}}}}}]}}]");
    read(&istio("VirtualService", name, &spec)).remove(0).resource
}

// In these tests time is paused, so that a slow machine does not split the group.
#[tokio::test(start_paused = true)]
async fn each_commit_of_a_group_sees_its_predecessors_and_has_its_own_outcome() {
    let (store, config_store) = start();
    let dry_run = Mode::AllOrNothing { dry_run: true, require_references: true };
    let commits = [
        (vec![service("a")], Mode::ALL_OR_NOTHING, Some(2)),
        (vec![service("b"), route("invalid", 7)], Mode::ALL_OR_NOTHING, None),
        (vec![service("c")], dry_run, None),
        (vec![route_to("a")], Mode::ALL_OR_NOTHING, Some(3)),
        (vec![route_to("b")], Mode::ALL_OR_NOTHING, None),
        (vec![route_to("c")], Mode::ALL_OR_NOTHING, None),
        (vec![route("a", 200)], Mode::ALL_OR_NOTHING, Some(4)),
        ((0..130).map(|number| service(&format!("s{number}"))).collect(), Mode::ALL_OR_NOTHING, Some(6)),
        (vec![route_to("s129")], Mode::ALL_OR_NOTHING, Some(7)),
    ];
    join_all(commits.map(async |(resources, mode, expected)| {
        let changes = resources.into_iter().map(Change::put).collect();
        let outcome = config_store.commit(changes, administrator(), mode).await.unwrap();
        assert_eq!(outcome.revision.map(Revision::get), expected, "{outcome:?}");
    }))
    .await;
    assert_eq!(*store.transactions.borrow(), 6, "none was retried");
}

#[tokio::test(start_paused = true)]
async fn a_group_is_pipelined_and_outlives_the_caller_that_started_it() {
    let (store, config_store) = start();
    let paused = store.pause.write().await;
    let services = ["a", "b", "c"].map(service);
    let mut commits =
        services.each_ref().map(|one| Box::pin(put(&config_store, one, administrator(), Mode::ALL_OR_NOTHING)));
    for commit in &mut commits {
        assert!(poll!(commit).is_pending());
    }
    let [started, queued, last] = commits;
    drop(queued);
    store.transactions.subscribe().wait_for(|count| *count == 2).await.unwrap();
    drop(started);
    drop(paused);
    assert_eq!(last.await.revision, Revision::new(3));
    assert!(store.get(&services[1].id.key()).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_commit_is_validated_again_if_its_predecessor_is_not_stored() {
    let (store, config_store) = start();
    let paused = store.pause.write().await;
    let changes = vec![Change::put(service("a")), Change::put(service("b")).if_revision(None)];
    let route = route_to("a");
    let (first, second, ()) = tokio::join!(
        config_store.commit(changes, administrator(), Mode::ALL_OR_NOTHING),
        put(&config_store, &route, administrator(), Mode::ALL_OR_NOTHING),
        async {
            store.transactions.subscribe().wait_for(|count| *count == 2).await.unwrap();
            store.client().put(Put::new(service("b").id.key(), "")).await.unwrap();
            drop(paused);
        }
    );
    assert_eq!(first.unwrap().revision, None);
    assert!(second.revision.is_none() && !second.errors.is_empty(), "{second:?}");
}

#[tokio::test]
async fn a_restored_version_has_the_authority_of_its_editor() {
    let (_, config_store) = start();
    let first = route("a", 200);
    put(&config_store, &first, editor(), Mode::ALL_OR_NOTHING).await;
    let restore = Change::restore(stored(&config_store, &first).await).unwrap();
    let adopted = put(&config_store, &route("a", 201), administrator(), Mode::ALL_OR_NOTHING).await;
    assert!(adopted.warnings.iter().any(|warning| warning.message.contains("your authority")));
    assert!(!stored(&config_store, &first).await.is_by_editor());
    config_store.commit(vec![restore], administrator(), Mode::ALL_OR_NOTHING).await.unwrap();
    assert!(stored(&config_store, &first).await.into_stored().unwrap().is_by_editor);
}

#[tokio::test]
async fn a_claim_to_a_host_is_as_old_as_its_first_use_in_the_namespace() {
    let synced = [(resources::UID_ANNOTATION, "u"), (resources::CREATED_ANNOTATION, "2020")];
    for (author, annotations) in [(editor(), &[][..]), (controller(), &synced)] {
        let (_, config_store) = start();
        let write = async |namespace: &str, name: &str, hosts: &str| {
            let mut resource = read(&istio("ServiceEntry", name, &format!("hosts: [{hosts}]"))).remove(0).resource;
            namespace.clone_into(&mut resource.id.namespace);
            resource.annotations.extend(annotations.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
            let revision = put(&config_store, &resource, author.clone(), Mode::PER_OBJECT).await.revision;
            config_store.compiled_at(revision).await.expect("compiled");
            stored(&config_store, &resource).await.into_stored().unwrap().claim("bank.test")
        };
        write("evil", "oldest", "evil.test").await;
        let first = write("bank", "first", "bank.test").await;
        assert!(write("evil", "oldest", "evil.test, bank.test").await > first);
        assert_eq!(write("bank", "renamed", "bank.test").await, first);
        assert_eq!(write("bank", "renamed", "bank.test, other.test").await, first);
    }
}

fn store_grant(namespace: &str, name: &str, writer: &str) -> Resource {
    let text = format!(
        "{{apiVersion: meshstore.io/v1, kind: StoreGrant, metadata: {{name: {name}, namespace: {namespace}}}, \
         spec: {{prefix: /a/, writers: [{writer}]}}}}"
    );
    read(&text).remove(0).resource
}

#[tokio::test]
async fn the_store_enforces_the_last_valid_version_of_a_grant_in_the_root_namespace() {
    let (store, config_store) = start();
    let write = |namespace, writer| Change::put(store_grant(namespace, "a", writer));
    let delete = |namespace| Change::delete(&store_grant(namespace, "a", "db/a").id);
    for (change, expected) in [
        (write("istio-system", "invalid"), None),
        (write("istio-system", "db/a"), Some("db/a")),
        (write("istio-system", "invalid"), Some("db/a")),
        (write("other", "other/a"), Some("db/a")),
        (delete("other"), Some("db/a")),
        (write("istio-system", "db/b"), Some("db/b")),
        (delete("istio-system"), None),
    ] {
        let before = store.revision();
        config_store.commit(vec![change.clone()], controller(), Mode::PER_OBJECT).await.unwrap();
        assert!(store.revision() <= before + 1, "a change is one transaction");
        let grant = store.bytes("/mesh/store-grants/a").map(|value| types::store_grant::Grant::decode(&value).unwrap());
        assert_eq!(grant.and_then(|mut grant| grant.writers.pop_first()).as_deref(), expected, "{change:?}");
    }
}

#[tokio::test]
async fn a_grant_counts_as_two_operations_of_a_transaction() {
    let (store, config_store) = start();
    let before = store.revision();
    let grants = (0..70).map(|index| Change::put(store_grant("istio-system", &format!("g{index}"), "db/a")));
    config_store.commit(grants.collect(), administrator(), Mode::ALL_OR_NOTHING).await.unwrap();
    assert_eq!(store.revision(), before + 2);
    assert!(store.bytes("/mesh/store-grants/g69").is_some());
}
