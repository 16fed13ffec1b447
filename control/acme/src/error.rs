//! Why a certificate was not issued.

use std::{collections::BTreeMap, time::Duration};

use client::ClientError;
use resources::{CipherError, Id, Owner};

/// Why an order failed. The text never contains a key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OrderError {
    #[error("{0} belongs to the owner {1}. Delete it, or name another Secret")]
    ForeignSecret(Id, Owner),
    #[error("external account binding needs {0}, with the MAC key in base64url under the key hmac")]
    NoMacKey(Id),
    #[error(
        "no gateway proxy of the namespace {0} has accepted the challenge. Is one running, with a port for plain HTTP?"
    )]
    NoGateway(String),
    #[error("the namespace {0} has reached its rate limit for ACME orders. The order is retried later")]
    RateLimited(String),
    #[error("the order did not finish within {0:?}")]
    Timeout(Duration),
    /// The CA's reason for each host.
    #[error("{}", describe_hosts(.0))]
    Hosts(BTreeMap<String, String>),
    #[error("the ACME server {0}")]
    Protocol(&'static str),
    #[error(transparent)]
    Acme(#[from] instant_acme::Error),
    #[error(transparent)]
    Tls(#[from] tls::CredentialsError),
    #[error(transparent)]
    Cipher(#[from] CipherError),
    #[error(transparent)]
    Store(#[from] ClientError),
}

/// All names come first, since the text may be truncated.
fn describe_hosts(reasons: &BTreeMap<String, String>) -> String {
    let hosts: Vec<_> = reasons.keys().map(String::as_str).collect();
    let reasons: Vec<_> = reasons.values().map(String::as_str).collect();
    format!("authorization failed for {}: {}", hosts.join(", "), reasons.join("; "))
}

impl OrderError {
    /// Whether the ACME server has responded with this type of problem.
    pub(crate) fn is_problem(&self, urn: &str) -> bool {
        matches!(self, Self::Acme(instant_acme::Error::Api(problem)) if problem.r#type.as_deref() == Some(urn))
    }

    /// Whether no response of the ACME server has arrived. Another member may have a path to it.
    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self, Self::Acme(instant_acme::Error::Other(_)))
    }

    /// The text for the store and for terminals. It is truncated and escaped, since it quotes the ACME server.
    pub(crate) fn excerpt(&self) -> String {
        const CHARS_MAX: usize = 600;
        types::printable(&self.to_string()).chars().take(CHARS_MAX).collect()
    }
}
