//! How certificates and their attestations are printed.

use std::collections::BTreeMap;

use ca::Time;
use client::{
    Client,
    identity::{Attestation, IssuedCertificate, Kind},
};
use serde::Serialize;

use crate::{
    failure::Failure,
    mesh::{failed, proxy_name},
    output::cell::{expiry, short_identity, timestamp},
};

/// The connected proxies, by the certificates that they run with: an identity, and an expiry in Unix seconds.
#[derive(Debug, Default)]
pub(super) struct ProxiesByCertificate(BTreeMap<(String, i64), Vec<String>>);

impl ProxiesByCertificate {
    pub(super) async fn fetch(client: &Client) -> Result<Self, Failure> {
        let mut proxies = Self::default();
        for proxy in client.mesh_proxies().await.map_err(failed)?.proxies {
            if let Some(state) = proxy.state.filter(|_| proxy.disconnected_seconds == 0) {
                proxies.add(state.spiffe_id, proxy.certificate_not_after, proxy_name(&state.id));
            }
        }
        Ok(proxies)
    }

    pub(super) fn add(&mut self, spiffe_id: String, not_after: i64, proxy: String) {
        self.0.entry((spiffe_id, not_after)).or_default().push(proxy);
    }

    pub(super) fn of(&self, one: &IssuedCertificate) -> &[String] {
        self.0.get(&(one.spiffe_id.clone(), one.not_after)).map_or_default(Vec::as_slice)
    }
}

/// The attestation method of the certificate, in few words.
pub(super) fn attestation(attestation: Option<&Attestation>) -> String {
    match attestation.and_then(|attestation| attestation.kind.as_ref()) {
        None => "-".to_owned(),
        Some(Kind::JoinToken(_)) => "join token".to_owned(),
        Some(Kind::Certificate(_)) => "renewal".to_owned(),
        Some(Kind::Administrator(by)) if by.is_empty() => "administrator".to_owned(),
        Some(Kind::Administrator(by)) => format!("administrator {}", name(by)),
        Some(Kind::Server(_)) => "server itself".to_owned(),
        Some(Kind::RegistrationEntry(entry)) => format!("registration entry {entry}"),
        Some(Kind::Pod(pod)) => format!("pod {pod}"),
        Some(Kind::Jwt(jwt)) => format!("OIDC token by {}", jwt.registration_entry),
        Some(Kind::Login(_)) => "login".to_owned(),
    }
}

/// The service account of an administrator, which is its name.
fn name(administrator: &str) -> String {
    let service_account = short_identity(administrator);
    service_account.rsplit_once('/').map_or(service_account.clone(), |(_, name)| name.to_owned())
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CertificateDocument<'a> {
    spiffe_id: &'a str,
    serial: &'a str,
    not_before: String,
    not_after: String,
    attestation: Option<AttestationDocument<'a>>,
    host: Option<&'a String>,
    labels: BTreeMap<&'a String, &'a String>,
    key_hash: &'a str,
    authority_key_id: &'a str,
    leaf_index: u64,
    log_index: u64,
    used_by: &'a [String],
    revoked: Option<&'a String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
enum AttestationDocument<'a> {
    JoinToken(&'a str),
    Certificate(&'a str),
    Administrator(&'a str),
    Server(bool),
    RegistrationEntry(&'a str),
    Pod(&'a str),
    #[serde(rename_all = "camelCase")]
    Jwt {
        registration_entry: &'a str,
        issuer: &'a str,
        subject: &'a str,
    },
    Login(bool),
}

pub(super) fn document<'a>(one: &'a IssuedCertificate, proxies: &'a ProxiesByCertificate) -> CertificateDocument<'a> {
    let attestation =
        one.attestation.as_ref().and_then(|attestation| attestation.kind.as_ref()).map(|kind| match kind {
            Kind::JoinToken(id) => AttestationDocument::JoinToken(id),
            Kind::Certificate(serial) => AttestationDocument::Certificate(serial),
            Kind::Administrator(by) => AttestationDocument::Administrator(by),
            Kind::Server(_) => AttestationDocument::Server(true),
            Kind::RegistrationEntry(entry) => AttestationDocument::RegistrationEntry(entry),
            Kind::Pod(pod) => AttestationDocument::Pod(pod),
            Kind::Jwt(jwt) => AttestationDocument::Jwt {
                registration_entry: &jwt.registration_entry,
                issuer: &jwt.issuer,
                subject: &jwt.subject,
            },
            Kind::Login(_) => AttestationDocument::Login(true),
        });
    CertificateDocument {
        spiffe_id: &one.spiffe_id,
        serial: &one.serial,
        not_before: timestamp(one.not_before),
        not_after: timestamp(one.not_after),
        attestation,
        host: Some(&one.host).filter(|host| !host.is_empty()),
        labels: one.labels.iter().collect(),
        key_hash: &one.key_hash,
        authority_key_id: &one.authority_key_id,
        leaf_index: one.leaf_index,
        log_index: one.log_index,
        used_by: proxies.of(one),
        revoked: Some(&one.revoked).filter(|reason| !reason.is_empty()),
    }
}

/// When a certificate expires, or that it was revoked.
pub(super) fn until(one: &IssuedCertificate, now: Time) -> String {
    if one.revoked.is_empty() { expiry(one.not_after, now) } else { format!("revoked {}", one.revoked) }
}
