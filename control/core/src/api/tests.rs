//! The mesh API against an in-memory store.

mod descriptions;
mod plans;
mod watches;

use std::net::{Ipv4Addr, SocketAddr};

use crate::testing::cipher;
use compiler::testing::{BOOKINFO, secret, trust_domain};
use proto::mesh::{ResourceName, Source, change::Action};
use tls::PeerInfo;
use types::SpiffeId;

use super::*;
use crate::{Config, Control, testing::Store};

const ADMIN: &str = "spiffe://cluster.local/ns/meshstore-system/sa/admin";

fn by<T>(caller: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    request.extensions_mut().insert(PeerInfo {
        spiffe_id: Some(SpiffeId::parse(caller).expect("valid")),
        ..PeerInfo::without_certificate(addr)
    });
    request
}

fn admin() -> Caller {
    SpiffeId::parse(ADMIN).expect("valid").into()
}

fn sources(text: &str) -> Vec<Source> {
    vec![Source { name: "mesh.yaml".to_owned(), text: text.to_owned() }]
}

/// The API of another member.
fn api(store: &Store, cipher: Cipher, txn_ops_max: usize) -> MeshApi {
    Control::start(
        store.client(),
        Config { txn_ops_max, cipher, ..Config::new(trust_domain()) },
        &tasks::Supervisor::default(),
    )
    .mesh
}

struct Fixture {
    store: Store,
    api: MeshApi,
}

impl Fixture {
    fn new() -> Self {
        let store = Store::new();
        let api = api(&store, cipher(), 128);
        Self { store, api }
    }

    async fn apply(&self, text: &str, dry_run: bool) -> ApplyResponse {
        let request = ApplyRequest { sources: sources(text), dry_run, ..Default::default() };
        Box::pin(self.api.clone().apply_as(admin(), request, None)).await.expect("a response")
    }

    async fn delete(&self, kind: &str, name: &str) -> DeleteResponse {
        let name = ResourceName { kind: kind.to_owned(), name: name.to_owned(), ..Default::default() };
        let request = DeleteRequest { names: vec![name], ..Default::default() };
        Box::pin(self.api.clone().delete_as(admin(), request, None)).await.expect("a response")
    }

    async fn delete_strictly(&self, kind: &str, name: &str) -> DeleteResponse {
        let name = ResourceName { kind: kind.to_owned(), name: name.to_owned(), ..Default::default() };
        let request = DeleteRequest { names: vec![name], strict: true, ..Default::default() };
        Box::pin(self.api.clone().delete_as(admin(), request, None)).await.expect("a response")
    }

    /// Writes a value directly to the store, as another release or a corrupt backup would, and waits until it is
    /// compiled.
    async fn put_raw(&self, key: &str, value: &str) {
        let written =
            self.store.client().put(client::Put::new(key.to_owned(), value.to_owned())).await.expect("stored");
        while self.api.config_store.newest().await.expect("compiled").revision() < written.revision {
            tokio::task::yield_now().await;
        }
    }

    async fn allows(&self, service: &str, path: &str) -> bool {
        use proto::mesh::{
            ExplainRequest,
            explain_step::{Outcome, Stage},
        };
        let request = ExplainRequest {
            from: "productpage".to_owned(),
            to: service.to_owned(),
            method: "GET".to_owned(),
            path: path.to_owned(),
            ..ExplainRequest::default()
        };
        let steps = explain::explain(&self.api.compiled().await.expect("compiled"), &request, &[], &[]).expect("valid");
        !steps
            .iter()
            .any(|step| step.outcome() == Outcome::Failed && [Stage::Tls, Stage::Authorization].contains(&step.stage()))
    }

    async fn documents(&self, kind: &str, name: &str) -> Vec<serde_json::Value> {
        let kind = kind.to_owned();
        let name = name.to_owned();
        let request = GetRequest { kind, name, namespace: "default".to_owned(), revision: 0 };
        let found = self.api.get(by(ADMIN, request)).await.expect("a response").into_inner();
        found.resources.iter().map(|resource| serde_json::from_str(&resource.json).expect("JSON")).collect()
    }

