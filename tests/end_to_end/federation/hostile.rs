//! A peer that sends whatever it likes.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use proto::federation::{
    ConfirmTrustBundleRequest, ConfirmTrustBundleResponse, ExportedInstance, ExportedPort, ExportedService,
    ExportedSubset, Gateway, PeerTrustBundle, Topology, Update, WatchUpdatesRequest,
    peering_server::{Peering, PeeringServer},
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, DnValue, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType, date_time_ymd,
};
use serde_json::json;
use tls::{ClientAuth, Credentials, ExpectedPeer, Svid, TrustBundle};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, rustls::ClientConfig};
use tonic::{Request, Response, Status, transport::Server};
use types::TrustDomain;

use super::cluster::Cluster;
use crate::envoy::envoy_binary;

const TRUST_DOMAIN: &str = "hostile.example";
/// The port of the hostile peer's server, which listens on the host of the cluster that it attacks.
const PORT: u16 = 15999;

/// The CA of a peer that signs any identity.
pub(super) struct HostileCa(CertifiedIssuer<'static, KeyPair>);

/// A server of that peer. It gives no proofs.
pub(super) struct HostilePeer {
    pub(super) ca: HostileCa,
    updates: watch::Sender<Update>,
}

impl HostileCa {
    pub(super) fn new() -> Self {
        let mut params = with_uri_sans(&[&format!("spiffe://{TRUST_DOMAIN}")]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::OrganizationName, DnValue::BmpString("hostile".try_into().unwrap()));
        params.distinguished_name.push(DnType::CountryName, DnValue::PrintableString("US".try_into().unwrap()));
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Its `ClusterPeer`.
    pub(super) fn manifest(&self) -> String {
        let spec =
            json!({ "trustDomain": TRUST_DOMAIN, "roots": self.0.pem(), "servers": [format!("127.0.0.1:{PORT}")] });
        let metadata = json!({ "name": "hostile", "namespace": "meshstore-system" });
        json!({ "apiVersion": "meshstore.io/v1", "kind": "ClusterPeer", "metadata": metadata, "spec": spec })
            .to_string()
    }

    /// A certificate with these identities, and its key, PEM.
    pub(super) fn issue(&self, ids: &[&str]) -> [String; 2] {
        let mut params = with_uri_sans(ids);
        let key = KeyPair::generate().unwrap();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.distinguished_name.push(DnType::CommonName, "workload");
        [params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem()]
    }

    /// The TLS settings of a client with this identity, towards servers with these roots.
    pub(super) fn client(&self, id: &str, roots: &Path) -> Arc<ClientConfig> {
        let credentials = self.credentials(id);
        credentials.replace_federated(&[TrustBundle::from_file(roots).unwrap()]);
        tls::client_config(&credentials, ExpectedPeer::AnyTrustDomain, tls::H2)
    }

    fn credentials(&self, id: &str) -> Credentials {
        let [chain, key] = self.issue(&[id]);
        let svid = Svid::from_pem(chain.as_bytes(), key.as_bytes()).unwrap();
        let trust_bundle = TrustBundle::new(svid.id().trust_domain().clone(), vec![self.0.der().clone()]).unwrap();
        Credentials::new(trust_bundle, Some(svid)).unwrap()
    }

    /// A CRL with one entry, DER.
    fn crl(&self) -> Vec<u8> {
        let time = date_time_ymd(2026, 1, 1);
        let serial_number = vec![0x40; 16].into();
        let list = CertificateRevocationListParams {
            this_update: time,
            next_update: date_time_ymd(2060, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number,
                revocation_time: time,
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).unwrap().der().to_vec()
    }
}

impl HostilePeer {
    /// Becomes a trusted peer of `cluster`.
    pub(super) async fn of(cluster: &Cluster) -> Self {
        let ca = HostileCa::new();
        let updates = watch::Sender::new(with_bundle(ca.0.pem(), String::new()));
        let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = plain.local_addr().unwrap();
        let service = PeeringServer::new(UpdateSender(updates.subscribe()));
        tokio::spawn(
            Server::builder().serve_with_incoming(service, tonic::transport::server::TcpIncoming::from(plain)),
        );
        let credentials = ca.credentials(&format!("spiffe://{TRUST_DOMAIN}/ns/meshstore-system/sa/server"));
        let tls = TlsAcceptor::from(tls::server_config(
            &credentials,
            ClientAuth::None,
            ExpectedPeer::AnyTrustDomain,
            tls::H2,
        ));
        let listener = cluster.listen(PORT);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let handshake = tls.accept(socket);
                tokio::spawn(async move {
                    copy_bidirectional(&mut handshake.await?, &mut TcpStream::connect(address).await?).await
                });
            }
        });
        cluster.apply(&ca.manifest()).await;
        cluster.expect_peer_status("hostile", "its bundle", |peer| peer["reason"] == "Connected").await;
        Self { ca, updates }
    }
}

