//! Applications with their own TLS fetch their certificates from a proxy's Unix socket: a third-party SPIFFE client,
//! and an unmodified Envoy.

use std::{env, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use harness::{Mesh, Process, eventually, free_port, meshstore};
use proto::spiffe::{X509svidRequest, X509svidResponse, spiffe_workload_api_client::SpiffeWorkloadApiClient};
use serde_json::{Value, json};
use tls::{Credentials, ExpectedPeer, Svid, TrustBundle};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::Command,
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, pki_types::ServerName},
};
use tonic::{Request, Streaming, transport::Endpoint};
use types::SpiffeId;

use crate::envoy::{envoy_binary, get as get_http, obtain};

/// Proxies renew these certificates after seconds.
const SHORT_LIVED: [&str; 2] = ["--limit", "svid-ttl=1m"];

const WAIT_MAX: Duration = Duration::from_mins(1);

/// Starts a sidecar without an app, which serves the Workload API. Returns its socket.
async fn start_proxy(mesh: &mut Mesh, service_account: &str) -> String {
    let socket = mesh.path(&format!("{service_account}.sock"));
    let (token, roots, state) =
        (mesh.token_file(service_account), mesh.trust_bundle(), mesh.path(&format!("{service_account}-state")));
    let server = mesh.address().to_string();
    let admin = free_port().to_string();
    let flags = [
        ("--server", &*server),
        ("--trust-bundle", roots.to_str().unwrap()),
        ("--token-file", token.to_str().unwrap()),
        ("--service-account", service_account),
        ("--state-dir", &state),
        ("--admin", &admin),
        ("--workload-api", &socket),
    ];
    let arguments = ["proxy", "sidecar"].into_iter().chain(flags.into_iter().flat_map(|(flag, value)| [flag, value]));
    mesh.adopt(Process::start(service_account, meshstore(), arguments, &PathBuf::from(mesh.path(""))));
    eventually("the socket", || async { tokio::net::UnixStream::connect(&socket).await.ok() }).await;
    socket
}

