use std::net::SocketAddr;

use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode};
use net::{Connector, Incoming, Limits, Security};
use prost_types::{ListValue, Struct, Value, value::Kind};
use proto::{
    ca::{
        CreateJwtSvidRequest, GetBundleRequest, certificate_authority_client::CertificateAuthorityClient,
        jwt_svids_client::JwtSvidsClient,
    },
    istio_ca::istio_certificate_service_client::IstioCertificateServiceClient,
};
use rcgen::{CertificateParams, KeyPair};
use tls::{ClientAuth, Credentials, ExpectedPeer, Svid, TrustBundle};
use tokio::task::JoinHandle;
use tonic::{
    Code,
    transport::{Channel, Endpoint, Server},
};

use super::*;
use crate::testing::{TestCa, csr, csr_of, id, latest, trust_domain};

/// The gRPC services behind real mutual TLS, as a server runs them.
struct TestServer {
    setup: TestCa,
    addr: SocketAddr,
    bundle: TrustBundle,
    task: JoinHandle<Result<(), tonic::transport::Error>>,
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl TestServer {
    async fn start() -> Self {
        Self::of(TestCa::new()).await
    }

    async fn of(setup: TestCa) -> Self {
        let day = Duration::from_hours(24);
        let own = setup.issuer.issue_internal(SpiffeId::server(trust_domain()), vec![], vec![], day).await.unwrap();
        let (bundle, svid) = own.for_tls().unwrap();
        let credentials = Credentials::new(bundle.clone(), Some(svid)).unwrap();
        let security = Security::Mesh(tls::server_config(
            &credentials,
            ClientAuth::Optional,
            ExpectedPeer::OwnTrustDomain,
            tls::H2,
        ));
        let incoming = Incoming::bind("127.0.0.1:0".parse().unwrap(), security, Limits::default()).await.unwrap();
        let addr = incoming.local_addr().unwrap();
        let services = Server::builder()
            .add_service(certificate_service(
                setup.issuer.clone(),
                policy(),
                Some(Arc::new(FakePodAttestor)),
                Arc::new(FakeJwtAttestor),
            ))
            .add_service(jwt_svid_service(setup.issuer.clone(), policy()))
            .add_service(ca_admin_service(setup.issuer.clone(), Arc::new(|_| Box::pin(async { Ok(Vec::new()) }))));
        let task = tokio::spawn(services.serve_with_incoming(incoming));
        Self { setup, addr, bundle, task }
    }

    /// A channel of a client that presents `svid`.
    fn channel(&self, svid: Option<Svid>) -> Channel {
        let credentials = Credentials::new(self.bundle.clone(), svid).unwrap();
        let server = ExpectedPeer::OneOf(vec![SpiffeId::server(trust_domain())]);
        let connector = Connector::tls(tls::client_config(&credentials, server, tls::H2));
        let endpoint = Endpoint::from_shared(format!("https://{}", self.addr)).unwrap();
        endpoint.connect_with_connector_lazy(connector)
    }

    async fn admin(&self) -> CertificateAuthorityClient<Channel> {
        let admin = SpiffeId::admin(trust_domain());
        let own = self.setup.issuer.issue_internal(admin, vec![], vec![], Duration::from_hours(1)).await.unwrap();
        CertificateAuthorityClient::new(self.channel(Some(own.for_tls().unwrap().1)))
    }

    async fn token(&self) -> String {
        self.admin().await.create_join_token(for_reviews()).await.unwrap().into_inner().token
    }

    async fn create_certificate(
        &self,
        request: Request<IstioCertificateRequest>,
        svid: Option<Svid>,
    ) -> Result<Vec<String>, Status> {
        let mut client = IstioCertificateServiceClient::new(self.channel(svid));
        client.create_certificate(request).await.map(|response| response.into_inner().cert_chain)
    }
}

/// Proxies of reviews may obtain the identity of a database for workloads of one user.
fn policy() -> RegistrationPolicy {
    RegistrationPolicy::new(|proxy, requested, selectors| {
        let allowed = (proxy, requested) == (&id("default", "reviews"), &id("default", "db"));
        (allowed && selectors.contains(&"unix:uid:70".to_owned())).then(|| "default/db".to_owned())
    })
}

/// Takes a token for `NAMESPACE.SERVICE_ACCOUNT.POD`.
struct FakePodAttestor;

#[tonic::async_trait]
impl PodAttestor for FakePodAttestor {
    async fn attest(&self, token: &str, _: Option<&str>) -> Result<(Namespace, ServiceAccount, AttestedPod), Status> {
        let [namespace, service_account, name] = token.split('.').collect::<Vec<_>>()[..] else {
            return Err(Status::unauthenticated("no pod"));
        };
        let pod = AttestedPod { name: name.to_owned(), uid: "7".to_owned(), node: "node1".to_owned() };
        Ok((Namespace::parse(namespace).unwrap(), ServiceAccount::parse(service_account).unwrap(), pod))
    }
}

/// Accepts each token of the issuer `known`, for any identity.
struct FakeJwtAttestor;

impl JwtAttestor for FakeJwtAttestor {
    fn check_issuer(&self, _: &SpiffeId, token: &str) -> Result<(), Status> {
        if token == jwt("known") { Ok(()) } else { Err(Status::unauthenticated("unknown issuer")) }
    }