struct UpdateSender(watch::Receiver<Update>);

#[tonic::async_trait]
impl Peering for UpdateSender {
    type WatchUpdatesStream = BoxStream<'static, Result<Update, Status>>;

    async fn watch_updates(
        &self,
        _: Request<WatchUpdatesRequest>,
    ) -> Result<Response<Self::WatchUpdatesStream>, Status> {
        let mut updates = self.0.clone();
        updates.mark_changed();
        let next = |mut updates: watch::Receiver<Update>| async move {
            let is_heartbeat =
                timeout(Duration::from_secs(1), updates.changed()).await.ok().transpose().ok()?.is_none();
            let update = if is_heartbeat { Update::default() } else { updates.borrow_and_update().clone() };
            Some((Ok(update), updates))
        };
        Ok(Response::new(stream::unfold(updates, next).boxed()))
    }

    async fn confirm_trust_bundle(
        &self,
        _: Request<ConfirmTrustBundleRequest>,
    ) -> Result<Response<ConfirmTrustBundleResponse>, Status> {
        Err(Status::unavailable(""))
    }
}

fn with_uri_sans(uris: &[&str]) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.subject_alt_names = uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())).collect();
    params
}

fn with_bundle(roots: String, crls: String) -> Update {
    let bundle = PeerTrustBundle { digest: crls.len().to_string(), roots, crls, ..PeerTrustBundle::default() };
    Update { trust_bundle: Some(bundle), ..Update::default() }
}

/// Services in which each text and each number is at one of its extremes.
fn extreme_services() -> Vec<ExportedService> {
    let label = "a".repeat(63);
    let longest = format!("{label}.{label}.{label}.{}.peer", &label[..56]);
    let texts =
        ["", "a", &label, &longest, "a.peer.", "A.PEER", "*.peer", "10.0.0.1", "\0", "a/b/c/d", "%{", "|", "\u{202e}"];
    let protocols = ["", "http", "http2", "grpc", "grpc-web", "tcp", "udp", "tls", "https", "mongo"];
    let mut services = Vec::new();
    for (field, (index, text)) in (0..9).flat_map(|field| texts.iter().enumerate().map(move |text| (field, text))) {
        let text_of = |of: usize, usual: &str| if of == field { (*text).to_owned() } else { usual.to_owned() };
        let (number, count) = ([1, 80, 15001, 15443, 65535][index % 5], [1, u32::MAX, 0][index % 3]);
        let subset = |name| ExportedSubset { name, server_name: text_of(0, "a.peer"), endpoints: count };
        let instance = ExportedInstance {
            id: text_of(1, &label),
            labels: [("app".to_owned(), text_of(2, "a"))].into(),
            locality: text_of(3, ""),
            weight: count,
            ports: vec![number, number, 0, u32::MAX],
            hostname: text_of(4, ""),
        };
        services.push(ExportedService {
            namespace: text_of(5, "default"),
            name: format!("s{}", services.len()),
            service_accounts: vec![text_of(6, "a"); 2],
            ports: vec![ExportedPort {
                number,
                name: text_of(7, ""),
                protocol: protocols[services.len() % protocols.len()].to_owned(),
                subsets: vec![subset(String::new()), subset(text_of(8, "v1"))],
            }],
            instances: vec![instance],
            headless: index % 2 == 0,
            client_ip_affinity: field % 2 == 0,
            ..ExportedService::default()
        });
    }
    services
}

const PERMISSIVE: &str = "{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: open}, spec: {mtls: {mode: PERMISSIVE}}}";
const DENY_ALL: &str =
    "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: none}, spec: {}}";