/// Runs an application in Python with the SPIFFE client.
async fn python(program: &str, socket: &str, service_account: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/end_to_end/workload_api").join(program);
    let python = PathBuf::from(env::var("HOME").unwrap()).join(".cache/meshstore/venv/spiffe/bin/python");
    let mut command = Command::new(python);
    command.arg(path).env("SPIFFE_ENDPOINT_SOCKET", format!("unix://{socket}"));
    command.env("SPIFFE_ID", format!("spiffe://cluster.local/ns/default/sa/{service_account}"));
    let output = command.output().await.expect("the client is installed: scripts/setup.sh test");
    assert!(output.status.success(), "{program}:\n{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn a_spiffe_client_fetches_and_rotates_its_certificate() {
    let mut mesh = Mesh::start_with(&["web"], &SHORT_LIVED).await;
    let socket = start_proxy(&mut mesh, "web").await;
    python("with_spiffe.py", &socket, "web").await;
}

#[tokio::test]
async fn envoy_fetches_and_rotates_its_certificate_by_sds() {
    let mut mesh = Mesh::start_with(&["web"], &SHORT_LIVED).await;
    let socket = start_proxy(&mut mesh, "web").await;
    for api in ["GRPC", "DELTA_GRPC"] {
        // The client's certificate is as short-lived as Envoy's, so each round needs a new one.
        let token = std::fs::read_to_string(mesh.create_token("default/client", &[]).await).unwrap();
        let client = obtain(mesh.address(), &mesh.trust_bundle(), token.trim()).await;
        let svid = Svid::from_pem(client.chain.as_bytes(), client.key.as_bytes()).unwrap();
        let roots = TrustBundle::from_pem(client.roots.as_bytes()).unwrap();
        let web = SpiffeId::parse("spiffe://cluster.local/ns/default/sa/web").unwrap();
        let expect = || ExpectedPeer::OneOf(vec![web.clone()]);
        let mtls = tls::client_config(&Credentials::new(roots.clone(), Some(svid)).unwrap(), expect(), &[]);
        let anonymous = tls::client_config(&Credentials::new(roots, None).unwrap(), expect(), &[]);

        let listen = free_port();
        let file = mesh.path(&format!("{api}.json"));
        std::fs::write(&file, bootstrap(api, &socket, listen).to_string()).unwrap();
        let arguments = ["-c", &file, "--concurrency", "1", "--disable-hot-restart", "--log-level", "warning"];
        mesh.adopt(Process::start(api, envoy_binary(), arguments, &PathBuf::from(mesh.path(""))));

        let (first, response) = eventually("a response of Envoy", || get(listen, &mtls)).await;
        assert!(response.ends_with("spiffe://cluster.local/ns/default/sa/client"), "{response}");
        eventually("the next certificate", || async { (get(listen, &mtls).await?.0 != first).then_some(()) }).await;
        assert!(get(listen, &anonymous).await.is_none(), "a client without a certificate was accepted");
    }
}

const ENTRY: &str = "
apiVersion: meshstore.io/v1
kind: RegistrationEntry
metadata: {name: db}
spec: {serviceAccount: db, selectors: ['unix:uid:UID'], proxies: [default/web]}
";

#[tokio::test]
async fn a_registration_entry_gives_workloads_an_identity_of_their_own() {
    let mut mesh = Mesh::start_with(&["web"], &SHORT_LIVED).await;
    let socket = start_proxy(&mut mesh, "web").await;
    let channel = Endpoint::from_shared(format!("unix://{socket}")).unwrap().connect().await.unwrap();
    let client = SpiffeWorkloadApiClient::new(channel);
    let fetch = |mut request: Request<X509svidRequest>| {
        request.metadata_mut().insert("workload.spiffe.io", "true".parse().unwrap());
        request
    };
    let mut svids = eventually("a certificate", || {
        let mut client = client.clone();
        async move {
            let mut svids = client.fetch_x509svid(fetch(Request::new(X509svidRequest {}))).await.ok()?.into_inner();
            svids.message().await.ok()??;
            Some(svids)
        }
    })
    .await;

    let entry = ENTRY.replace("UID", &rustix::process::geteuid().as_raw().to_string());
    mesh.apply_text("db.yaml", &entry).await;
    wait_for_identity(&mut svids, "db").await;
    python("with_spiffe.py", &socket, "db").await;
    mesh.mesh(&["delete", "RegistrationEntry", "db"]).await.unwrap();
    wait_for_identity(&mut svids, "web").await;
}

/// Waits for a response with only the service account's X.509-SVID.
async fn wait_for_identity(svids: &mut Streaming<X509svidResponse>, service_account: &str) {
    let expected = format!("spiffe://cluster.local/ns/default/sa/{service_account}");
    loop {
        let response = timeout(WAIT_MAX, svids.message()).await.expect("in time").unwrap().expect("open");
        let ids: Vec<_> = response.svids.iter().map(|svid| svid.spiffe_id.clone()).collect();
        if ids == [expected.clone()] {
            return;
        }
    }
}

#[tokio::test]
async fn the_bundle_is_at_its_well_known_path() {
    let mesh = Mesh::start(&[]).await;
    let (status, text) = get_http(mesh.client_address(), "localhost", "/.well-known/spiffe/bundle").await.unwrap();
    assert_eq!(status, 200, "{text}");
    let bundle: Value = serde_json::from_str(&text).unwrap();
    let root = std::fs::read_to_string(mesh.trust_bundle()).unwrap();
    let root: String = root.lines().filter(|line| !line.starts_with("-----")).collect();
    assert_eq!(bundle["keys"][0]["x5c"][0], root);
    assert_eq!(bundle["keys"][1]["use"], "jwt-svid");
}

/// The server's certificate, and its response.
async fn get(to: SocketAddr, config: &Arc<ClientConfig>) -> Option<(Vec<u8>, String)> {
    let tcp = TcpStream::connect(to).await.ok()?;
    let mut tls = TlsConnector::from(config.clone()).connect(ServerName::from(to.ip()), tcp).await.ok()?;
    tls.write_all(b"GET / HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n").await.ok()?;
    let certificate = tls.get_ref().1.peer_certificates()?.first()?.to_vec();
    let mut response = String::new();
    tls.read_to_string(&mut response).await.ok()?;
    (!response.is_empty()).then_some((certificate, response))
}

/// An Envoy that responds with its client's identity. It gets its certificate and trust bundle by SDS from `socket`.
fn bootstrap(api: &str, socket: &str, listen: SocketAddr) -> Value {
    let secret = |name: &str| {
        let source = json!({
            "api_type": api,
            "transport_api_version": "V3",
            "grpc_services": [{ "envoy_grpc": { "cluster_name": "workload_api" } }],
        });
        json!({ "name": name, "sds_config": { "resource_api_version": "V3", "api_config_source": source } })
    };
    let tls = json!({
        "name": "envoy.transport_sockets.tls",
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext",
            "require_client_certificate": true,
            "common_tls_context": {
                "tls_certificate_sds_secret_configs": [secret("default")],
                "validation_context_sds_secret_config": secret("ROOTCA"),
            },
        },
    });
    let response = json!({ "status": 200, "body": { "inline_string": "%DOWNSTREAM_PEER_URI_SAN%" } });
    let http = json!({
        "name": "envoy.filters.network.http_connection_manager",
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
            "stat_prefix": "web",
            "http_filters": [{
                "name": "envoy.filters.http.router",
                "typed_config": { "@type": "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router" },
            }],
            "local_reply_config": { "body_format": { "text_format_source": {
                "inline_string": "%DOWNSTREAM_PEER_URI_SAN%",
            } } },
            "route_config": { "virtual_hosts": [{
                "name": "all",
                "domains": ["*"],
                "routes": [{ "match": { "prefix": "/" }, "direct_response": response }],
            }] },
        },
    });
    let address = json!({ "socket_address": { "address": listen.ip().to_string(), "port_value": listen.port() } });
    let endpoint = json!({ "endpoint": { "address": { "pipe": { "path": socket } } } });
    json!({
        "node": { "id": "web", "cluster": "web" },
        "static_resources": {
            "listeners": [{
                "name": "web",
                "address": address,
                "filter_chains": [{ "transport_socket": tls, "filters": [http] }],
            }],
            "clusters": [{
                "name": "workload_api",
                "connect_timeout": "1s",
                "load_assignment": { "cluster_name": "workload_api", "endpoints": [{ "lb_endpoints": [endpoint] }] },
                "typed_extension_protocol_options": {
                    "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
                        "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
                        "explicit_http_config": { "http2_protocol_options": {} },
                    },
                },
            }],
        },
    })
}