    async fn get(&self, kind: &str) -> Vec<String> {
        let request = GetRequest { kind: kind.to_owned(), ..Default::default() };
        let found = self.api.get(by(ADMIN, request)).await.expect("a response").into_inner();
        found.resources.into_iter().map(|resource| format!("{} {}", resource.kind, resource.name)).collect()
    }
}

fn actions(changes: &[proto::mesh::Change]) -> Vec<Action> {
    changes.iter().map(proto::mesh::Change::action).collect()
}

#[tokio::test]
async fn two_kinds_have_the_name_gateway() {
    let fixture = Fixture::new();
    let istio = "apiVersion: networking.istio.io/v1\nkind: Gateway\nmetadata: {name: edge}\n\
                 spec: {servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}]}";
    fixture.apply(istio, false).await;
    fixture.apply(include_str!("../../../../examples/gateway-api/gateway.yaml"), false).await;
    assert_eq!(fixture.get("gateways").await, ["Gateway edge", "Gateway edge"]);
    let names = vec![ResourceName { kind: "gateway".to_owned(), name: "edge".to_owned(), ..Default::default() }];
    let ambiguous =
        fixture.api.delete(by(ADMIN, DeleteRequest { names, ..Default::default() })).await.expect_err("two");
    assert!(ambiguous.message().contains("gateways.gateway.networking.k8s.io"), "{ambiguous}");
    for kind in ["gw", "gateway"] {
        assert_eq!(actions(&fixture.delete(kind, "edge").await.changes), [Action::Deleted], "{kind}");
    }
}

