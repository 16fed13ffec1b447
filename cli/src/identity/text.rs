//! How certificates and their attestations are printed.

use std::collections::BTreeMap;

use ca::Time;
use client::{
    Client,
    identity::{Attestation, IssuedCertificate, Kind},
};
use serde_json::{Value, json};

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
        self.0.get(&(one.spiffe_id.clone(), one.not_after)).map(Vec::as_slice).unwrap_or_default()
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
        Some(Kind::Login(_)) => "login".to_owned(),
    }
}

/// The service account of an administrator, which is its name.
fn name(administrator: &str) -> String {
    let service_account = short_identity(administrator);
    service_account.rsplit_once('/').map_or(service_account.clone(), |(_, name)| name.to_owned())
}

pub(super) fn document(one: &IssuedCertificate, proxies: &ProxiesByCertificate) -> Value {
    let attestation =
        one.attestation.as_ref().and_then(|attestation| attestation.kind.as_ref()).map(|kind| match kind {
            Kind::JoinToken(id) => json!({"joinToken": id}),
            Kind::Certificate(serial) => json!({"certificate": serial}),
            Kind::Administrator(by) => json!({"administrator": by}),
            Kind::Server(_) => json!({"server": true}),
            Kind::RegistrationEntry(entry) => json!({"registrationEntry": entry}),
            Kind::Pod(pod) => json!({"pod": pod}),
            Kind::Login(_) => json!({"login": true}),
        });
    json!({
        "spiffeId": one.spiffe_id,
        "serial": one.serial,
        "notBefore": timestamp(one.not_before),
        "notAfter": timestamp(one.not_after),
        "attestation": attestation,
        "host": Some(&one.host).filter(|host| !host.is_empty()),
        "labels": one.labels.iter().collect::<BTreeMap<_, _>>(),
        "keyHash": one.key_hash,
        "authorityKeyId": one.authority_key_id,
        "leafIndex": one.leaf_index,
        "logIndex": one.log_index,
        "usedBy": proxies.of(one),
        "revoked": Some(&one.revoked).filter(|reason| !reason.is_empty()),
    })
}

/// When a certificate expires, or that it was revoked.
pub(super) fn until(one: &IssuedCertificate, now: Time) -> String {
    if one.revoked.is_empty() { expiry(one.not_after, now) } else { format!("revoked {}", one.revoked) }
}
