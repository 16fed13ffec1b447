//! The flags of the peer port, for other members.

use std::path::PathBuf;

use clap::builder::BoolishValueParser;
use member::PeerFiles;

use super::variable;
use crate::failure::Failure;

/// Flags of the peer port.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Peer port")]
pub(super) struct PeerFlags {
    /// URLs for other members, always with mTLS [default: the https URLs of --initial-advertise-peer-urls]
    #[arg(long, value_name = "URL,…", value_delimiter = ',', env = variable("listen-peer-urls"))]
    listen_peer_urls: Option<Vec<String>>,
    /// PEM file of this member's certificate for other members [default: issued by the cluster's own CA]
    #[arg(long, value_name = "FILE", env = variable("peer-cert-file"), requires = "peer_key_file")]
    peer_cert_file: Option<PathBuf>,
    /// PEM file of that certificate's key
    #[arg(long, value_name = "FILE", env = variable("peer-key-file"), requires = "peer_cert_file")]
    peer_key_file: Option<PathBuf>,
    /// PEM file of the trusted CAs for other members
    #[arg(long, value_name = "FILE", env = variable("peer-trusted-ca-file"), requires = "peer_cert_file")]
    peer_trusted_ca_file: Option<PathBuf>,
    /// No effect, accepted as in etcd: members always need certificates
    #[arg(long, value_name = "BOOL", env = variable("peer-client-cert-auth"), value_parser = BoolishValueParser::new(),
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    peer_client_cert_auth: Option<bool>,
    /// Allowed DNS or IP SANs in the certificates of other members
    #[arg(long, value_name = "HOST,…", value_delimiter = ',', env = variable("peer-cert-allowed-hostname"),
        requires = "peer_trusted_ca_file")]
    peer_cert_allowed_hostname: Option<Vec<String>>,
    /// Allowed common names in the certificates of members that connect
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', env = variable("peer-cert-allowed-cn"),
        requires = "peer_trusted_ca_file", conflicts_with = "peer_cert_allowed_hostname")]
    peer_cert_allowed_cn: Option<Vec<String>>,
    /// File with revoked certificates (CRL) of members that connect, PEM or DER
    #[arg(long, value_name = "FILE", env = variable("peer-crl-file"), requires = "peer_trusted_ca_file")]
    peer_crl_file: Option<PathBuf>,
}

impl PeerFlags {
    /// The operator's own certificates, if given.
    pub(super) fn files(&self) -> Result<Option<PeerFiles>, Failure> {
        let Some((cert, key)) = self.peer_cert_file.clone().zip(self.peer_key_file.clone()) else { return Ok(None) };
        let trusted_ca = self.peer_trusted_ca_file.clone().ok_or_else(|| {
            let failure = Failure::bad_args("--peer-cert-file needs --peer-trusted-ca-file");
            failure.hint("give the CA of the other members' certificates by --peer-trusted-ca-file")
        })?;
        let allowed_hosts = self.peer_cert_allowed_hostname.clone().unwrap_or_default();
        let allowed_names = self.peer_cert_allowed_cn.clone().unwrap_or_default();
        Ok(Some(PeerFiles { cert, key, trusted_ca, allowed_hosts, allowed_names, crl: self.peer_crl_file.clone() }))
    }

    /// The URLs to listen on: `--listen-peer-urls`, else the advertised ones. Plaintext URLs are ignored, because
    /// etcd's defaults have them.
    pub(super) fn listen(&self, advertised: &[String]) -> Vec<String> {
        let urls = self.listen_peer_urls.as_deref().unwrap_or(advertised);
        urls.iter().filter(|url| url.starts_with("https://")).cloned().collect()
    }

    /// Whether the operator configured a peer port.
    pub(super) fn is_requested(&self) -> bool {
        self.listen_peer_urls.iter().flatten().any(|url| url.starts_with("https://"))
    }

    pub(super) fn urls(&self) -> &[String] {
        self.listen_peer_urls.as_deref().unwrap_or_default()
    }
}
