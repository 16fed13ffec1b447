//! `identity list`: the issued certificates.
//!
//! - The server lists certificates in pages, newest first. The first one of each identity is its newest.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use ca::Time;
use client::{
    Client,
    identity::{IssuedCertificate, ListIssuedRequest, ProveRequest},
};
use types::{Namespace, ServiceAccount};

use super::{
    proof_file::ProofFile,
    text::{self, ProxiesByCertificate},
};
use crate::{
    document::{Output, named_list, pretty},
    failure::Failure,
    mesh::{AdminFlags, failed},
    output::{cell, table},
};

/// Certificates in one page.
const PAGE: i64 = 1000;

/// Lists the certificates of each identity, and how its holder was attested
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: the newest certificate of each identity; all of one that have not expired
  meshstore identity list
  meshstore identity list default/reviews --all -o wide

ATTESTATION is how the certificate's holder proved its identity. USED BY names the connected proxies that run with it.")]
pub(crate) struct ListArgs {
    /// Only this namespace, or this service account
    #[arg(value_name = "NAMESPACE[/SERVICE_ACCOUNT]", value_parser = filter)]
    filter: Option<IdentityFilter>,
    /// All certificates that have not expired, not only the newest of each identity
    #[arg(short, long)]
    all: bool,
    /// Print only the signed tree head of the CA log, in JSON, for a later 'meshstore identity verify --tree-head'
    #[arg(long, conflicts_with_all = ["all", "filter", "output"])]
    tree_head: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// The names that identities must have; empty for any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct IdentityFilter {
    pub(super) namespace: String,
    pub(super) service_account: String,
}

/// Parses `NAMESPACE` or `NAMESPACE/SERVICE_ACCOUNT`.
pub(super) fn filter(text: &str) -> Result<IdentityFilter, String> {
    let (namespace, service_account) = text.split_once('/').map_or((text, None), |(first, rest)| (first, Some(rest)));
    let namespace = Namespace::parse(namespace).map_err(|error| error.to_string())?.to_string();
    let service_account = service_account.map(ServiceAccount::parse).transpose().map_err(|error| error.to_string())?;
    Ok(IdentityFilter {
        namespace,
        service_account: service_account.map_or_default(|service_account| service_account.to_string()),
    })
}

impl ListArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.admin.reader().await?;
        if self.tree_head {
            let response = client.prove(ProveRequest::default()).await.map_err(failed)?;
            return pretty(&ProofFile::from(response), &mut io::stdout().lock());
        }
        let certificates = fetch(&client, self.filter.unwrap_or_default(), self.all).await?;
        let proxies = ProxiesByCertificate::fetch(&client).await?;
        print(&certificates, &proxies, self.output, Time::now(), &mut io::stdout().lock())
    }
}

/// All matching certificates, newest first. `all`: not only the newest of each identity.
pub(super) async fn fetch(
    client: &Client,
    filter: IdentityFilter,
    all: bool,
) -> Result<Vec<IssuedCertificate>, Failure> {
    let IdentityFilter { namespace, service_account } = filter;
    let mut request = ListIssuedRequest { limit: PAGE, namespace, service_account, ..ListIssuedRequest::default() };
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    loop {
        let page = client.list_issued(request.clone()).await.map_err(failed)?;
        found.extend(page.certificates.into_iter().filter(|one| all || seen.insert(one.spiffe_id.clone())));
        request.page_token = page.next_page_token;
        if page.next_page_token == 0 {
            return Ok(found);
        }
    }
}

pub(super) fn print(
    certificates: &[IssuedCertificate],
    proxies: &ProxiesByCertificate,
    output: Output,
    now: Time,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let documents = certificates.iter().map(|one| text::document(one, proxies));
    output.print(&named_list("certificates", documents), out, |out| {
        if certificates.is_empty() {
            return writeln!(out, "No certificates found");
        }
        let wide = output == Output::Wide;
        let mut header = vec!["IDENTITY", "SERIAL", "ISSUED", "EXPIRES", "ATTESTATION", "USED BY"];
        if wide {
            header.extend(["HOST", "LABELS", "ENTRY", "LOG INDEX", "SPIFFE ID"]);
        }
        let row = |one: &IssuedCertificate| {
            let mut row = vec![
                cell::short_identity(&one.spiffe_id),
                one.serial.clone(),
                cell::timestamp(one.not_before),
                text::until(one, now),
                text::attestation(one.attestation.as_ref()),
                cell::joined(proxies.of(one).iter().cloned()),
            ];
            if wide {
                row.push(if one.host.is_empty() { "-".to_owned() } else { one.host.clone() });
                row.push(cell::labels(&one.labels));
                row.extend([one.leaf_index.to_string(), one.log_index.to_string(), one.spiffe_id.clone()]);
            }
            row
        };
        table::columns(&header, &certificates.iter().map(row).collect::<Vec<_>>(), out)
    })
}

#[cfg(test)]
mod tests {
    use client::identity::{Attestation, Kind};
    use serde_json::{Value, json};

    use super::*;

    fn certificate(service_account: &str, serial: &str, kind: Kind) -> IssuedCertificate {
        IssuedCertificate {
            serial: serial.into(),
            spiffe_id: format!("spiffe://cluster.local/ns/default/sa/{service_account}"),
            log_index: 30,
            not_before: 1_000_000,
            not_after: 1_000_000 + 86_400,
            leaf_index: 7,
            attestation: Some(Attestation { kind: Some(kind) }),
            ..IssuedCertificate::default()
        }
    }

    fn printed(output: Output) -> String {
        let alice = "spiffe://cluster.local/ns/meshstore-system/sa/admin-alice".to_owned();
        let all = [
            certificate("reviews", "4a", Kind::JoinToken("ab".into())),
            certificate("ratings", "4b", Kind::Administrator(alice)),
        ];
        let mut proxies = ProxiesByCertificate::default();
        proxies.add(all[0].spiffe_id.clone(), 1_086_400, "default/v1.reviews".into());
        let mut out = Vec::new();
        print(&all, &proxies, output, Time::new(1_000_000 + 3600).unwrap(), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn certificates_are_printed_with_their_attestation_and_proxies() {
        let expected = "\
IDENTITY          SERIAL   ISSUED                 EXPIRES                       ATTESTATION                 USED BY
default/reviews   4a       1970-01-12T13:46:40Z   1970-01-13T13:46:40Z (23 h)   join token                  default/v1.reviews
default/ratings   4b       1970-01-12T13:46:40Z   1970-01-13T13:46:40Z (23 h)   administrator admin-alice   -
";
        assert_eq!(printed(Output::Table), expected);
        assert!(printed(Output::Wide).contains("spiffe://cluster.local/ns/default/sa/ratings"));
        let value: Value = serde_json::from_str(&printed(Output::Json)).unwrap();
        assert_eq!(value["certificates"][0]["usedBy"], json!(["default/v1.reviews"]));
        assert_eq!(value["certificates"][0]["attestation"], json!({"joinToken": "ab"}));
        assert_eq!(value["certificates"][1]["notAfter"], "1970-01-13T13:46:40Z");
    }

    #[test]
    fn a_filter_names_a_namespace_or_a_service_account() {
        let is = |namespace: &str, service_account: &str| {
            Ok(IdentityFilter { namespace: namespace.into(), service_account: service_account.into() })
        };
        assert_eq!(filter("default"), is("default", ""));
        assert_eq!(filter("default/reviews"), is("default", "reviews"));
        assert!(filter("default/").is_err() && filter("a/b/c").is_err() && filter("").is_err());
    }
}
