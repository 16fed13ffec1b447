//! The flags for TLS on the client port.

use std::{path::PathBuf, time::Duration};

use clap::builder::BoolishValueParser;
use server::ClientPortCertificate;
use tls::{Policy, Version, web::ServerFiles};

use super::variable;
use crate::failure::Failure;

const YEAR: Duration = Duration::from_hours(365 * 24);

/// TLS on the client port. Changed files are reloaded.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "TLS of the client port")]
pub(super) struct ClientTlsFlags {
    /// PEM file of the server certificate
    #[arg(long, value_name = "FILE", env = variable("cert-file"), requires = "key_file")]
    cert_file: Option<PathBuf>,
    /// PEM file of the server certificate's key
    #[arg(long, value_name = "FILE", env = variable("key-file"), requires = "cert_file")]
    key_file: Option<PathBuf>,
    /// Create a self-signed certificate if --cert-file is not given
    #[arg(long, value_name = "BOOL", env = variable("auto-tls"), value_parser = BoolishValueParser::new(),
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    auto_tls: Option<bool>,
    /// Validity of the self-signed certificate in years [default: 1]
    #[arg(long, value_name = "YEARS", env = variable("self-signed-cert-validity"),
        value_parser = clap::value_parser!(u32).range(1..=100))]
    self_signed_cert_validity: Option<u32>,
    /// PEM file of the trusted client CAs; clients then need a certificate
    #[arg(long, value_name = "FILE", env = variable("trusted-ca-file"), requires = "cert_file")]
    trusted_ca_file: Option<PathBuf>,
    /// Require client certificates, and use their common names as user names
    #[arg(long, value_name = "BOOL", env = variable("client-cert-auth"), value_parser = BoolishValueParser::new(),
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    client_cert_auth: Option<bool>,
    /// File with revoked client certificates (CRL), PEM or DER
    #[arg(long, value_name = "FILE", env = variable("client-crl-file"), requires = "trusted_ca_file")]
    client_crl_file: Option<PathBuf>,
    /// Allowed DNS or IP SANs in client certificates
    #[arg(long, value_name = "HOST,…", value_delimiter = ',', env = variable("client-cert-allowed-hostname"),
        requires = "trusted_ca_file")]
    client_cert_allowed_hostname: Option<Vec<String>>,
    /// Cipher suites for TLS 1.2, by IANA name [default: all with forward secrecy]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', env = variable("cipher-suites"))]
    cipher_suites: Option<Vec<String>>,
    /// Lowest TLS version [default: TLS1.2]
    #[arg(long, value_name = "VERSION", env = variable("tls-min-version"), value_parser = version)]
    tls_min_version: Option<Version>,
    /// Highest TLS version [default: TLS1.3]
    #[arg(long, value_name = "VERSION", env = variable("tls-max-version"), value_parser = version)]
    tls_max_version: Option<Version>,
}

fn version(text: &str) -> Result<Version, String> {
    match text {
        "TLS1.2" => Ok(Version::Tls12),
        "TLS1.3" => Ok(Version::Tls13),
        other => Err(format!("{other:?} is neither TLS1.2 nor TLS1.3")),
    }
}

impl ClientTlsFlags {
    /// Whether clients need certificates, whose common names are user names.
    pub(super) fn requires_client_certificates(&self) -> bool {
        self.client_cert_auth.unwrap_or(false)
    }

    /// Certificate and TLS policy, if TLS is enabled.
    pub(super) fn resolve(self) -> Result<Option<(ClientPortCertificate, Policy)>, Failure> {
        if self.client_cert_auth == Some(true) && self.trusted_ca_file.is_none() {
            let failure = Failure::bad_args("--client-cert-auth needs --trusted-ca-file");
            return Err(failure.hint("give the CA of the client certificates by --trusted-ca-file"));
        }
        let default = Policy::default();
        let policy = Policy {
            min: self.tls_min_version.unwrap_or(default.min),
            max: self.tls_max_version.unwrap_or(default.max),
            suites: self.cipher_suites.unwrap_or_default(),
        };
        if policy.min > policy.max {
            return Err(Failure::bad_args("--tls-min-version is newer than --tls-max-version"));
        }
        policy.check().map_err(|error| Failure::bad_args(format!("--cipher-suites: {error}")))?;
        let files = self.cert_file.zip(self.key_file).map(|(cert, key)| ServerFiles {
            client_ca: self.trusted_ca_file,
            client_crl: self.client_crl_file,
            allowed_hostnames: self.client_cert_allowed_hostname.unwrap_or_default(),
            ..ServerFiles::new(cert, key)
        });
        let validity = YEAR * self.self_signed_cert_validity.unwrap_or(1);
        let self_signed = || ClientPortCertificate::SelfSigned { validity };
        let certificate =
            files.map(ClientPortCertificate::Files).or_else(|| (self.auto_tls == Some(true)).then(self_signed));
        Ok(certificate.map(|certificate| (certificate, policy)))
    }
}
