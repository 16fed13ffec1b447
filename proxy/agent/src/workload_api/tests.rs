//! The services on a real socket, for a caller of the proxy's own user.

use std::path::{Path, PathBuf};

use futures_util::{StreamExt, stream};
use prost::Message;
use proto::{
    envoy::{
        extensions::transport_sockets::tls::v3::{Secret, secret::Type},
        service::{
            discovery::v3::{DeltaDiscoveryRequest, DiscoveryRequest},
            secret::v3::secret_discovery_service_client::SecretDiscoveryServiceClient,
        },
    },
    google::protobuf::Any,
    spiffe::{X509BundlesRequest, X509svidRequest, spiffe_workload_api_client::SpiffeWorkloadApiClient},
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, KeyUsagePurpose, SanType};
use tls::{Svid, TrustBundle};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

use super::*;

const ID: &str = "spiffe://cluster.local/ns/default/sa/web";

struct TestCa(CertifiedIssuer<'static, KeyPair>);

impl TestCa {
    fn new() -> Self {
        let mut root = CertificateParams::default();
        root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        root.subject_alt_names = vec![uri("spiffe://cluster.local")];
        root.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Self(CertifiedIssuer::self_signed(root, KeyPair::generate().expect("a key")).expect("signed"))
    }

    fn roots(&self) -> TrustBundle {
        TrustBundle::from_pem(self.0.pem().as_bytes()).expect("a root")
    }

    fn svid(&self) -> Svid {
        let mut leaf = CertificateParams::default();
        let key = KeyPair::generate().expect("a key");
        leaf.subject_alt_names = vec![uri(ID)];
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let leaf = leaf.signed_by(&key, &self.0).expect("signed").pem();
        Svid::from_pem(leaf.as_bytes(), key.serialize_pem().as_bytes()).expect("an SVID")
    }
}

fn uri(text: &str) -> SanType {
    SanType::URI(text.try_into().expect("an ASCII string"))
}

/// A proxy's socket.
struct Proxy {
    ca: TestCa,
    credentials: Credentials,
    path: PathBuf,
    _directory: tempfile::TempDir,
    _entries: watch::Sender<entries::KnownEntries>,
    _serving: AbortOnDropHandle<()>,
}

impl Proxy {
    fn start() -> Self {
        let ca = TestCa::new();
        let directory = tempfile::tempdir().expect("a directory");
        let credentials = Credentials::new(ca.roots(), Some(ca.svid())).expect("credentials");
        let path = directory.path().join("spiffe.sock");
        let socket = Socket::bind(&path, &crate::HotRestart::default()).expect("bound");
        let (entries, identities) = identities(&credentials, directory.path());
        let service = WorkloadApi { identities, jwt_svids: Arc::new(JwtSvids::new(Arc::default())) };
        let serving = tokio::spawn(serve(socket, service, 10, CancellationToken::new()));
        Self {
            ca,
            credentials,
            path,
            _directory: directory,
            _entries: entries,
            _serving: AbortOnDropHandle::new(serving),
        }
    }

    async fn connect(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("unix://{}", self.path.display())).expect("valid");
        endpoint.connect().await.expect("connected")
    }

    fn renew(&self) -> Svid {
        let svid = self.ca.svid();
        self.credentials.replace(self.ca.roots(), Some(&svid)).expect("replaced");
        svid
    }
}

/// The identities of a proxy without registration entries, and without a control plane.
fn identities(credentials: &Credentials, directory: &Path) -> (watch::Sender<entries::KnownEntries>, Arc<Identities>) {
    let dir = StateDir::open(&directory.join("state"), &crate::HotRestart::default()).expect("a directory");
    let issued =
        SvidCache::new(Servers::load(&[], credentials, dir, None).expect("loaded"), tasks::Supervisor::default());
    let known = watch::Sender::new(Some(Arc::default()));
    let identities =
        Identities::new(credentials.clone(), None, known.subscribe(), Arc::new(issued), CancellationToken::new());
    (known, Arc::new(identities))
}

fn with_header<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("workload.spiffe.io", "true".parse().expect("ASCII"));
    request
}

#[tokio::test]
async fn a_workload_gets_its_certificate_and_each_new_one() {
    let proxy = Proxy::start();
    let mut client = SpiffeWorkloadApiClient::new(proxy.connect().await);
    let mut svids = client.fetch_x509svid(with_header(X509svidRequest {})).await.expect("a stream").into_inner();
    let mut current_svid = proxy.credentials.svid().expect("there");
    for _ in 0..2 {
        let response = svids.message().await.expect("no error").expect("a response");
        let [svid] = &response.svids[..] else { panic!("{} SVIDs", response.svids.len()) };
        assert_eq!((&*svid.spiffe_id, &svid.x509_svid[..]), (ID, &*current_svid.chain()[0]));
        assert_eq!(svid.bundle[..], *proxy.ca.roots().roots()[0]);
        let key = KeyPair::try_from(&svid.x509_svid_key[..]).expect("PKCS#8");
        assert_eq!(key.serialize_der(), current_svid.private_key());
        current_svid = proxy.renew();
    }
    let mut bundles =
        client.fetch_x509_bundles(with_header(X509BundlesRequest {})).await.expect("a stream").into_inner();
    let response = bundles.message().await.expect("no error").expect("a response");
    assert_eq!(response.bundles["spiffe://cluster.local"][..], *proxy.ca.roots().roots()[0]);
}

