//! `meshstore restore`: creates the first member of a new cluster from a backup.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use serde_json::json;
use server::{
    backup::{self, Bucket, Extracted},
    bootstrap::Settings,
};

use super::{PassphraseFlag, bucket_url};
use crate::{
    addresses::Host,
    cluster::{
        bootstrap::{FirstMember, first_member_config, next_members},
        member_name,
    },
    document::Output,
    etcd::snapshot::snapshot_failure,
    failure::{Failure, unreadable},
    kek_flag::KekFlag,
};

/// Creates the first member of a new cluster from a backup, and prints the commands with which the others join
///
/// Stop all members of the old cluster first. Hosts and proxies reconnect by themselves if a new member has the address
/// of an old one.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: restore a file; the newest backup in a bucket; only verify it
  sudo meshstore restore mesh.backup --advertise 10.0.0.1 --start
  sudo -E meshstore restore s3://backups/mesh --advertise 10.0.0.1 --start
  meshstore restore mesh.backup --dry-run

On Kubernetes, run: meshstore install --set backup.restoreFrom=s3://backups/mesh")]
pub(crate) struct RestoreArgs {
    /// File of 'meshstore backup'; or the URL of a backup in a bucket, or of a prefix for its newest backup
    #[arg(value_name = "FILE|URL")]
    file: PathBuf,
    /// IP address or DNS name at which other hosts reach this one [default: its address on the default route]
    #[arg(long, value_name = "HOST")]
    advertise: Option<Host>,
    /// Run the member by the package's systemd unit, with its data in /var/lib/meshstore/server; needs root
    #[arg(long, conflicts_with = "data_dir")]
    start: bool,
    /// Data directory; it must not exist yet, or be empty
    #[arg(long, value_name = "DIR", env = "ETCD_DATA_DIR", default_value = "default.meshstore")]
    data_dir: PathBuf,
    /// Name of this member [default: the host name]
    #[arg(long, value_parser = member_name)]
    name: Option<String>,
    /// Make a join token for a member of this name, valid for a day; may be repeated [default: member-2 and member-3]
    #[arg(long = "member-token", value_name = "NAME", value_parser = member_name)]
    new_members: Vec<String>,
    /// Name of the context with the new administrator's credentials [default: the trust domain]
    #[arg(long, value_name = "NAME", global = true)]
    context: Option<String>,
    /// Only decrypt and verify the file
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    kek: KekFlag,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    passphrase: PassphraseFlag,
}

impl RestoreArgs {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        if self.dry_run {
            let header = self.extract(&std::env::temp_dir()).await?.header;
            let document = json!({"trustDomain": header.trust_domain, "created": header.created});
            return self.output.print(&document, &mut io::stdout(), |_| Ok(()));
        }
        let host = self.advertise.clone().or_else(|| crate::host_address::find().map(Host::Ip));
        let host = host.ok_or_else(|| Failure::bad_args("cannot find this host's address").hint("give --advertise"))?;
        let member = member::Config { data_dir: self.data_dir.clone(), ..member::Config::default() };
        let mut member = first_member_config(member, self.name.clone(), &host, self.start)?;
        member.keks = self.kek.read(&member.data_dir)?;
        let first = FirstMember {
            host,
            start: self.start,
            has_context: true,
            context: self.context.clone(),
            output: self.output,
        };
        first.prepare().await?;
        if fs::read_dir(&member.data_dir).is_ok_and(|mut entries| entries.next().is_some()) {
            let failure = Failure::bad_args(format!("data directory {} is not empty", member.data_dir.display()));
            return Err(failure.hint("a restore never overwrites data: move the directory away"));
        }
        // The backup is decrypted on the data directory's disk, which is trusted with this data and has the space.
        let nearest = member.data_dir.ancestors().find(|directory| directory.is_dir()).unwrap_or(Path::new("."));
        self.extract(nearest)
            .await?
            .restore(member.clone())
            .await
            .map_err(|error| snapshot_failure(&self.file, error))?;
        writeln!(
            io::stderr(),
            "Restored. Unused join tokens are revoked. Repeat the revocations that you made after the backup."
        )?;
        let new_members = if self.new_members.is_empty() { next_members(&member.name) } else { self.new_members };
        first
            .create(Settings {
                member,
                trust_domain: None,
                mtls: None,
                credentials_dir: PathBuf::new(),
                join: Vec::new(),
                new_members,
            })
            .await
    }

    /// Decrypts the snapshot into an unlinked temporary file in `directory`, verifies it, and says what the backup
    /// contains.
    async fn extract(&self, directory: &Path) -> Result<Extracted, Failure> {
        let passphrase = self.passphrase.read(false).await?;
        let (file, name) = match bucket_url(&self.file)? {
            Some(url) => Bucket::open(&url)?.download(directory).await?,
            None => (
                File::open(&self.file).map_err(|error| unreadable("backup", &self.file, &error))?,
                self.file.display().to_string(),
            ),
        };
        let extracted = backup::extract(&file, &name, &passphrase, directory)?;
        let status =
            member::snapshot_status(&extracted.snapshot()).map_err(|error| snapshot_failure(&self.file, error))?;
        writeln!(
            io::stderr(),
            "{name} is an intact backup of {} from {}, at revision {}.",
            types::printable(&extracted.header.trust_domain),
            types::printable(&extracted.header.created),
            status.revision,
        )?;
        Ok(extracted)
    }
}
