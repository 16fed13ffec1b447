//! `identity show`: everything that the CA log knows about one certificate, and its inclusion proof.

use std::io::{self, Write};

use ca::{Time, proof::verify_serial};
use client::{
    Client, ClientError,
    identity::{Attestation, IssuedCertificate, Kind, ListIssuedRequest, ProveRequest},
};
use serde::Serialize;
use types::SpiffeId;

use super::{
    bundle,
    list::{self, IdentityFilter},
    proof_file::ProofFile,
    text::{self, CertificateDocument, ProxiesByCertificate},
};
use crate::{
    document::Output,
    failure::Failure,
    mesh::{AdminFlags, failed},
    output::cell,
};

/// Maximum number of earlier certificates that are looked up.
const RENEWALS_MAX: usize = 100;
/// Length of a serial number in hexadecimal.
const SERIAL_DIGITS: usize = 32;

/// Shows a certificate: its attestation, renewals, and its inclusion proof in the CA log
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: the newest certificate of an identity; any by its serial number
  meshstore identity show default/reviews
  meshstore identity show 4147455a5cef4b2ddd22f056637244d8 -o json")]
pub(crate) struct ShowArgs {
    /// Identity, whose newest certificate is shown, or a serial number
    #[arg(value_name = "NAMESPACE/SERVICE_ACCOUNT|SPIFFE_ID|SERIAL", value_parser = selector)]
    selector: CertificateSelector,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// Selects a certificate by identity or by serial number.
#[derive(Clone, Debug, PartialEq, Eq)]
enum CertificateSelector {
    Identity(IdentityFilter),
    Serial(String),
}

fn selector(text: &str) -> Result<CertificateSelector, String> {
    if text.len() == SERIAL_DIGITS && text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(CertificateSelector::Serial(text.to_lowercase()));
    }
    let service_account = if text.starts_with("spiffe://") {
        let id = SpiffeId::parse(text).map_err(|error| error.to_string())?;
        cell::short_identity(&id.to_string())
    } else {
        text.to_owned()
    };
    match list::filter(&service_account) {
        Ok(filter) if !filter.service_account.is_empty() => Ok(CertificateSelector::Identity(filter)),
        _ => Err(format!("{text:?} is neither NAMESPACE/SERVICE_ACCOUNT, nor a SPIFFE ID, nor a serial number")),
    }
}

/// All about one certificate.
#[derive(Debug)]
struct CertificateDetails {
    certificate: IssuedCertificate,
    /// The earlier certificates that this one has renewed, newest first.
    renewed: Vec<IssuedCertificate>,
    /// The proof, or why there is none.
    proof: Result<ProofFile, String>,
}

impl ShowArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.admin.reader().await?;
        let missing = || Failure::error("the CA log has no such certificate").hint("run 'meshstore identity list'");
        let certificate = match self.selector {
            CertificateSelector::Serial(serial) => with_serial(&client, serial).await?,
            CertificateSelector::Identity(filter) => list::fetch(&client, filter, false).await?.into_iter().next(),
        };
        let certificate = certificate.ok_or_else(missing)?;
        let renewed = earlier(&client, &certificate).await?;
        let proof = match client.prove(ProveRequest { serial: certificate.serial.clone(), first_tree_size: 0 }).await {
            Ok(response) => {
                let verified = verify_serial(&response, &certificate.serial, bundle::fetch(&client).await?.roots());
                verified.map_err(|error| Failure::error(format!("the server's proof is wrong: {error}")))?;
                Ok(ProofFile::from(response))
            }
            Err(ClientError::Rejected { text, .. }) => Err(text),
            Err(error) => return Err(failed(error)),
        };
        let proxies = ProxiesByCertificate::fetch(&client).await?;
        print(
            &CertificateDetails { certificate, renewed, proof },
            &proxies,
            self.output,
            Time::now(),
            &mut io::stdout().lock(),
        )
    }
}

/// The certificate with this serial number, if the CA log still has it.
pub(super) async fn with_serial(client: &Client, serial: String) -> Result<Option<IssuedCertificate>, Failure> {
    let request = ListIssuedRequest { serial, ..ListIssuedRequest::default() };
    Ok(client.list_issued(request).await.map_err(failed)?.certificates.pop())
}

/// The certificates that `newest` renewed, as far as the CA log still has them.
async fn earlier(client: &Client, newest: &IssuedCertificate) -> Result<Vec<IssuedCertificate>, Failure> {
    let mut found = Vec::new();
    let mut next = renews(newest);
    while let Some(serial) = next.filter(|_| found.len() < RENEWALS_MAX) {
        let Some(certificate) = with_serial(client, serial).await? else { break };
        next = renews(&certificate);
        found.push(certificate);
    }
    Ok(found)
}