#[tokio::test]
async fn a_request_without_the_security_header_is_rejected() {
    let proxy = Proxy::start();
    let mut client = SpiffeWorkloadApiClient::new(proxy.connect().await);
    let rejected = client.fetch_x509svid(X509svidRequest {}).await.expect_err("rejected");
    assert_eq!(rejected.code(), Code::InvalidArgument);
}

/// Name and content of a packed secret: a certificate chain, or nothing for roots.
fn read(packed: &Any) -> (String, Option<String>) {
    let secret = Secret::decode(&packed.value[..]).expect("a secret");
    let Some(Type::TlsCertificate(certificate)) = secret.r#type else { return (secret.name, None) };
    let chain = certificate.certificate_chain.and_then(|source| source.specifier).expect("a chain");
    let proto::envoy::config::core::v3::data_source::Specifier::InlineBytes(chain) = chain else { panic!("{chain:?}") };
    (secret.name, Some(String::from_utf8(chain).expect("PEM")))
}

fn pem(svid: &Svid) -> String {
    tls::certificate_pem(&svid.chain()[0])
}

#[tokio::test]
async fn sds_sends_secrets_by_name_and_again_at_each_change() {
    let proxy = Proxy::start();
    let mut client = SecretDiscoveryServiceClient::new(proxy.connect().await);
    let (requests, receiver) = mpsc::channel(4);
    let request_for = |names: &[&str], nonce: &str| DiscoveryRequest {
        resource_names: names.iter().map(ToString::to_string).collect(),
        response_nonce: nonce.to_owned(),
        ..Default::default()
    };
    requests.send(request_for(&["default", "ROOTCA"], "")).await.expect("open");
    let mut responses = client.stream_secrets(ReceiverStream::new(receiver)).await.expect("a stream").into_inner();
    let mut current_svid = proxy.credentials.svid().expect("there");
    for _ in 0..2 {
        let response = responses.message().await.expect("no error").expect("a response");
        let secrets: Vec<_> = response.resources.iter().map(read).collect();
        assert_eq!(secrets, [("ROOTCA".to_owned(), None), ("default".to_owned(), Some(pem(&current_svid)))]);
        // The ACK gets no response: the next response is that of the renewal.
        requests.send(request_for(&["default", "ROOTCA"], &response.nonce)).await.expect("open");
        current_svid = proxy.renew();
    }
}

#[tokio::test]
async fn delta_sds_sends_what_is_subscribed() {
    let proxy = Proxy::start();
    let mut client = SecretDiscoveryServiceClient::new(proxy.connect().await);
    let subscribe =
        |name: &str| DeltaDiscoveryRequest { resource_names_subscribe: vec![name.to_owned()], ..Default::default() };
    for name in ["default", ID] {
        let requests = stream::iter([subscribe(name)]).chain(stream::pending());
        let mut responses = client.delta_secrets(requests).await.expect("a stream").into_inner();
        let response = responses.message().await.expect("no error").expect("a response");
        let packed = response.resources[0].resource.as_ref().expect("a secret");
        assert_eq!(read(packed), (name.to_owned(), Some(pem(&proxy.credentials.svid().expect("there")))));
    }
    let requests = stream::iter([subscribe("spiffe://cluster.local/ns/default/sa/other")]).chain(stream::pending());
    let mut responses = client.delta_secrets(requests).await.expect("a stream").into_inner();
    let rejected = responses.message().await.expect_err("another's identity");
    assert!(rejected.code() == Code::PermissionDenied && rejected.message().contains(ID), "{rejected}");
}

/// The code of the denial, or the number of identities.
async fn outcome(identities: &Arc<Identities>, uid: u32) -> Result<usize, Code> {
    let caller = Caller { uid, selectors: [format!("unix:uid:{uid}")].into() };
    let current = identities.subscribe(caller).next().await;
    current.map(|current| current.svids.len()).map_err(|status| status.code())
}

#[tokio::test]
async fn an_identity_is_for_its_user() {
    let ca = TestCa::new();
    let directory = tempfile::tempdir().expect("a directory");
    let credentials = Credentials::new(ca.roots(), Some(ca.svid())).expect("credentials");
    let (known, identities) = identities(&credentials, directory.path());
    let own = rustix::process::geteuid().as_raw();
    for (uid, expected) in [(own, Ok(1)), (0, Ok(1)), (own + 1, Err(Code::PermissionDenied))] {
        assert_eq!(outcome(&identities, uid).await, expected, "{uid}");
    }
    // An entry for the proxy's own user replaces the proxy's identity. Here no CA issues its certificate.
    let identity = ID.parse().expect("valid");
    let entry = entries::RegistrationEntry {
        name: "default/db".to_owned(),
        identity,
        selectors: vec![format!("unix:uid:{own}")],
    };
    known.send_replace(Some(Arc::new([entry])));
    assert_eq!(outcome(&identities, own).await, Err(Code::Unavailable));
    known.send_replace(None);
    assert_eq!(outcome(&identities, own).await, Err(Code::Unavailable), "the registration entries are not known yet");
}