#[tokio::test]
async fn a_gateway_class_is_cluster_scoped_and_its_status_can_be_applied() {
    let fixture = Fixture::new();
    let class = "{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: x}, spec: {controllerName: a/b}}";
    assert_eq!(fixture.apply(class, false).await.warnings.len(), 1);
    let request = GetRequest { namespace: "other".to_owned(), ..Default::default() };
    let json = fixture.api.get(by(ADMIN, request)).await.expect("a response").into_inner().resources.remove(0).json;
    assert!(json.contains(r#""reason":"Pending""#), "{json}");
    assert_eq!(actions(&fixture.apply(&json, false).await.changes), [Action::Unchanged]);
    assert_eq!(actions(&fixture.delete("gc", "x").await.changes), [Action::Deleted]);
}

#[tokio::test]
async fn a_call_stores_its_changes_at_one_revision() {
    let fixture = Fixture::new();
    assert_eq!(fixture.apply(BOOKINFO, true).await.revision, 0);
    assert_eq!(fixture.store.revision(), 1, "a dry run stores nothing");
    let first = fixture.apply(BOOKINFO, false).await;
    assert_eq!((first.revision, &first.errors[..]), (2, &[][..]));
    assert!(actions(&first.changes).iter().all(|action| *action == Action::Created) && first.changes.len() == 15);

    let again = fixture.apply(BOOKINFO, false).await;
    assert_eq!((again.revision, fixture.store.revision()), (0, 2), "nothing changed, nothing is written");
    assert!(actions(&again.changes).iter().all(|action| *action == Action::Unchanged));

    let edited = fixture.apply(&BOOKINFO.replace("timeout: 2s", "timeout: 3s"), false).await;
    let changed: Vec<_> = edited.changes.iter().filter(|change| change.action() == Action::Updated).collect();
    let resource = changed[0].resource.as_ref().expect("named");
    assert_eq!((changed.len(), edited.revision, &*resource.name), (1, 3, "reviews"));
    assert_eq!((resource.create_revision, resource.mod_revision), (2, 3));
    assert_eq!(
        fixture.get("vs").await,
        ["VirtualService bookinfo", "VirtualService ratings", "VirtualService reviews"]
    );
    assert_eq!(fixture.get("all").await.len(), 15);
    let (json, _) = fixture.store.get("/mesh/config/core/Service/default/details").expect("stored");
    assert!(
        json.starts_with(r#"{"apiVersion":"v1","kind":"Service","metadata":{"name":"details","namespace":"default"}"#)
    );
}

#[tokio::test]
async fn private_keys_are_neither_stored_in_plaintext_nor_shown() {
    let fixture = Fixture::new();
    let text = secret("shop", "shop.example");
    let applied = fixture.apply(&text, false).await;
    assert_eq!((applied.revision, &applied.errors[..]), (2, &[][..]));
    let stored = fixture.store.bytes("/mesh/config/core/Secret/default/shop").expect("stored");
    assert!(!String::from_utf8_lossy(&stored).contains("Secret"), "the value is encrypted");
    assert_eq!(actions(&fixture.apply(&text, false).await.changes), [Action::Unchanged]);

    let request = GetRequest { kind: "secret".to_owned(), ..Default::default() };
    let found = fixture.api.get(by(ADMIN, request)).await.expect("a response").into_inner();
    let shown = &found.resources[0].json;
    assert!(shown.contains("BEGIN CERTIFICATE") && !shown.contains("PRIVATE KEY"), "{shown}");
    let again = fixture.apply(shown, false).await;
    assert_eq!((again.revision, &*again.errors[0].suggestion), (0, "apply the original secret"));

    let without_key = api(&fixture.store, Cipher::default(), 128);
    let request = ApplyRequest { sources: sources(&secret("other", "shop.example")), ..Default::default() };
    let rejected = Box::pin(without_key.apply_as(admin(), request, None)).await.expect("a response");
    assert_eq!((rejected.revision, rejected.errors.len()), (0, 1));
}

#[tokio::test]
async fn a_call_with_an_error_stores_nothing() {
    let fixture = Fixture::new();
    let broken = format!("{BOOKINFO}---\napiVersion: v1\nkind: Service\nmetadata: {{name: x}}\nspec: {{port: 1}}\n");
    let rejected = fixture.apply(&broken, false).await;
    assert_eq!((rejected.revision, rejected.errors.len(), rejected.changes.len()), (0, 1, 0));
    assert_eq!((&*rejected.errors[0].field, &*rejected.errors[0].source), ("spec.port", "mesh.yaml"));
    let wrong =
        "hosts: [x], http: [{timeout: 7, retries: {attempts: -1}, route: [{destination: {host: x}, weight: a}]}]";
    let wrong = format!(
        "{broken}---\napiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {{name: x}}\nspec: {{{wrong}}}\n---\napiVersion: v1\nkind: Service\nmetadata: {{name: y}}\nspec: {{ports: [{{port: 0}}]}}\n"
    );
    let rejected = fixture.apply(&wrong, false).await;
    let fields: Vec<_> = rejected.errors.iter().map(|diagnostic| &*diagnostic.field).collect();
    let of_route = ["spec.http[0].retries.attempts", "spec.http[0].route[0].weight", "spec.http[0].timeout"];
    assert_eq!(fields, [&["spec.port"], &of_route[..], &["spec.ports[0].port"]].concat(), "{:?}", rejected.errors);
    assert_eq!(fixture.store.revision(), 1);
}

#[tokio::test]
async fn a_change_that_exceeds_a_transaction_stores_routes_after_their_services() {
    let mut fixture = Fixture::new();
    fixture.api = api(&fixture.store, cipher(), 5 + crate::history::OPS_PER_ENTRY);
    let applied = fixture.apply(BOOKINFO, false).await;
    assert_eq!((applied.revision, fixture.get("all").await.len()), (5, 15));
    assert!(applied.warnings[0].message.starts_with("15 changed resources take 4 transactions"), "{applied:?}");
    for resource in applied.changes.iter().filter_map(|change| change.resource.as_ref()) {
        assert_eq!(resource.mod_revision == 5, resource.kind == "VirtualService", "{resource:?}");
    }
}

#[tokio::test]
async fn a_member_that_compiles_nothing_validates_against_the_store() {
    let mut fixture = Fixture::new();
    fixture.apply(BOOKINFO, false).await;
    fixture.api.config_store = ConfigStore::new(&fixture.store.source(), 128);
    assert_eq!(fixture.delete_strictly("svc", "reviews").await.revision, 0);
    assert_eq!(fixture.delete_strictly("svc", "details").await.revision, 3);
}

#[tokio::test]
async fn a_deletion_warns_of_the_references_that_it_breaks() {
    let fixture = Fixture::new();
    fixture.apply(BOOKINFO, false).await;
    let rejected = fixture.delete_strictly("svc", "reviews").await;
    assert!(rejected.revision == 0 && !rejected.errors.is_empty());
    let missing = fixture.delete("svc", "detials").await;
    assert_eq!(missing.errors[0].suggestion, "did you mean \"details\"?");
    let deleted = fixture.delete("service", "reviews").await;
    assert_eq!((deleted.revision, actions(&deleted.changes)), (3, vec![Action::Deleted]));
    assert_eq!(deleted.warnings, rejected.errors);
    assert_eq!(fixture.store.get("/mesh/config/core/Service/default/reviews"), None);

    let names = vec![ResourceName { kind: "svc".to_owned(), name: "reviews".to_owned(), ..Default::default() }];
    let request = DeleteRequest { names, ignore_not_found: true, ..Default::default() };
    assert_eq!(
        fixture.api.delete(by(ADMIN, request)).await.expect("a response").into_inner(),
        DeleteResponse::default()
    );
}

#[tokio::test]
async fn resources_apply_and_delete_one_at_a_time_in_any_order() {
    let mut resources: Vec<_> = compiler::testing::read(BOOKINFO).into_iter().map(|parsed| parsed.resource).collect();
    for round in 0..2 * resources.len() {
        // Each resource comes first once, forwards and backwards.
        if round == resources.len() {
            resources.reverse();
        } else {
            resources.rotate_left(1);
        }
        let fixture = Fixture::new();
        for resource in &resources {
            assert_eq!(fixture.apply(&resource.to_json(), false).await.errors, [], "{}", resource.id);
        }
        for document in fixture.documents("all", "").await {
            assert!(!document["status"].to_string().contains("False"), "{document}");
        }
        for Id { kind, namespace, name } in resources.iter().map(|resource| resource.id.clone()) {
            let names = vec![ResourceName { kind: kind.name().to_owned(), namespace, name }];
            let deleted = fixture.api.delete(by(ADMIN, DeleteRequest { names, ..Default::default() })).await;
            assert_eq!(deleted.expect("a response").into_inner().errors, []);
        }
    }
}

#[tokio::test]
async fn a_missing_subset_is_a_warning_and_a_condition_until_it_exists() {
    let fixture = Fixture::new();
    let dangling = BOOKINFO.replace("subset: v2", "subset: v9");
    let strict = ApplyRequest { sources: sources(&dangling), strict: true, ..Default::default() };
    let status = fixture.api.apply(by(ADMIN, strict)).await.expect_err("rejected");
    let rejected = Rejection::from_status(&status).expect("details");
    assert_eq!(rejected.errors.len(), 1, "{rejected:?}");
    assert!(fixture.apply(&dangling, false).await.warnings.contains(&rejected.errors[0]));
    let route = fixture.documents("vs", "reviews").await.remove(0);
    let resolved = &route["status"]["conditions"][1];
    assert_eq!((&resolved["type"], &resolved["status"]), (&"ResolvedRefs".into(), &"False".into()), "{route}");
    assert_eq!(
        (&route["status"]["owner"], &route["status"]["author"]["administrator"]),
        (&"user".into(), &ADMIN.into())
    );

    fixture.apply(BOOKINFO, false).await;
    let route = fixture.documents("vs", "reviews").await.remove(0);
    assert_eq!(
        (&route["status"]["conditions"][1]["status"], &route["metadata"]["generation"]),
        (&"True".into(), &2.into())
    );
}

#[tokio::test]
async fn concurrent_changes_never_break_a_reference_unnoticed() {
    let text = "apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {name: x}\nspec: {hosts: [x], http: [{route: [{destination: {host: details}}]}]}\n";
    for _ in 0..50 {
        let fixture = Fixture::new();
        fixture.apply(BOOKINFO, false).await;
        let other = Fixture { api: api(&fixture.store, cipher(), 128), store: fixture.store.clone() };
        let (applied, deleted) = tokio::join!(fixture.apply(text, false), other.delete("svc", "details"));
        assert_eq!(applied.warnings.len() + deleted.warnings.len(), 1, "{applied:?} {deleted:?}");
    }
}

#[tokio::test]
async fn reading_one_resource_reads_no_other() {
    let fixture = Fixture::new();
    fixture.apply(BOOKINFO, false).await;
    fixture.get("all").await;
    let before = fixture.store.values_read();
    assert_eq!(fixture.documents("vs", "reviews").await.len(), 1);
    assert_eq!(fixture.store.values_read() - before, 2, "the resource, and the revision of the last change");
}

/// Only a sidecar enforces policies, and `details` has none.
fn bookinfo_with_sidecars() -> String {
    BOOKINFO.replace("{app: details, version: v1}", "{app: details, version: v1, security.istio.io/tlsMode: istio}")
}

const DENY_ADMIN: &str = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: no-admin}, \
    spec: {selector: {matchLabels: {app: details}}, action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]}}";

