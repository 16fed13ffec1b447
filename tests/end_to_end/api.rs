//! The public gRPC API, as programs outside meshstore use it.

use std::{fs, path::Path};

use client::{
    Client, ClientError, Config,
    mesh::{ApplyRequest, GetRequest, Source, WatchRequest},
};
use harness::{Mesh, Process, eventually, meshstore, outcome, repository, tools};
use rcgen::{CertificateParams, KeyPair};
use tokio::process::Command;

fn service(name: &str, port: u16) -> String {
    format!("{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{ports: [{{port: {port}}}]}}}}\n")
}

/// Runs a shell command in the mesh's directory, with the control plane port in `$SERVER`.
async fn shell(mesh: &Mesh, script: &str) -> Result<String, String> {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(mesh.path("")).env("PATH", harness::search_path());
    outcome(command.env("SERVER", mesh.address().to_string()).env("REPO", repository())).await
}

async fn printed(process: &Process, text: &str) {
    eventually(text, || async { process.log().contains(text).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_viewer_watches_across_a_restart_until_it_is_revoked() {
    let mut mesh = Mesh::start(&[]).await;
    mesh.command("cluster", &["credential", "create", "vera", "--role", "viewer"]).await.unwrap();
    mesh.apply_text("first.yaml", &service("first", 80)).await;
    let credentials = mesh.path("credentials-vera");
    let server = mesh.address().to_string();
    let arguments = ["mesh", "get", "services", "--watch", "--credentials", &credentials, "--server", &server];
    let watch = Process::start("watch", meshstore(), arguments, Path::new(&mesh.path("")));
    printed(&watch, "service/first").await;
    mesh.restart_server().await;
    mesh.mesh(&["delete", "service", "first"]).await.unwrap();
    printed(&watch, "DELETED").await;
    assert_eq!(watch.log().matches("service/first").count(), 2, "{}", watch.log());
    mesh.command("identity", &["revoke", "meshstore-system/viewer-vera", "--reason", "left"]).await.unwrap();
    printed(&watch, "Error:").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_cannot_resume_from_a_compacted_revision() {
    let mesh = Mesh::start(&[]).await;
    mesh.apply_text("web.yaml", &service("web", 80)).await;
    let client = mesh.administrator();
    let revision = client.mesh_get(GetRequest::default()).await.unwrap().revision;
    shell(&mesh, &format!("etcdctl --endpoints {} compaction {revision}", mesh.client_address())).await.unwrap();
    let first =
        async { client.mesh_watch(WatchRequest { revision: 1, ..WatchRequest::default() }).await?.next().await };
    let first = Box::pin(first).await;
    assert!(matches!(first, Err(ClientError::Compacted { .. })), "{first:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_pem_files_gets_a_rejection_as_an_error() {
    let mesh = Mesh::start(&[]).await;
    let [ca, certificate, key] =
        ["ca.crt", "admin.crt", "admin.key"].map(|name| mesh.path(&format!("credentials/{name}")));
    let config = Config::new([mesh.address().to_string()]).with_mtls(ca, certificate, key).unwrap();
    let text = (0..200).map(|number| service(&format!("web-{number}"), 0)).collect::<Vec<_>>().join("---\n");
    fs::write(mesh.path("web.yaml"), &text).unwrap();
    let request =
        ApplyRequest { sources: vec![Source { name: "web.yaml".to_owned(), text }], ..ApplyRequest::default() };
    let error = Client::connect(&config).unwrap().mesh_apply(request).await.unwrap_err();
    let ClientError::InvalidChange { rejection, .. } = &error else { panic!("{error:?}") };
    assert_eq!((&*rejection.errors[0].source, rejection.errors[0].line), ("web.yaml", 1));
    let output = mesh.mesh(&["apply", "-f", "web.yaml"]).await.unwrap_err();
    assert!(output.contains("are not shown") && output.contains("200 problems"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn grpcurl_verifies_the_advertised_name_and_sees_only_public_services() {
    let mesh = Mesh::start_with(&[], &["--advertise-mesh-addr", "mesh.test:15012"]).await;
    let describe = |name: &str| format!("grpcurl -cacert credentials/ca.crt -servername {name} $SERVER describe");
    assert!(shell(&mesh, &describe("other.test")).await.is_err());
    let services = shell(&mesh, &describe("mesh.test")).await.unwrap();
    assert!(services.contains("service Mesh "), "{services}");
    assert!(!services.contains("service Workloads ") && !services.contains("service KV "), "{services}");
    let services = shell(&mesh, &format!("grpcurl -plaintext {} describe", mesh.client_address())).await.unwrap();
    assert!(services.contains("service KV ") && !services.contains("service Mesh "), "{services}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_programs_apply_watch_and_get_a_csr_signed() {
    let mesh = Mesh::start(&[]).await;
    let python = tools().with_file_name("venv/api/bin/python").display().to_string();
    let generate = "-I $REPO/proto/proto --python_out . --grpc_python_out . meshstore/mesh.proto meshstore/ca.proto";
    shell(&mesh, &format!("{python} -m grpc_tools.protoc {generate}")).await.unwrap();
    let rust = Path::new(meshstore()).with_file_name("examples/api-example").display().to_string();
    let go = tools().join("api-example").display().to_string();
    for program in [rust, go, format!("PYTHONPATH=. {python} $REPO/examples/api/python/main.py")] {
        let csr = CertificateParams::default().serialize_request(&KeyPair::generate().unwrap()).unwrap();
        fs::write(mesh.path("web.csr"), csr.pem().unwrap()).unwrap();
        let output = shell(&mesh, &format!("{program} $SERVER")).await.unwrap();
        assert_eq!(output.trim(), "watching web\nsigned spiffe://cluster.local/ns/default/sa/web", "{program}");
        shell(&mesh, "openssl verify -CAfile credentials/ca.crt -untrusted web.crt web.crt; rm web.crt").await.unwrap();
        mesh.mesh(&["delete", "service", "web"]).await.unwrap();
    }
}