    fn attest(&self, _: &SpiffeId, _: &str) -> Result<AttestedJwt, Status> {
        Ok(AttestedJwt { entry: "vms".into(), issuer: "known".into(), subject: "vm".into(), claims: "{}".into() })
    }
}

/// A token of this issuer, without a valid signature.
fn jwt(issuer: &str) -> String {
    use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
    let parts = [r#"{"alg":"ES256"}"#.to_owned(), format!(r#"{{"iss":"{issuer}","aud":"mesh"}}"#), "a".to_owned()];
    parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".")
}

fn for_reviews() -> CreateJoinTokenRequest {
    let namespace = "default".into();
    let service_account = "reviews".into();
    CreateJoinTokenRequest { namespace, service_account, ..CreateJoinTokenRequest::default() }
}

fn certificate_request(csr: String, token: Option<&str>) -> Request<IstioCertificateRequest> {
    let mut request = Request::new(IstioCertificateRequest { csr, validity_duration: 3600, metadata: None });
    if let Some(token) = token {
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    request
}

fn svid(chain: &[String], key: &KeyPair) -> Svid {
    let presented = chain[..chain.len() - 1].concat();
    Svid::from_pem(presented.as_bytes(), key.serialize_pem().as_bytes()).unwrap()
}

/// A request for this identity, with the token of `issuer`.
fn jwt_request(key: &KeyPair, identity: &SpiffeId, issuer: &str) -> Request<IstioCertificateRequest> {
    let mut params = CertificateParams::default();
    params.subject_alt_names.push(rcgen::SanType::URI(identity.to_string().as_str().try_into().unwrap()));
    certificate_request(csr_of(key, &params), Some(&jwt(issuer)))
}

#[tokio::test]
async fn an_oidc_token_is_recorded_gets_no_reserved_identity_and_is_needed_for_each_certificate() {
    let server = TestServer::start().await;
    let key = KeyPair::generate().unwrap();
    let chain = server.create_certificate(jwt_request(&key, &id("shop", "web"), "known"), None).await.unwrap();
    let recorded = server.setup.issuer.certificates_of_jwts().await.unwrap();
    assert!(matches!(&recorded[..], [(_, jwt)] if jwt.entry == "vms" && jwt.subject == "vm"), "{recorded:?}");
    let renewal = server.create_certificate(certificate_request(csr(), None), Some(svid(&chain, &key))).await;
    assert_eq!(renewal.unwrap_err().code(), Code::PermissionDenied);
    let foreign = SpiffeId::parse("spiffe://other/ns/shop/sa/web").unwrap();
    for reserved in [SpiffeId::admin(trust_domain()), id(types::HOSTS_NAMESPACE, "vm"), foreign] {
        assert!(server.create_certificate(jwt_request(&key, &reserved, "known"), None).await.is_err(), "{reserved}");
    }
}

#[tokio::test]
async fn the_tokens_of_unknown_issuers_reach_no_token_review_and_use_up_no_limit() {
    let server =
        TestServer::of(TestCa::with(crate::Limits { certificates_per_minute: 2, ..crate::Limits::default() })).await;
    let key = KeyPair::generate().unwrap();
    for _ in 0..4 {
        let refused = server.create_certificate(jwt_request(&key, &id("shop", "web"), "other"), None).await;
        assert_eq!(refused.unwrap_err().message(), "unknown issuer");
    }
    server.create_certificate(jwt_request(&key, &id("shop", "web"), "known"), None).await.unwrap();
}

#[tokio::test]
async fn a_pod_needs_its_token_for_each_certificate_and_is_named_in_the_ca_log() {
    let server = TestServer::start().await;
    let key = KeyPair::generate().unwrap();
    let request = |token| certificate_request(csr_of(&key, &CertificateParams::default()), token);
    let first = svid(&server.create_certificate(request(Some("shop.web.web-0")), None).await.unwrap(), &key);
    assert_eq!(*first.id(), id("shop", "web"));
    let record = server.setup.issuer.record(&first.serial().unwrap()).await.unwrap().unwrap();
    assert_eq!(record.labels[types::pod::NAME_LABEL], "web-0");
    let renewal = server.create_certificate(request(None), Some(first)).await;
    assert_eq!(renewal.unwrap_err().code(), Code::PermissionDenied);
    let as_server = server.create_certificate(request(Some("meshstore-system.server.a")), None).await;
    assert_eq!(as_server.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test]
async fn a_workload_joins_by_token_and_renews_by_certificate() {
    let server = TestServer::start().await;
    let token = server.token().await;
    let key = KeyPair::generate().unwrap();
    let csr_pem = csr_of(&key, &CertificateParams::default());
    let chain = server.create_certificate(certificate_request(csr_pem, Some(&token)), None).await.unwrap();
    assert_eq!(chain.len(), 3);
    assert_eq!(chain[2], server.bundle.to_pem());
    assert!(chain.iter().all(|pem| pem.matches("BEGIN").count() == 1));
    let first = svid(&chain, &key);
    assert_eq!(*first.id(), id("default", "reviews"));

    let new_key = KeyPair::generate().unwrap();
    let csr_pem = csr_of(&new_key, &CertificateParams::new(vec!["elsewhere.example".to_owned()]).unwrap());
    let chain = server.create_certificate(certificate_request(csr_pem, None), Some(first)).await.unwrap();
    let renewed = svid(&chain, &new_key);
    assert_eq!(*renewed.id(), id("default", "reviews"));
    server
        .create_certificate(certificate_request(csr(), None), Some(renewed))
        .await
        .expect("a renewed certificate can be renewed");
}

#[tokio::test]
async fn a_plan_lists_the_certificates_that_the_revocation_then_revokes() {
    let server = TestServer::start().await;
    let issuer = &server.setup.issuer;
    let first = issuer.renew(id("default", "a"), None, csr(), None).await.unwrap().record.serial;
    let renewal = issuer.renew(id("default", "a"), Some(first), csr(), None).await.unwrap().record.serial;
    issuer.renew(id("default", "a"), None, csr(), None).await.unwrap();
    let target = Some(proto::ca::revoke_request::Target::Serial(first.to_vec().into()));
    let request = RevokeRequest { target, reason: "copied".to_owned() };
    let mut admin = server.admin().await;

    let plan = admin.plan_revocation(request.clone()).await.unwrap().into_inner();
    let serials: Vec<_> = plan.certificates.into_iter().map(|certificate| certificate.serial).collect();
    assert_eq!(serials, [renewal, first].map(const_hex::encode));
    assert_eq!(admin.revoke(request.clone()).await.unwrap().into_inner().certificates, plan.total);
    assert_eq!(admin.plan_revocation(request).await.unwrap().into_inner().total, 0);
}

#[tokio::test]
async fn a_proof_verifies_only_for_its_serial_number_and_its_roots() {
    use crate::proof::{ProofError, verify_serial};
    let server = TestServer::start().await;
    let issued = server.setup.issuer.renew(id("default", "a"), None, csr(), None).await.unwrap();
    let serial = const_hex::encode(issued.record.serial);
    let request = ProveRequest { serial: serial.clone(), first_tree_size: 0 };
    let proof = server.admin().await.prove(request).await.unwrap().into_inner();
    let roots = server.bundle.roots();

    assert_eq!(verify_serial(&proof, &serial, roots), Ok(()));
    assert_eq!(verify_serial(&proof, &"7f".repeat(16), roots), Err(ProofError::OtherCertificate));
    assert_eq!(verify_serial(&proof, &serial, &roots[..0]), Err(ProofError::Signer));
    let moved = ProveResponse { leaf_index: proof.leaf_index - 1, ..proof };
    assert_eq!(verify_serial(&moved, &serial, roots), Err(ProofError::NotIncluded));
}

#[tokio::test]
async fn an_unauthenticated_caller_is_rejected() {
    let server = TestServer::start().await;
    let token = server.token().await;
    server.create_certificate(certificate_request(csr(), Some(&token)), None).await.unwrap();
    let huge = " ".repeat(CSR_BYTES_MAX + 1);
    let fresh = server.token().await;
    let cases = [
        (certificate_request(csr(), None), Code::Unauthenticated),
        (certificate_request(csr(), Some("")), Code::Unauthenticated),
        (certificate_request(csr(), Some("guess")), Code::Unauthenticated),
        (certificate_request(csr(), Some(JoinToken::random().unwrap().expose_secret())), Code::Unauthenticated),
        (certificate_request(csr(), Some(&token)), Code::Unauthenticated),
        (certificate_request(huge, Some(&fresh)), Code::InvalidArgument),
        (certificate_request(" ".repeat(MESSAGE_BYTES_MAX), Some(&fresh)), Code::OutOfRange),
        (certificate_request("no request".into(), Some(&fresh)), Code::InvalidArgument),
    ];
    for (number, (request, expected)) in cases.into_iter().enumerate() {
        let status = server.create_certificate(request, None).await.unwrap_err();
        assert_eq!(status.code(), expected, "{number}: {status}");
        assert!(!status.message().contains(&token), "{status}");
    }
    server
        .create_certificate(certificate_request(csr(), Some(&fresh)), None)
        .await
        .expect("no rejection consumes a token");
}

#[tokio::test]
async fn an_expired_certificate_is_not_renewed_on_an_established_connection() {
    let setup = TestCa::new();
    let service = CertificateService {
        issuer: setup.issuer.clone(),
        policy: policy(),
        pods: None,
        jwts: Arc::new(FakeJwtAttestor),
    };
    let renew = async |not_after| {
        let peer = PeerInfo {
            spiffe_id: Some(id("default", "a")),
            not_after: Some(not_after),
            ..PeerInfo::without_certificate(([127, 0, 0, 1], 1).into())
        };
        let mut request = certificate_request(csr(), None);
        request.extensions_mut().insert(peer);
        service.create_certificate(request).await.map(drop)
    };
    let now = SystemTime::now();
    assert_eq!(renew(now - Duration::from_secs(1)).await.unwrap_err().code(), Code::Unauthenticated);
    renew(now + Duration::from_hours(1)).await.expect("a valid one");
}

#[tokio::test]
async fn administration_is_for_the_administrator() {
    let server = TestServer::start().await;
    let workload = server.setup.issuer.renew(id("default", "a"), None, csr(), None).await.unwrap();
    let member = SpiffeId::server(trust_domain());
    let member = server.setup.issuer.issue_internal(member, vec![], vec![], Duration::from_hours(1)).await.unwrap();
    let member = member.for_tls().unwrap().1;
    for (svid, expected) in [(None, Code::Unauthenticated), (Some(member), Code::PermissionDenied)] {
        let mut client = CertificateAuthorityClient::new(server.channel(svid));
        assert_eq!(client.create_join_token(for_reviews()).await.unwrap_err().code(), expected);
        assert_eq!(client.list_issued(ListIssuedRequest::default()).await.unwrap_err().code(), expected);
    }
    let mut admin = server.admin().await;
    let three = ListIssuedRequest { limit: 3, ..ListIssuedRequest::default() };
    let ListIssuedResponse { certificates: listed, next_page_token } =
        admin.list_issued(three).await.unwrap().into_inner();
    assert_eq!((listed.len(), listed[2].leaf_index), (3, next_page_token));
    let row = listed.iter().find(|row| row.spiffe_id == workload.record.spiffe_id.to_string()).unwrap();
    assert_eq!(row.serial, const_hex::encode(workload.record.serial));
    assert!(listed.windows(2).all(|pair| pair[0].log_index > pair[1].log_index), "newest first");

    let rejected = [
        CreateJoinTokenRequest { namespace: "a/b".into(), ..for_reviews() },
        CreateJoinTokenRequest { service_account: String::new(), ..for_reviews() },
        CreateJoinTokenRequest { ttl_seconds: -1, ..for_reviews() },
        CreateJoinTokenRequest { ttl_seconds: i64::MAX, ..for_reviews() },
    ];
    for request in rejected {
        assert_eq!(admin.create_join_token(request).await.unwrap_err().code(), Code::InvalidArgument);
    }
    let system = CreateJoinTokenRequest { namespace: "meshstore-system".into(), ..for_reviews() };
    assert_eq!(admin.create_join_token(system).await.unwrap_err().code(), Code::PermissionDenied);
}

/// A request that names an identity, as our proxy's and Istio's do.
fn csr_with_id(key: &KeyPair, identity: &SpiffeId) -> String {
    let mut params = CertificateParams::default();
    params.subject_alt_names.push(rcgen::SanType::URI(identity.to_string().as_str().try_into().unwrap()));
    csr_of(key, &params)
}

#[tokio::test]
async fn a_token_for_another_service_account_is_not_consumed() {
    let server = TestServer::start().await;
    let token = server.token().await;
    let key = KeyPair::generate().unwrap();
    let wrong = csr_with_id(&key, &id("default", "ratings"));
    let status = server.create_certificate(certificate_request(wrong, Some(&token)), None).await.unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied);
    assert!(
        status.message().contains("this join token is for spiffe://cluster.local/ns/default/sa/reviews"),
        "{status}"
    );
    let right = csr_with_id(&key, &id("default", "reviews"));
    server.create_certificate(certificate_request(right, Some(&token)), None).await.expect("the token is not consumed");
}

#[tokio::test]
async fn an_administrator_creates_another_and_each_renews_for_a_year() {
    let server = TestServer::start().await;
    let key = KeyPair::generate().unwrap();
    let request = |name: &str| CreateCredentialRequest {
        role: "administrator".to_owned(),
        name: name.to_owned(),
        csr: csr_of(&key, &CertificateParams::default()),
        ttl_seconds: 0,
    };
    let created = server.admin().await.create_credential(request("alice")).await.unwrap().into_inner();
    let for_an_hour = CreateCredentialRequest { ttl_seconds: 3600, ..request("bob") };
    let short = server.admin().await.create_credential(for_an_hour).await.unwrap().into_inner();
    assert!(short.expires_at + 86_400 < created.expires_at);
    assert_eq!(created.spiffe_id, "spiffe://cluster.local/ns/meshstore-system/sa/admin-alice");
    let alice = svid(&created.cert_chain, &key);
    let year = Duration::from_hours(364 * 24);
    assert!(alice.validity().not_after > SystemTime::now() + year);

    let mut client = CertificateAuthorityClient::new(server.channel(Some(alice.clone())));
    client.create_join_token(for_reviews()).await.expect("the new user is an administrator too");
    assert_eq!(client.create_credential(request("a/b")).await.unwrap_err().code(), Code::InvalidArgument);
    let request = IstioCertificateRequest { csr: csr(), ..IstioCertificateRequest::default() };
    let renewed = server.create_certificate(Request::new(request), Some(alice)).await.expect("she renews");
    assert_eq!(renewed.len(), 3);
}

/// A request for a workload of this user, with the identity of the service account.
fn for_workload(service_account: &str, uid: u32) -> Request<IstioCertificateRequest> {
    let text = |text: String| Value { kind: Some(Kind::StringValue(text)) };
    let selectors = ListValue { values: vec![text(format!("unix:uid:{uid}")), text("unix:path:/bin/db".to_owned())] };
    let fields = [
        ("ImpersonatedIdentity".to_owned(), text(id("default", service_account).to_string())),
        ("Selectors".to_owned(), Value { kind: Some(Kind::ListValue(selectors)) }),
    ];
    let mut request = certificate_request(csr(), None);
    request.get_mut().metadata = Some(Struct { fields: fields.into() });
    request
}

#[tokio::test]
async fn a_proxy_gets_certificates_for_workloads_as_the_policy_says() {
    let server = TestServer::start().await;
    let mut proxies = Vec::new();
    for service_account in ["reviews", "ratings"] {
        let own = server
            .setup
            .issuer
            .issue_internal(id("default", service_account), vec![], vec![], Duration::from_hours(1))
            .await;
        proxies.push(own.unwrap().for_tls().unwrap().1);
    }
    let chain = server.create_certificate(for_workload("db", 70), Some(proxies[0].clone())).await.unwrap();
    assert_eq!(chain.len(), 3);
    assert_eq!(latest(&server.setup.ca_log, 1)[0].spiffe_id, id("default", "db"));
    for (request, proxy) in [
        (for_workload("db", 71), &proxies[0]),
        (for_workload("other", 70), &proxies[0]),
        (for_workload("db", 70), &proxies[1]),
    ] {
        let rejected = server.create_certificate(request, Some(proxy.clone())).await.unwrap_err();
        assert_eq!(rejected.code(), Code::PermissionDenied, "{rejected}");
    }
    let mut by_token = for_workload("db", 70);
    by_token.metadata_mut().insert("authorization", format!("Bearer {}", server.token().await).parse().unwrap());
    assert_eq!(server.create_certificate(by_token, None).await.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test]
async fn a_proxy_gets_jwt_svids_for_itself_and_for_workloads() {
    let server = TestServer::start().await;
    let own =
        server.setup.issuer.issue_internal(id("default", "reviews"), vec![], vec![], Duration::from_hours(1)).await;
    let mut client = JwtSvidsClient::new(server.channel(Some(own.unwrap().for_tls().unwrap().1)));
    let bundle = client.get_bundle(GetBundleRequest {}).await.unwrap().into_inner().bundle;
    let bundle: serde_json::Value = serde_json::from_str(&bundle).unwrap();
    assert_eq!((&bundle["keys"][0]["use"], &bundle["keys"][1]["use"]), (&"x509-svid".into(), &"jwt-svid".into()));
    let key = DecodingKey::from_jwk(&serde_json::from_value(bundle["keys"][1].clone()).unwrap()).unwrap();
    let jwt_request = |service_account: &str, audience: &[&str]| CreateJwtSvidRequest {
        spiffe_id: id("default", service_account).to_string(),
        audience: audience.iter().map(ToString::to_string).collect(),
        selectors: vec!["unix:uid:70".to_owned()],
    };
    for service_account in ["reviews", "db"] {
        let token = client.create_jwt_svid(jwt_request(service_account, &["shop"])).await.unwrap().into_inner().token;
        let mut validation = Validation::new(Algorithm::ES256);
        validation.set_audience(&["shop"]);
        let claims = decode::<serde_json::Value>(&token, &key, &validation).unwrap().claims;
        assert_eq!(claims["sub"], id("default", service_account).to_string());
    }
    for (request, expected) in [
        (jwt_request("other", &["shop"]), Code::PermissionDenied),
        (jwt_request("reviews", &[]), Code::InvalidArgument),
    ] {
        assert_eq!(client.create_jwt_svid(request).await.unwrap_err().code(), expected);
    }
}
