//! The flags for the renewal of the CA, and for backups.

use std::{path::PathBuf, time::Duration};

use kubernetes::cert_manager::IssuerRef;
use server::{
    UpstreamCa,
    backup::{BucketUrl, Schedule},
};

use super::variable;
use crate::duration::parse_ttl;

/// Flags of the CA's renewal and of backups. All members should have the same, and one member does the work.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "CA renewal and backups")]
pub(super) struct JobFlags {
    /// Program that signs the mesh's CA, now and after each half of its lifetime. It reads a CSR, and prints the chain
    /// with the root
    #[arg(long, value_name = "FILE", env = variable("ca-command"))]
    ca_command: Option<PathBuf>,
    /// Issuer of cert-manager that signs the mesh's CA instead
    #[arg(long, value_name = "KIND/NAME", env = variable("ca-issuer"), requires = "kubernetes", conflicts_with = "ca_command")]
    ca_issuer: Option<IssuerRef>,
    /// Lifetime to request from that issuer [default: 8760h]
    #[arg(long, value_name = "TIME", env = variable("ca-duration"), value_parser = parse_ttl, requires = "ca_issuer")]
    ca_duration: Option<Duration>,
    /// Bucket and prefix for scheduled backups, with the scheme s3, gs or az
    #[arg(long, value_name = "URL", env = variable("backup-url"), requires = "backup_passphrase_file")]
    backup_url: Option<BucketUrl>,
    /// File with the passphrase of those backups: at least 20 random characters
    #[arg(long, value_name = "FILE", env = variable("backup-passphrase-file"))]
    backup_passphrase_file: Option<PathBuf>,
    /// Time between two backups [default: 6h]
    #[arg(long, value_name = "TIME", env = variable("backup-interval"), value_parser = parse_ttl, requires = "backup_url")]
    backup_interval: Option<Duration>,
    /// Age at which a backup is deleted, unless it is one of the newest three [default: 336h]
    #[arg(long, value_name = "TIME", env = variable("backup-retention"), value_parser = parse_ttl, requires = "backup_url")]
    backup_retention: Option<Duration>,
    /// Backup that the first pod of a new installation restores. Outside Kubernetes, run 'meshstore restore'
    #[arg(long, value_name = "URL", env = variable("restore-from"), requires_all = ["kubernetes_token_file", "backup_passphrase_file"])]
    restore_from: Option<BucketUrl>,
}

impl JobFlags {
    pub(super) fn upstream_ca(&self) -> Option<UpstreamCa> {
        let duration = self.ca_duration.unwrap_or(Duration::from_hours(365 * 24));
        let cert_manager = self.ca_issuer.clone().map(|issuer| UpstreamCa::CertManager { issuer, duration });
        cert_manager.or(self.ca_command.clone().map(UpstreamCa::Command))
    }

    pub(super) fn backups(&self) -> Option<Schedule> {
        Some(Schedule {
            url: self.backup_url.clone()?,
            passphrase_file: self.backup_passphrase_file.clone()?,
            interval: self.backup_interval.unwrap_or(Duration::from_hours(6)),
            retention: self.backup_retention.unwrap_or(Duration::from_hours(14 * 24)),
        })
    }

    /// The backup, and the file with its passphrase.
    pub(super) fn restore_from(&self) -> Option<(BucketUrl, PathBuf)> {
        self.restore_from.clone().zip(self.backup_passphrase_file.clone())
    }
}