#[tokio::test]
async fn an_unreadable_policy_denies_and_can_be_listed_replaced_and_deleted() {
    let fixture = Fixture::new();
    fixture.apply(&bookinfo_with_sidecars(), false).await;
    fixture.apply(DENY_ADMIN, false).await;
    let key = "/mesh/config/security.istio.io/AuthorizationPolicy/default/no-admin";
    let (json, _) = fixture.store.get(key).expect("stored");
    assert!(!fixture.allows("details", "/admin").await && fixture.allows("details", "/").await);

    fixture.put_raw(key, &json.replace("\"paths\"", "\"laterField\"")).await;
    assert!(!fixture.allows("details", "/admin").await && !fixture.allows("details", "/").await);
    assert!(fixture.allows("reviews", "/").await, "its selector is readable");
    let shown = fixture.documents("authorizationpolicy", "no-admin").await.remove(0);
    let accepted = &shown["status"]["conditions"][0];
    assert!(accepted["reason"] == "Unreadable" && accepted["message"].to_string().contains("laterField"), "{shown}");
    let sources = vec![Source { name: "shown.json".to_owned(), text: shown.to_string() }];
    let deleted = fixture.api.delete(by(ADMIN, DeleteRequest { sources, dry_run: true, ..Default::default() })).await;
    assert_eq!(actions(&deleted.expect("a response").into_inner().changes), [Action::Deleted]);
    assert_eq!(actions(&fixture.apply(DENY_ADMIN, false).await.changes), [Action::Updated]);
    assert!(fixture.allows("details", "/").await);

    let later_key = json.replace("\"to\":", r#""when":[{"key":"later.key","values":["a"]}],"to":"#);
    fixture.put_raw(key, &later_key).await;
    assert!(!fixture.allows("details", "/").await, "it parses, but cannot be enforced");

    fixture.put_raw(key, "\u{0}").await;
    assert!(!fixture.allows("reviews", "/").await, "nothing says which workloads of the namespace it was for");
    assert_eq!(actions(&fixture.delete("authorizationpolicy", "no-admin").await.changes), [Action::Deleted]);
    assert!(fixture.allows("details", "/admin").await);
}

#[tokio::test]
async fn what_policies_depend_on_denies_too_if_it_is_unreadable() {
    let mesh_config =
        r#"{"metadata": {"name": "istio", "namespace": "istio-system"}, "data": {"mesh": "laterField: 1"}}"#;
    for (key, value, kind) in [
        ("security.istio.io/RequestAuthentication/default/x", "{}", "requestauthentication"),
        ("security.istio.io/LaterPolicy/default/x", "{}", "laterpolicy"),
        ("core/ConfigMap/istio-system/istio", mesh_config, "configmap"),
        ("networking.istio.io/WorkloadGroup/default/x", "{}", "workloadgroup"),
    ] {
        let fixture = Fixture::new();
        fixture.apply(&bookinfo_with_sidecars(), false).await;
        fixture.put_raw(&format!("/mesh/config/{key}"), value).await;
        assert!(!fixture.allows("details", "/").await, "{key}");
        let mut found = fixture
            .api
            .get(by(ADMIN, GetRequest { kind: kind.to_owned(), ..Default::default() }))
            .await
            .expect("known");
        assert_eq!(found.get_ref().unreadable.len(), 1, "{key}");
        assert_eq!(fixture.get("all").await.len(), 16, "{key}");
        let proto::mesh::Resource { kind, namespace, name, .. } = found.get_mut().resources.remove(0);
        let request = DeleteRequest { names: vec![ResourceName { kind, namespace, name }], ..Default::default() };
        assert_eq!(fixture.api.delete(by(ADMIN, request)).await.expect("a response").into_inner().errors, []);
        assert!(fixture.allows("details", "/").await, "{key}");
    }
}

#[tokio::test]
async fn a_field_is_rejected_until_every_member_knows_it() {
    let fixture = Fixture::new();
    let older = resources::SCHEMA.replace("AuthorizationPolicy spec.rules.*.to.*.operation.paths\n", "");
    fixture.put_raw("/mesh/config-schemas/a1", &older).await;
    assert_eq!(fixture.apply(BOOKINFO, false).await.errors, []);
    let rejected = fixture.apply(DENY_ADMIN, false).await;
    assert!(
        rejected.revision == 0 && rejected.errors[0].message.contains("member a1 runs an earlier release"),
        "{rejected:?}"
    );
    fixture.put_raw("/mesh/config-schemas/a1", resources::SCHEMA).await;
    assert_eq!(fixture.apply(DENY_ADMIN, false).await.errors, []);
}

#[tokio::test]
async fn only_the_administrator_may_call_the_api() {
    let fixture = Fixture::new();
    let request = || GetRequest::default();
    assert!(fixture.api.get(by(ADMIN, request())).await.is_ok());
    let workload = "spiffe://cluster.local/ns/default/sa/admin";
    let rejected = fixture.api.get(by(workload, request())).await.expect_err("rejected");
    assert_eq!(rejected.code(), tonic::Code::PermissionDenied);
    let unknown = fixture.api.get(Request::new(request())).await.expect_err("rejected");
    assert_eq!(unknown.code(), tonic::Code::Unauthenticated);
}

#[tokio::test]
async fn a_grant_loses_no_hostname_that_its_editor_still_routes() {
    let fixture = Fixture::new();
    let grant = |hostnames: &str| {
        format!(
            "{{apiVersion: meshstore.io/v1, kind: EditorGrant, metadata: {{name: ed}}, spec: {{hostnames: [{hostnames}]}}}}"
        )
    };
    let route = |name: &str| {
        format!(
            "{{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {{name: {name}}}, \
             spec: {{hosts: [{name}.test], http: [{{directResponse: {{status: 200}}}}]}}}}"
        )
    };
    assert!(fixture.apply(&grant("a.test, b.test"), false).await.errors.is_empty());
    assert!(fixture.apply(&route("b"), false).await.errors.is_empty());
    let request = ApplyRequest { sources: sources(&route("a")), ..Default::default() };
    let applied = fixture.api.apply(by("spiffe://cluster.local/ns/meshstore-system/sa/editor-ed", request)).await;
    assert!(applied.expect("a response").into_inner().errors.is_empty());

    let errors = fixture.apply(&grant("b.test"), false).await.errors;
    assert!(matches!(&errors[..], [error] if error.message.contains("VirtualService default/a")), "{errors:?}");
    assert!(fixture.apply(&grant("a.test"), false).await.errors.is_empty(), "an administrator has written b");
    let deleted = fixture.delete("editorgrant", "ed").await;
    assert!(deleted.errors.is_empty());
    assert!(deleted.warnings.iter().any(|warning| warning.message.contains("VirtualService default/a")));
}
