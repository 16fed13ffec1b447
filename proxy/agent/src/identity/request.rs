//! Requests a certificate by Istio's CSR API.

use prost_types::{ListValue, Struct, Value, value::Kind};
use proto::istio_ca::{IstioCertificateRequest, istio_certificate_service_client::IstioCertificateServiceClient};
use rcgen::{CertificateParams, KeyPair, SanType};
use tls::Svid;
use tonic::metadata::{Ascii, MetadataValue};
use types::SpiffeId;

use super::IdentityError;
use crate::{servers::Servers, settings::JoinToken};

/// An issued certificate.
pub(crate) struct IssuedCertificate {
    pub(crate) svid: Svid,
    /// Key and chain, PEM. Secret.
    pub(super) pem: String,
    /// The CA's root, PEM.
    pub(super) root: String,
}

/// The credential that authenticates a CSR.
#[derive(Clone, Copy)]
pub(crate) enum Attestation<'a> {
    /// The proxy has a join token for the identity.
    Token(&'a JoinToken),
    /// The proxy has a certificate with the identity.
    Certificate,
    /// A workload on this host gets the identity. Holds its selectors.
    Workload(&'a [String]),
}

/// Requests a certificate with the identity `id` for a key.
pub(crate) async fn request(
    servers: &Servers,
    id: &SpiffeId,
    key: &KeyPair,
    attestation: Attestation<'_>,
) -> Result<IssuedCertificate, IdentityError> {
    request_reissue(None, servers, id, key, attestation).await
}

/// Requests a certificate in place of an `expired` one. The CA refuses if that was revoked.
pub(super) async fn request_reissue(
    expired: Option<&Svid>,
    servers: &Servers,
    id: &SpiffeId,
    key: &KeyPair,
    attestation: Attestation<'_>,
) -> Result<IssuedCertificate, IdentityError> {
    let mut params = CertificateParams::default();
    // The control plane compares it with the token's, before the token is consumed.
    params.subject_alt_names.push(SanType::URI(id.to_string().as_str().try_into()?));
    let csr = params.serialize_request(key)?.pem()?;
    let channel = servers.connect().await?.channel;
    let mut metadata =
        if let Attestation::Workload(selectors) = attestation { Some(impersonation(id, selectors)) } else { None };
    if let Some(serial) = expired.and_then(Svid::serial) {
        let serial = string_value(format!("{:032x}", u128::from_be_bytes(serial)));
        metadata.get_or_insert_default().fields.insert("ReplacesSerial".to_owned(), serial);
    }
    let mut request = tonic::Request::new(IstioCertificateRequest { csr, metadata, validity_duration: 0 });
    if let Attestation::Token(token) = attestation {
        let mut bearer: MetadataValue<Ascii> =
            format!("Bearer {}", token.expose_secret()).parse().map_err(|_| IdentityError::Token)?;
        bearer.set_sensitive(true);
        request.metadata_mut().insert("authorization", bearer);
    }
    let response = IstioCertificateServiceClient::new(channel).create_certificate(request).await?.into_inner();
    let [chain @ .., root] = &response.cert_chain[..] else { return Err(IdentityError::Empty) };
    let chain = chain.join("\n");
    let pem = format!("{}\n{chain}", key.serialize_pem());
    let svid = Svid::from_pem(chain.as_bytes(), pem.as_bytes())?;
    if svid.id() != id {
        return Err(IdentityError::OtherIdentity {
            issued: Box::new(svid.id().clone()),
            expected: Box::new(id.clone()),
        });
    }
    Ok(IssuedCertificate { svid, pem, root: root.clone() })
}

/// Requests the identity of a workload, in Istio's field for that.
fn impersonation(id: &SpiffeId, selectors: &[String]) -> Struct {
    let selectors = ListValue { values: selectors.iter().cloned().map(string_value).collect() };
    let fields = [
        ("ImpersonatedIdentity".to_owned(), string_value(id.to_string())),
        ("Selectors".to_owned(), Value { kind: Some(Kind::ListValue(selectors)) }),
    ];
    Struct { fields: fields.into() }
}

fn string_value(text: String) -> Value {
    Value { kind: Some(Kind::StringValue(text)) }
}
