//! Gets a certificate for Envoy from the CA API with a join token, as an agent would.

use std::{net::SocketAddr, path::Path};

use net::Connector;
use proto::istio_ca::{IstioCertificateRequest, istio_certificate_service_client::IstioCertificateServiceClient};
use rcgen::{CertificateParams, KeyPair};
use tls::{Credentials, ExpectedPeer, H2, TrustBundle};
use tonic::{Request, transport::Endpoint};
use types::SpiffeId;

/// Identity of the control plane.
pub(super) const SERVER: &str = "spiffe://cluster.local/ns/meshstore-system/sa/server";

/// An X.509-SVID with its key and roots, in PEM.
pub(crate) struct Svid {
    /// The certificate chain, leaf first, without the root.
    pub(crate) chain: String,
    pub(crate) key: String,
    /// The roots of the trust domain.
    pub(crate) roots: String,
}

/// Exchanges `token` for a certificate at the server `mesh`.
pub(crate) async fn obtain(mesh: SocketAddr, roots: &Path, token: &str) -> Svid {
    let credentials = Credentials::new(TrustBundle::from_file(roots).unwrap(), None).unwrap();
    let server = SpiffeId::parse(SERVER).unwrap();
    let connector = Connector::tls(tls::client_config(&credentials, ExpectedPeer::OneOf(vec![server]), H2));
    let endpoint = Endpoint::from_shared(format!("https://{mesh}")).unwrap();
    let channel = endpoint.connect_with_connector(connector).await.unwrap();

    let key = KeyPair::generate().unwrap();
    let csr = CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let mut request = Request::new(IstioCertificateRequest { csr, validity_duration: 3_600, metadata: None });
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    let response = IstioCertificateServiceClient::new(channel).create_certificate(request).await.unwrap().into_inner();
    let (_, chain) = response.cert_chain.split_last().expect("a chain ends with its root");
    Svid { chain: chain.concat(), key: key.serialize_pem(), roots: std::fs::read_to_string(roots).unwrap() }
}
