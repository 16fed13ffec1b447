//! Has cert-manager sign the CSR of the mesh's CA, by a `CertificateRequest`. Source: cert-manager's API
//! `cert-manager.io/v1`.
//!
//! A request is named by a hash of its content. So another member goes on with the same request, and one that awaits
//! approval stays open. A request that is finished is deleted, since cert-manager never retries it.

use std::{str::FromStr, time::Duration};

use ca::ExternalCa;
use k8s_openapi::ByteString;
use kube::{
    Api,
    api::{ApiResource, DeleteParams, DynamicObject, GroupVersionKind, PostParams},
};
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::time::sleep;

use crate::{
    api_call::{WriteError, call},
    json::{items, text},
};

const GROUP: &str = "cert-manager.io";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this many polls, an attempt counts as failed.
const POLLS_MAX: usize = 30;

/// An issuer of cert-manager, or an external one. It is written `KIND[.GROUP]/NAME`, such as `ClusterIssuer/vault`.
#[derive(Clone, Debug, Serialize)]
pub struct IssuerRef {
    group: String,
    kind: String,
    name: String,
}

impl FromStr for IssuerRef {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once('/').filter(|(kind, name)| !kind.is_empty() && types::is_dns_subdomain(name));
        let (kind, name) = parts.ok_or("write it like ClusterIssuer/NAME, Issuer/NAME or KIND.GROUP/NAME")?;
        let (kind, group) = kind.split_once('.').unwrap_or((kind, GROUP));
        Ok(Self { group: group.to_owned(), kind: kind.to_owned(), name: name.to_owned() })
    }
}

/// Why there is no certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertManagerError {
    /// The API server has failed, or lacks the CRD.
    #[error("cannot use a CertificateRequest of cert-manager: {0}")]
    Api(#[from] WriteError),
    /// The request with this name is pending, denied or has failed, with this message.
    #[error("the CertificateRequest {0} is not issued: {1}")]
    NotIssued(String, String),
}

/// Requests the certificate of an intermediate CA for a CSR in PEM. The request is made in `namespace`.
pub async fn sign(
    api: kube::Client,
    namespace: &str,
    issuer: &IssuerRef,
    ttl: Duration,
    csr: String,
) -> Result<ExternalCa, CertManagerError> {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(GROUP, "v1", "CertificateRequest"));
    let requests = Api::<DynamicObject>::namespaced_with(api, namespace, &resource);
    let spec = json!({
        "request": ByteString(csr.into()),
        "issuerRef": issuer,
        "duration": format!("{}s", ttl.as_secs()),
        "isCA": true,
        // cert-manager rejects a request whose usages differ from those in the CSR.
        "usages": ["cert sign", "crl sign"],
    });
    let name = format!("meshstore-ca-{}", const_hex::encode(&Sha256::digest(spec.to_string())[..5]));
    if call(requests.get_opt(&name)).await?.is_none() {
        call(
            requests.create(&PostParams::default(), &DynamicObject::new(&name, &resource).data(json!({"spec": spec}))),
        )
        .await?;
    }
    let mut status = Value::Null;
    for _ in 0..POLLS_MAX {
        sleep(POLL_INTERVAL).await;
        status = call(requests.get(&name)).await?.data["status"].take();
        if is_finished(&status) {
            call(requests.delete(&name, &DeleteParams::default())).await?;
            break;
        }
    }
    let pem = |field: &str| serde_json::from_value::<ByteString>(status[field].clone()).unwrap_or_default().0;
    if pem("certificate").is_empty() {
        let message = items(&status["conditions"])
            .last()
            .map_or("it has no status. Does cert-manager run?", |last| text(&last["message"]));
        return Err(CertManagerError::NotIssued(format!("{namespace}/{name}"), message.to_owned()));
    }
    // Depending on the issuer, `ca` is the root, an intermediate, or empty.
    Ok(ExternalCa { cert_chain: [pem("certificate"), pem("ca")].join(&b'\n').into(), ..ExternalCa::default() })
}

fn is_finished(status: &Value) -> bool {
    items(&status["conditions"]).iter().any(|condition| {
        let is_final = ["Ready", "Denied", "InvalidRequest"].contains(&text(&condition["type"]));
        is_final && (condition["status"] == "True" || condition["reason"] == "Failed")
    })
}
