//! Watches an in-memory store.

use client::{Op, Put, Txn};
use compiler::testing::{BOOKINFO, read};
use tokio::time::timeout;

use super::*;
use crate::testing::Store;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn publishes_each_revision_and_keeps_unreadable_resources() {
    let store = Store::new();
    let client = store.client();
    let txn = read(BOOKINFO)
        .into_iter()
        .fold(Txn::new(), |txn, parsed| txn.then(Op::put(parsed.resource.id.key(), parsed.resource.to_json())));
    let loaded = client.txn(txn.clone()).await.expect("stored").revision;
    let source = store.source();
    let mut compiled = source.publish.subscribe();
    tokio::spawn(source.watch());
    let mut reach = async |revision| {
        let is_published =
            |compiled: &Option<Arc<CompiledMesh>>| compiled.as_ref().is_some_and(|now| now.revision() >= revision);
        let now = timeout(TIMEOUT, compiled.wait_for(is_published)).await.expect("in time").expect("alive").clone();
        now.expect("there")
    };
    assert_eq!(reach(loaded).await.snapshot.iter().count(), 15);

    let written = client.put(Put::new("/mesh/config/core/Service/default/details", "{")).await.expect("stored");
    let now = reach(written.revision).await;
    assert_eq!(now.revision(), written.revision);
    assert!(now.snapshot.iter().all(|stored| stored.id().name != "details"));
    assert_eq!(now.snapshot.unreadable().len(), 1);
    client.put(Put::new("/elsewhere", "x")).await.expect("stored");
    let again = client.txn(txn).await.expect("stored").revision;
    assert_eq!(reach(again).await.snapshot.iter().count(), 15);
}

#[tokio::test]
async fn a_stored_resource_that_no_proxy_can_load_denies_what_it_selects() {
    let store = Store::new();
    let rules = format!("[{{from: [{{source: {{namespaces: ['{}']}}}}]}}]", ".".repeat(1_500));
    let scope = "selector: {matchLabels: {app: a}}";
    let text = format!(
        "{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: a}}, \
          spec: {{{scope}, rules: {rules}}}}}\n---\n\
         {{apiVersion: meshstore.io/v1, kind: RateLimit, metadata: {{name: a}}, \
          spec: {{{scope}, requests: 1, per: hour, rules: {rules}}}}}"
    );
    for parsed in read(&text) {
        store.client().put(Put::new(parsed.resource.id.key(), parsed.resource.to_json())).await.expect("stored");
    }
    let source = store.source();
    let mut compiled = source.publish.subscribe();
    tokio::spawn(source.watch());
    let loaded = timeout(TIMEOUT, compiled.wait_for(Option::is_some)).await.expect("in time").expect("alive").clone();
    let snapshot = &loaded.expect("there").snapshot;
    assert_eq!(snapshot.unreadable().len(), 2);
    let enforced: Vec<_> = snapshot.iter().map(|stored| stored.resource.redacted_document()["spec"].clone()).collect();
    let denial = serde_json::json!({"selector": {"matchLabels": {"app": "a"}}, "action": "DENY", "rules": [{}]});
    assert_eq!(enforced, [denial.clone(), denial]);
}