/// The serial number of the certificate that this one renewed.
fn renews(one: &IssuedCertificate) -> Option<String> {
    match &one.attestation {
        Some(Attestation { kind: Some(Kind::Certificate(serial)) }) if !serial.is_empty() => Some(serial.clone()),
        _ => None,
    }
}

fn print(
    details: &CertificateDetails,
    proxies: &ProxiesByCertificate,
    output: Output,
    now: Time,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    output.print(&document(details, proxies), out, |out| {
        for (name, value) in lines(details, proxies, now) {
            writeln!(out, "{name:<14}{}", types::printable(&value))?;
        }
        Ok(())
    })
}

#[derive(Serialize)]
struct DetailsDocument<'a> {
    #[serde(flatten)]
    certificate: CertificateDocument<'a>,
    renewed: Vec<CertificateDocument<'a>>,
    proof: ProofDocument<'a>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ProofDocument<'a> {
    Present(&'a ProofFile),
    Missing { problem: &'a str },
}

fn document<'a>(details: &'a CertificateDetails, proxies: &'a ProxiesByCertificate) -> DetailsDocument<'a> {
    DetailsDocument {
        certificate: text::document(&details.certificate, proxies),
        renewed: details.renewed.iter().map(|one| text::document(one, proxies)).collect(),
        proof: details.proof.as_ref().map_or_else(|problem| ProofDocument::Missing { problem }, ProofDocument::Present),
    }
}

fn lines(details: &CertificateDetails, proxies: &ProxiesByCertificate, now: Time) -> Vec<(&'static str, String)> {
    let one = &details.certificate;
    let attestation = match one.attestation.as_ref().and_then(|attestation| attestation.kind.as_ref()) {
        Some(Kind::JoinToken(id)) => format!("join token {id}"),
        Some(Kind::Certificate(serial)) if !serial.is_empty() => format!("renewal of {serial}"),
        Some(Kind::Administrator(by)) if !by.is_empty() => format!("administrator {by}"),
        Some(Kind::Jwt(jwt)) => format!(
            "OIDC token of {} for {}, by the registration entry {}",
            types::printable(&jwt.issuer),
            types::printable(&jwt.subject),
            jwt.registration_entry
        ),
        _ => text::attestation(one.attestation.as_ref()),
    };
    let proof = match &details.proof {
        Ok(proof) => proof.summary(),
        Err(reason) => reason.clone(),
    };
    let mut lines = vec![
        ("Identity", one.spiffe_id.clone()),
        ("Serial", one.serial.clone()),
        ("Not before", cell::timestamp(one.not_before)),
        ("Not after", text::until(one, now)),
        ("Attestation", attestation),
        ("Labels", cell::labels(&one.labels)),
        ("Used by", cell::joined(proxies.of(one).iter().cloned())),
        ("Key", format!("SHA-256 {}", one.key_hash)),
        ("Signed by", format!("issuing key {}", one.authority_key_id)),
        ("CA log", format!("entry {}, at index {} of the Raft log", one.leaf_index, one.log_index)),
        ("Proof", proof),
    ];
    let renewed = |one: &IssuedCertificate| {
        let attestation = text::attestation(one.attestation.as_ref());
        ("Replaced", format!("{} of {} ({attestation})", one.serial, cell::timestamp(one.not_before)))
    };
    lines.extend(details.renewed.iter().map(renewed));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_named_in_three_ways() {
        let reviews = IdentityFilter { namespace: "default".into(), service_account: "reviews".into() };
        let serial = "4147455A5cef4b2ddd22f056637244d8";
        assert_eq!(selector(serial), Ok(CertificateSelector::Serial(serial.to_lowercase())));
        for text in ["default/reviews", "spiffe://cluster.local/ns/default/sa/reviews"] {
            assert_eq!(selector(text), Ok(CertificateSelector::Identity(reviews.clone())));
        }
        for text in ["default", "spiffe://cluster.local/x", "4147", "a/b/c"] {
            assert!(selector(text).unwrap_err().contains("neither"), "{text}");
        }
    }

    #[test]
    fn renewals_and_the_reason_for_a_missing_proof_are_shown() {
        let one = |serial: &str, kind| IssuedCertificate {
            serial: serial.into(),
            not_before: 1_000_000,
            attestation: Some(Attestation { kind: Some(kind) }),
            ..IssuedCertificate::default()
        };
        let details = CertificateDetails {
            certificate: one("4b", Kind::Certificate("4a".into())),
            renewed: vec![one("4a", Kind::JoinToken("0f".into()))],
            proof: Err("no hashes".into()),
        };
        let mut out = Vec::new();
        print(&details, &ProxiesByCertificate::default(), Output::Table, Time::new(5).unwrap(), &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(text.contains("Attestation   renewal of 4a\n"), "{text}");
        assert!(text.contains("Replaced      4a of 1970-01-12T13:46:40Z (join token)\n"), "{text}");
        assert!(text.contains("Proof         no hashes\n"), "{text}");
    }
}
