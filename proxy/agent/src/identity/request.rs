//! Requests a certificate by Istio's CSR API, or a JWT-SVID.

use std::time::Duration;

use prost_types::{ListValue, Struct, Value, value::Kind};
use proto::ca::{CreateJwtSvidRequest, jwt_svids_client::JwtSvidsClient};
use proto::istio_ca::{IstioCertificateRequest, istio_certificate_service_client::IstioCertificateServiceClient};
use rcgen::{CertificateParams, KeyPair, SanType};
use tls::Svid;
use tokio::{process::Command, time::timeout};
use tonic::{
    Status,
    metadata::{Ascii, MetadataValue},
};
use types::{SpiffeId, TrustDomain, pod::RELAYED_POD_HEADER};

use super::IdentityError;
use crate::{
    node_agent::{NodeAgent, Request},
    servers::{ServerConnections, Servers},
    settings::JoinToken,
};

/// How long a JWT-SVID may take, which includes the wait for a connection.
const JWT_SVID_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// The proxy has a join token for the identity, or a JWT.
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
    let csr = csr(id, key)?;
    let mut metadata =
        if let Attestation::Workload(selectors) = attestation { Some(impersonation(id, selectors)) } else { None };
    if let Some(serial) = expired.and_then(Svid::serial) {
        let serial = string_value(format!("{:032x}", u128::from_be_bytes(serial)));
        metadata.get_or_insert_default().fields.insert("ReplacesSerial".to_owned(), serial);
    }
    let mut request = tonic::Request::new(IstioCertificateRequest { csr, metadata, validity_duration: 0 });
    if let Attestation::Token(token) = attestation {
        request.metadata_mut().insert("authorization", bearer(token)?);
    }
    issued(&call(servers, request).await?, id, key)
}

/// Requests a certificate for a pod whose proxy the node agent has started. The key stays in this process.
pub(super) async fn request_by_node_agent(
    node_agent: &NodeAgent,
    id: &SpiffeId,
    key: &KeyPair,
) -> Result<IssuedCertificate, IdentityError> {
    let chain: Vec<String> =
        node_agent.call(&Request::Certificate(csr(id, key)?)).await.map_err(IdentityError::NodeAgent)?;
    issued(&chain, id, key)
}

/// In the node agent: sends the CSR of the pod `NAMESPACE/NAME/UID` with the agent's own `token`. Returns the
/// certificates in PEM, from the leaf to the root.
pub async fn relay_csr(
    servers: &Servers,
    token: &JoinToken,
    pod: &str,
    csr: String,
) -> Result<Vec<String>, IdentityError> {
    let mut request = tonic::Request::new(IstioCertificateRequest { csr, metadata: None, validity_duration: 0 });
    request.metadata_mut().insert("authorization", bearer(token)?);
    request.metadata_mut().insert(RELAYED_POD_HEADER, pod.parse().map_err(|_| IdentityError::Token)?);
    call(servers, request).await
}

/// Requests a JWT-SVID on the proxy's current connection.
pub(crate) async fn request_jwt_svid(
    mut connections: ServerConnections,
    request: CreateJwtSvidRequest,
) -> Result<String, Status> {
    let issued = async { JwtSvidsClient::new(connections.next().await.channel).create_jwt_svid(request).await };
    let issued = timeout(JWT_SVID_TIMEOUT, issued).await;
    Ok(issued.map_err(|_| Status::unavailable("the proxy waits for the control plane"))??.into_inner().token)
}

/// Runs the command of `--token-command`, and returns the JWT that it prints.
pub(super) async fn token_of_command(line: &str, trust_domain: &TrustDomain) -> Result<JoinToken, IdentityError> {
    // The path of a program needs no shell, which a container image may lack.
    let has_arguments = line.contains(char::is_whitespace);
    let mut command = Command::new(if has_arguments { "/bin/sh" } else { line });
    if has_arguments {
        command.args(["-c", line]);
    }
    // The command gets the trust domain, which is the token's default audience. systemd's notification socket is for
    // this process alone.
    command.env("MESHSTORE_TRUST_DOMAIN", trust_domain.as_str()).env_remove("NOTIFY_SOCKET");
    let output = tasks::command_output(command, &[]).await.map_err(IdentityError::TokenCommand)?;
    let token = String::from_utf8_lossy(output.trim_ascii());
    // Other output may be a cloud's credential, which the servers must not get.
    let is_base64 = |part: &str| part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let is_jwt = token.split('.').count() == 3 && token.split('.').all(is_base64);
    is_jwt.then(|| JoinToken::new(&token)).ok_or(IdentityError::NoJwt)
}

fn csr(id: &SpiffeId, key: &KeyPair) -> Result<String, rcgen::Error> {
    let mut params = CertificateParams::default();
    // The control plane compares the CSR's SPIFFE ID with that of the token, before the token is consumed.
    params.subject_alt_names.push(SanType::URI(id.to_string().as_str().try_into()?));
    params.serialize_request(key)?.pem()
}

fn bearer(token: &JoinToken) -> Result<MetadataValue<Ascii>, IdentityError> {
    let mut bearer: MetadataValue<Ascii> =
        format!("Bearer {}", token.expose_secret()).parse().map_err(|_| IdentityError::Token)?;
    bearer.set_sensitive(true);
    Ok(bearer)
}

async fn call(
    servers: &Servers,
    request: tonic::Request<IstioCertificateRequest>,
) -> Result<Vec<String>, IdentityError> {
    let channel = servers.connect().await?.channel;
    Ok(IstioCertificateServiceClient::new(channel).create_certificate(request).await?.into_inner().cert_chain)
}

fn issued(chain: &[String], id: &SpiffeId, key: &KeyPair) -> Result<IssuedCertificate, IdentityError> {
    let [chain @ .., root] = chain else { return Err(IdentityError::Empty) };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_token_command_prints_one_jwt() {
        let trust_domain = TrustDomain::parse("mesh").unwrap();
        let token = async |line| token_of_command(line, &trust_domain).await;
        assert_eq!(token("echo a.$MESHSTORE_TRUST_DOMAIN.c").await.unwrap().expose_secret(), "a.mesh.c");
        for other in ["true", "echo '{\"value\": \"a.b.c\"}'", "echo ya29.secret"] {
            assert!(matches!(token(other).await, Err(IdentityError::NoJwt)), "{other}");
        }
        assert!(token("/no/such/program").await.unwrap_err().is_permanent());
        assert!(!token("false").await.unwrap_err().is_permanent());
    }
}