#[tokio::test(flavor = "multi_thread")]
async fn nothing_that_a_peer_sends_stops_the_configuration_of_an_envoy() {
    extreme_updates(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_that_a_peer_sends_stops_the_configuration_of_our_proxy() {
    extreme_updates(false).await;
}

async fn extreme_updates(uses_envoy: bool) {
    let Some([mut east]) = Cluster::several([1]).await else { return };
    east.uses_envoy = uses_envoy;
    let hostile = HostilePeer::of(&east).await;
    east.export_reviews("").await;
    east.start_shop().await;
    let gateway = |(address, locality): (&str, &str)| Gateway {
        address: address.into(),
        locality: locality.into(),
        unreachable: false,
    };
    let gateways = [
        ("10.0.0.9:1", "a/b/c/d"),
        ("[::ffff:10.0.0.9]:1", "\0"),
        ("[2001:db8::1%2]:1", "//"),
        ("[2001:db8::1]:1", ""),
    ];
    let topology = Some(Topology { servers: Vec::new(), gateways: gateways.map(gateway).into() });
    let services = extreme_services();
    hostile.updates.send_replace(Update { services: services.clone(), topology, ..Update::default() });
    let has_all =
        |peer: &serde_json::Value| peer["imports"].as_array().unwrap().len() > 30 && peer["gateways"][0].is_string();
    east.expect_peer_status("hostile", "its valid services", has_all).await;
    // Our proxy gets a service only when it is called.
    let url = |one: &ExportedService| format!("http://{}.default.hostile.mesh:{}/", one.name, one.ports[0].number);
    let urls: Vec<_> = services.iter().map(url).collect();
    let _all_fail = east.run(&format!("curl -s -Z -m 2 -x 127.0.0.1:15001 {}", urls.join(" "))).await;
    east.write("deny.yaml", DENY_ALL);
    east.admin("mesh apply --wait -f deny.yaml").await;
    east.expect_response("reviews", "403").await;
    assert_eq!(east.run("cat member-0.log shop.log | grep -i 'reject' || true").await.unwrap(), "");

    // A block of PEM that is no CRL.
    hostile.updates.send_replace(with_bundle(hostile.ca.0.pem(), hostile.ca.0.pem()));
    east.expect_peer_status("hostile", "the suspension", |peer| peer["reason"] == "Suspended").await;
    east.admin("mesh delete --wait authorizationpolicy none").await;
    east.expect_response("reviews", "east").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_neither_directs_our_connections_nor_hides_its_ca_log() {
    let Some([east]) = Cluster::several([1]).await else { return };
    let hostile = HostilePeer::of(&east).await;
    let victim = east.listen(7000);
    let probes = Arc::new(AtomicUsize::new(0));
    let count = async {
        while victim.accept().await.is_ok() {
            probes.fetch_add(1, Relaxed);
        }
    };
    let changes = AtomicUsize::new(0);
    let flood = async {
        while probes.load(Relaxed) < 4 {
            let locality = changes.fetch_add(1, Relaxed).to_string();
            let gateways = vec![Gateway { address: "127.0.0.1:7000".into(), locality, unreachable: false }];
            hostile.updates.send_replace(Update {
                topology: Some(Topology { servers: Vec::new(), gateways }),
                ..Update::default()
            });
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! { () = count => {}, () = flood => {} }
    assert!(changes.into_inner() > 40, "a change does not cause a probe");
    east.expect_peer_status("hostile", "the missing proof", |peer| {
        peer["problems"].to_string().contains("cannot be verified")
    })
    .await;
}

/// The application prints what it reads, as a server of a text protocol would execute it.
#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_passes_no_hello_for_a_peers_name_to_its_application() {
    let Some([mut east]) = Cluster::several([1]).await else { return };
    let app = east.listen(6379);
    east.apply(PERMISSIVE).await;
    let (seen, mut names) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((socket, _)) = app.accept().await {
            let hello =
                tokio_rustls::LazyConfigAcceptor::new(tokio_rustls::rustls::server::Acceptor::default(), socket).await;
            if let Ok(hello) = hello {
                seen.send(hello.client_hello().server_name().unwrap().to_owned()).unwrap();
            }
        }
    });
    for (port, uses_envoy) in [(16379, false), (17379, true)] {
        east.uses_envoy = uses_envoy;
        let flags = format!("sidecar --service-account db --inbound tcp=0.0.0.0:{port}:6379:tcp");
        east.start_proxy(&format!("db-{port}"), "default/db", port + 1, &flags).await;
        for name in ["6379.db.default.west.peer", "db.example"] {
            // An Envoy passes TLS through only for a client that offers this protocol.
            let hello = format!(
                "timeout 10 openssl s_client -connect 127.0.0.1:{port} -servername {name} -alpn meshstore-application-tls"
            );
            let _closed = east.run(&format!("{hello} < /dev/null")).await;
        }
        let first = timeout(Duration::from_mins(1), names.recv()).await;
        assert_eq!(first, Ok(Some("db.example".to_owned())), "{port}");
    }
}

/// An Envoy takes a hello that it cannot parse for plaintext, which a permissive port passes to the application.
#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_forwards_no_hello_that_an_envoy_takes_for_plaintext() {
    let Some([mut east]) = Cluster::several([1]).await else { return };
    let _trusted = HostilePeer::of(&east).await;
    east.apply(PERMISSIVE).await;
    east.start_gateway(15443).await;
    east.uses_envoy = true;
    east.start("app", "python3 odd_hellos.py serve 9080");
    let flags = "sidecar --service-account reviews --labels app=reviews --inbound http=0.0.0.0:19080:9080:tcp";
    east.start_proxy("reviews", "default/reviews", 19080, flags).await;
    east.admin("federation export reviews").await;
    let send = |port, which| format!("python3 odd_hellos.py {which} {port} 80.reviews.default.hostile.peer");
    east.expect(&send(15443, "regular"), "tls").await;
    assert!(east.run(&send(19080, "odd")).await.unwrap().contains("application"), "the control");
    let outcomes = east.run(&send(15443, "odd")).await.unwrap();
    assert!(!outcomes.contains("application"), "{outcomes}");
}

/// Changes, inserts or deletes a few bytes. Most mutants keep their lengths, so that they are still DER.
fn mutate(der: &[u8], random: &mut SmallRng) -> Vec<u8> {
    const SPECIAL: [u8; 16] = [0, 1, 2, 3, 4, 5, 6, 0x0c, 0x13, 0x17, 0x1e, 0x30, 0x31, 0x80, 0xfe, 0xff];
    let mut mutant = der.to_vec();
    let at = random.random_range(0..der.len() - 3);
    let byte = if random.random() { SPECIAL[random.random_range(0..SPECIAL.len())] } else { random.random() };
    match random.random_range(0..10) {
        0 => mutant.insert(at, byte),
        1 => drop(mutant.remove(at)),
        2 => mutant[at..at + 3].copy_from_slice("\u{fffe}".as_bytes()),
        3 => mutant[at..at + 2].fill(byte),
        4 => mutant[at] ^= 1 << random.random_range(0..8),
        _ => mutant[at] = byte,
    }
    mutant
}

#[tokio::test]
async fn envoy_loads_every_mutated_bundle_that_passes_the_boundary() {
    let ca = HostileCa::new();
    let (root, crl) = (ca.0.der().to_vec(), ca.crl());
    let random = &mut SmallRng::seed_from_u64(0);
    let trust_domain = TrustDomain::parse(TRUST_DOMAIN).unwrap();
    let [chain, key] = ca.issue(&["spiffe://hostile.example/ns/a/sa/a"]).map(|text| json!({ "inline_string": text }));
    let mutants = harness::quick_or_long(20_000, 400_000);
    let accepted = (0..mutants).filter_map(|index| {
        let [root, crl] = if index % 2 == 0 { [mutate(&root, random), crl.clone()] } else { [root.clone(), mutate(&crl, random)] };
        let bundle = with_bundle(tls::certificate_pem(&root), tls::revocation_list_pem(&crl)).trust_bundle?;
        let bundle = federation::parse_bundle(bundle, &trust_domain, &federation::Limits::default()).ok()?;
        let validation = json!({ "trusted_ca": { "inline_string": bundle.roots.concat() }, "crl": { "inline_string": bundle.crls } });
        let context = json!({
            "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext",
            "common_tls_context": { "tls_certificates": [{ "certificate_chain": chain, "private_key": key }], "validation_context": validation },
        });
        Some(json!({
            "filter_chain_match": { "server_names": [format!("{index}.peer")] },
            "transport_socket": { "name": "tls", "typed_config": context },
        }))
    });
    let accepted: Vec<_> = accepted.collect();
    assert!((mutants / 10..mutants * 9 / 10).contains(&accepted.len()), "{}", accepted.len());
    let file = tempfile::Builder::new().suffix(".json").tempfile().unwrap();
    for chains in accepted.chunks(1000) {
        let listener = json!({ "address": { "socket_address": { "address": "127.0.0.1", "port_value": 1 } }, "filter_chains": chains });
        std::fs::write(&file, json!({ "static_resources": { "listeners": [listener] } }).to_string()).unwrap();
        let mut envoy = tokio::process::Command::new(envoy_binary());
        envoy.args(["--mode", "validate", "--log-level", "error", "-c"]).arg(file.path());
        harness::outcome(&mut envoy).await.unwrap();
    }
}
