//! Why the initial members of a cluster could not be found by DNS.

use std::time::Duration;

use hickory_resolver::{net::NetError, proto::ProtoError};

/// How long name servers may take to respond to one query.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the initial members are not known.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// DNS allows no such name.
    #[error("--discovery-srv: {name:?} is not a valid DNS name: {source}")]
    Name {
        /// The name.
        name: String,
        /// What is wrong with the name.
        source: ProtoError,
    },
    /// No name server could be queried.
    #[error("--discovery-srv: cannot use the name servers: {0}. Is /etc/resolv.conf right?")]
    NoServer(NetError),
    /// The lookup failed.
    #[error("--discovery-srv: cannot look up SRV {record}: {source}")]
    Lookup {
        /// The record that was looked up.
        record: String,
        /// The underlying error.
        source: NetError,
    },
    /// The name servers did not respond in time.
    #[error("--discovery-srv: no response for SRV {record} within {} s", RESPONSE_TIMEOUT.as_secs())]
    Timeout {
        /// The record that was looked up.
        record: String,
    },
    /// There is no such record.
    #[error(
        "--discovery-srv: there is no SRV {record}: publish one for each member, with the host and the port of its peer URL"
    )]
    Missing {
        /// The record that was looked up.
        record: String,
    },
    /// Only plaintext members are published.
    #[error("--discovery-srv: found SRV {plain} but not {secure}. Members need TLS: publish them as {secure}")]
    Plaintext {
        /// The record that exists.
        plain: String,
        /// The record that should exist.
        secure: String,
    },
    /// This member is not among the published ones.
    #[error(
        "--discovery-srv: SRV {record} has {}, but --initial-advertise-peer-urls is {}. Set the flag to one URL of the record",
        .published.join(", "),
        .own.join(",")
    )]
    NotListed {
        /// The record that was looked up.
        record: String,
        /// The published addresses.
        published: Vec<String>,
        /// The addresses of this member.
        own: Vec<String>,
    },
}
