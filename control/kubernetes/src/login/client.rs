//! The command line's side of a login through Kubernetes.

use http::{Request, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use k8s_openapi::{
    ByteString,
    api::{
        authorization::v1::{SelfSubjectAccessReview, SelfSubjectAccessReviewSpec},
        certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec},
        core::v1::ConfigMap,
    },
};
use kube::{
    Api, ResourceExt,
    api::{ObjectMeta, PostParams},
    client::Body,
};

use super::{CERTIFICATE_PATH, SERIAL_HEADER, SIGNER, TUNNEL_PATH, TUNNEL_PROTOCOL, rbac};
use crate::{
    api_call::{WriteError, call},
    names::{SERVER, TRUST_BUNDLE_CONFIG_MAP, TRUST_BUNDLE_KEY, server_name},
};

/// Reaches the servers in one namespace through the API server's service proxy.
#[derive(Clone)]
pub(crate) struct LoginClient {
    pub(crate) api: kube::Client,
    pub(crate) namespace: String,
}

impl LoginClient {
    /// Whether the user may exec in a server's pod. It could read the CA's keys there, so it is an administrator.
    pub(crate) async fn is_administrator(&self) -> kube::Result<bool> {
        let mut attributes = rbac::attributes(["create", "pods", "exec"], &self.namespace);
        attributes.name = Some(server_name(0));
        let spec = SelfSubjectAccessReviewSpec {
            resource_attributes: Some(attributes),
            ..SelfSubjectAccessReviewSpec::default()
        };
        let review = SelfSubjectAccessReview { spec, ..SelfSubjectAccessReview::default() };
        Ok(Api::all(self.api.clone())
            .create(&PostParams::default(), &review)
            .await?
            .status
            .is_some_and(|status| status.allowed))
    }

    /// Each certificate of the chain for a CSR, and then all roots. All are PEM.
    pub(crate) async fn certificate(&self, csr: String) -> Result<Vec<String>, WriteError> {
        // The service proxy does not verify the server's certificate, so the roots come from the API server itself.
        let bundle =
            call(Api::<ConfigMap>::namespaced(self.api.clone(), &self.namespace).get(TRUST_BUNDLE_CONFIG_MAP)).await?;
        let request = CertificateSigningRequest {
            metadata: ObjectMeta { generate_name: Some("meshstore-login-".to_owned()), ..ObjectMeta::default() },
            spec: CertificateSigningRequestSpec {
                request: ByteString(csr.into()),
                signer_name: SIGNER.to_owned(),
                usages: Some(vec!["client auth".to_owned()]),
                ..CertificateSigningRequestSpec::default()
            },
            status: None,
        };
        let name = call(Api::all(self.api.clone()).create(&PostParams::default(), &request)).await?.name_any();
        let request =
            Request::get(self.url(CERTIFICATE_PATH) + &name).body(Vec::new()).map_err(kube::Error::HttpError)?;
        let mut chain: Vec<String> = call(self.api.request(request)).await?;
        chain.pop();
        chain.extend(bundle.data.unwrap_or_default().remove(TRUST_BUNDLE_KEY));
        Ok(chain)
    }

    /// A connection to the control plane port, for the certificate with this serial number.
    pub(crate) async fn tunnel(&self, serial: [u8; 16]) -> Option<TokioIo<Upgraded>> {
        let request = Request::get(self.url(TUNNEL_PATH))
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, TUNNEL_PROTOCOL)
            .header(SERIAL_HEADER, const_hex::encode(serial));
        let response = call(self.api.send(request.body(Body::empty()).ok()?)).await.ok()?;
        hyper::upgrade::on(response).await.ok().map(TokioIo::new)
    }

    fn url(&self, path: &str) -> String {
        format!("/api/v1/namespaces/{}/services/https:{SERVER}:443/proxy{path}", self.namespace)
    }
}
