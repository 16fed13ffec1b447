//! `Mesh.Watch`.

use compiler::testing::{secret, trust_domain};
use futures_util::StreamExt;
use proto::mesh::{GetRequest, WatchRequest, WatchResponse, mesh_server::Mesh};
use tonic::Code;

use super::{Fixture, by};
use crate::{
    Config, Control, Limits,
    api::{MeshApi, get::Selection, watch::Responses},
    login::Namespaces,
    testing::Store,
};

const VIEWER: &str = "spiffe://cluster.local/ns/meshstore-system/sa/viewer-vera";

fn service(namespace: &str, port: u16) -> String {
    format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web, namespace: {namespace}}}, spec: {{ports: [{{port: {port}}}]}}}}"
    )
}

async fn open(api: &MeshApi, kind: &str, revision: i64) -> Responses {
    let request =
        WatchRequest { kind: kind.to_owned(), namespace: "default".to_owned(), name: String::new(), revision };
    api.watch(by(VIEWER, request)).await.unwrap().into_inner()
}

async fn next(responses: &mut Responses) -> WatchResponse {
    responses.next().await.unwrap().unwrap()
}

fn lines(response: &WatchResponse) -> Vec<String> {
    response.changes.iter().map(ToString::to_string).collect()
}

#[tokio::test]
async fn a_watch_sends_the_state_and_then_changes_and_resumes() {
    let fixture = Fixture::new();
    fixture.apply(&service("default", 80), false).await;
    let mut responses = open(&fixture.api, "service,secret", 0).await;
    assert_eq!(lines(&next(&mut responses).await), ["Service default/web created"]);
    fixture.apply(&service("other", 80), false).await;
    fixture.apply(&service("default", 81), false).await;
    let updated = next(&mut responses).await;
    assert_eq!(lines(&updated), ["Service default/web configured"]);
    fixture.delete("service", "web").await;
    let mut resumed = open(&fixture.api, "service", updated.revision).await;
    assert_eq!(lines(&next(&mut resumed).await), ["Service default/web deleted"]);
}

#[tokio::test]
async fn a_watch_redacts_secrets_as_get_does() {
    let fixture = Fixture::new();
    fixture.apply(&secret("tls", "a.test"), false).await;
    let mut expected = fixture.documents("secret", "tls").await.remove(0);
    expected["status"].take();
    for revision in [0, 1] {
        let response = next(&mut open(&fixture.api, "secret", revision).await).await;
        let mut document: serde_json::Value =
            serde_json::from_str(&response.changes[0].resource.as_ref().unwrap().json).unwrap();
        document["status"].take();
        assert_eq!(document, expected);
    }
}

#[tokio::test]
async fn a_login_selects_only_its_namespaces() {
    let fixture = Fixture::new();
    let compiled = fixture.api.config_store.newest().await.unwrap();
    let visible = Namespaces::Only(["shop".to_owned()].into());
    let selection = Selection::new(&GetRequest::default(), visible, &compiled).unwrap();
    let key = |namespace: &str| resources::Id::new(resources::Kind::Service, namespace, "web").key();
    assert!(selection.contains(key("shop").as_bytes()));
    assert!(!selection.contains(key("bank").as_bytes()));
}

#[tokio::test]
async fn watches_are_limited_and_end_at_shutdown() {
    let limits = Limits { certificate_streams_max: 1, ..Limits::default() };
    let config = Config { limits, ..Config::new(trust_domain()) };
    let control = Control::start(Store::new().client(), config, &tasks::Supervisor::default());
    let mut responses = open(&control.mesh, "service", 1).await;
    let second = control.mesh.watch(by(VIEWER, WatchRequest::default())).await;
    assert_eq!(second.err().map(|status| status.code()), Some(Code::ResourceExhausted));
    control.shutdown().await;
    assert_eq!(responses.next().await.unwrap().unwrap_err().code(), Code::Unavailable);
}
