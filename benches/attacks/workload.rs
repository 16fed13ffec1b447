//! A malicious workload with a valid certificate.

use std::{fs, time::Duration};

use futures_util::{StreamExt, stream};
use harness::Mesh;
use net::Connector;
use proto::{
    envoy::{
        config::core::v3::Node,
        service::discovery::v3::{
            DeltaDiscoveryRequest, aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
        },
    },
    istio_ca::{IstioCertificateRequest, istio_certificate_service_client::IstioCertificateServiceClient},
    mesh::{RegisterRequest, Workload as Registration, register_request, workloads_client::WorkloadsClient},
};
use rcgen::{CertificateParams, KeyPair};
use tls::{Credentials, ExpectedPeer, H2, Svid, TrustBundle};
use tokio::time::sleep;
use tonic::{
    Request,
    transport::{Channel, Endpoint},
};

/// Names in a message of 4 MB, which gRPC servers accept by default.
const NAMES: usize = 40_000;
/// The pause before a stream is opened again.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Workload {
    service_account: String,
    csr: String,
    channel: Channel,
}

impl Workload {
    /// Joins with the service account's token.
    pub(crate) async fn join(mesh: &Mesh, service_account: &str) -> anyhow::Result<Self> {
        let token = fs::read_to_string(mesh.token_file(service_account))?;
        let bundle = TrustBundle::from_pem(&fs::read(mesh.trust_bundle())?)?;
        let connect = async |svid| -> anyhow::Result<Channel> {
            let credentials = Credentials::new(bundle.clone(), svid)?;
            let connector = Connector::tls(tls::client_config(&credentials, ExpectedPeer::OwnTrustDomain, H2));
            let endpoint = Endpoint::from_shared(format!("http://localhost:{}", mesh.address().port()))?;
            Ok(endpoint.connect_with_connector(connector).await?)
        };
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let csr = CertificateParams::default().serialize_request(&key)?.pem()?;
        let mut request =
            Request::new(IstioCertificateRequest { csr: csr.clone(), ..IstioCertificateRequest::default() });
        request.metadata_mut().insert("authorization", format!("Bearer {}", token.trim()).parse()?);
        let issued = IstioCertificateServiceClient::new(connect(None).await?).create_certificate(request).await?;
        let chain = issued.into_inner().cert_chain.concat();
        let svid = Svid::from_pem(chain.as_bytes(), key.serialize_pem().as_bytes())?;
        Ok(Self { service_account: service_account.to_owned(), csr, channel: connect(Some(svid)).await? })
    }

    /// Registers again and again, each time with other labels.
    pub(crate) async fn register(self, number: usize) {
        let request = move |service_account: String, round: u64| {
            let labels =
                (0..60).map(|label| (format!("app-port.meshstore.io/{label}"), format!("{round}-{}", "v".repeat(40))));
            let workload = Registration {
                name: format!("{service_account}-{number}"),
                namespace: "default".to_owned(),
                service_account,
                labels: labels.collect(),
                address: "127.0.0.1".to_owned(),
                ..Registration::default()
            };
            RegisterRequest { request: Some(register_request::Request::Workload(workload)) }
        };
        loop {
            let service_account = self.service_account.clone();
            let requests = stream::iter(0..).map(move |round| request(service_account.clone(), round));
            if let Ok(responses) = WorkloadsClient::new(self.channel.clone()).register(requests).await {
                let mut responses = responses.into_inner();
                while let Ok(Some(_)) = responses.message().await {}
            }
        }
    }

    /// Subscribes to many names, and again whenever the server closes the stream.
    pub(crate) async fn subscribe(self, messages: usize) {
        let id = format!("sidecar~127.0.0.1~{}.default~default.svc.cluster.local", self.service_account);
        let request = move |message: usize| DeltaDiscoveryRequest {
            node: (message == 0).then(|| Node { id: id.clone(), ..Node::default() }),
            type_url: "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment".to_owned(),
            resource_names_subscribe: (0..NAMES).map(|name| format!("{message}-{name}-{}", "n".repeat(70))).collect(),
            ..DeltaDiscoveryRequest::default()
        };
        let mut ads = AggregatedDiscoveryServiceClient::new(self.channel);
        loop {
            let requests = stream::iter(0..messages).map(request.clone()).chain(stream::pending());
            if let Ok(responses) = ads.delta_aggregated_resources(requests).await {
                let mut responses = responses.into_inner();
                while let Ok(Some(_)) = responses.message().await {}
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Requests certificates in a tight loop.
    pub(crate) async fn renew(self) {
        let mut ca_client = IstioCertificateServiceClient::new(self.channel);
        loop {
            let request = IstioCertificateRequest { csr: self.csr.clone(), ..IstioCertificateRequest::default() };
            let _rejected = ca_client.create_certificate(request).await;
        }
    }
}
