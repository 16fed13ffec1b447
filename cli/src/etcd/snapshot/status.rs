//! `snapshot status`: prints information about a snapshot file.

use super::snapshot_failure;
use crate::{
    failure::Failure,
    output::{Format, size, table},
};
use member::SnapshotStatus;
use std::{
    io::{self, Write},
    path::PathBuf,
};

/// Verifies a snapshot file, and prints its hash, revision, number of keys, size and version
///
/// The number of keys is without deleted ones, as in etcdutl 3.6. etcdutl 3.5 counts all revisions. The version is the
/// oldest etcd that can read the file. Files of etcd 3.5 have none.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  meshstore store snapshot status backup.db -w table")]
pub(crate) struct Args {
    /// Snapshot file of meshstore or etcd
    file: PathBuf,
    /// Output format [env: `ETCDCTL_WRITE_OUT`] [default: simple]
    #[arg(short = 'w', long, visible_short_alias = 'o', visible_alias = "output", value_enum, global = true)]
    write_out: Option<Format>,
}

impl Args {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let named = std::env::var("ETCDCTL_WRITE_OUT").ok().filter(|name| !name.is_empty());
        let named = named.map(|name| Format::named(&name)).transpose();
        let named = named.map_err(|error| Failure::bad_args(format!("ETCDCTL_WRITE_OUT: {error}")))?;
        let format = self.write_out.or(named).unwrap_or_default();
        let reading = tokio::task::spawn_blocking(move || {
            member::snapshot_status(&self.file).map_err(|error| snapshot_failure(&self.file, error))
        });
        let status = reading.await.map_err(Failure::error)??;
        Ok(print(&status, format, &mut io::stdout().lock())?)
    }
}

fn print(status: &SnapshotStatus, format: Format, out: &mut dyn Write) -> io::Result<()> {
    let SnapshotStatus { hash, revision, total_keys, total_bytes, version } = status;
    match format {
        Format::Simple => {
            // An empty version column is left out, which gives the output of etcdutl 3.5.
            let columns = columns(status);
            let shown = if version.is_empty() { &columns[..4] } else { &columns[..] };
            writeln!(out, "{}", shown.join(", "))
        }
        Format::Table | Format::Wide => table::bordered(
            &["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"],
            &[columns(status).to_vec()],
            out,
        ),
        Format::Json | Format::Yaml => {
            let object = serde_json::json!({
                "hash": hash, "revision": revision, "totalKey": total_keys, "totalSize": total_bytes, "version": version,
            });
            if format == Format::Json {
                return writeln!(out, "{object}");
            }
            write!(out, "{}", serde_saphyr::to_string(&object).map_err(io::Error::other)?)
        }
    }
}

fn columns(status: &SnapshotStatus) -> [String; 5] {
    let SnapshotStatus { hash, revision, total_keys, total_bytes, version } = status;
    let bytes = i64::try_from(*total_bytes).unwrap_or(i64::MAX);
    [format!("{hash:x}"), revision.to_string(), total_keys.to_string(), size(bytes), version.clone()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_printed_as_by_etcdutl() {
        let version = "3.6.0".to_owned();
        let status = SnapshotStatus { hash: 0xFE01_CF57, revision: 10, total_keys: 7, total_bytes: 20_480, version };
        let cases = [
            (Format::Simple, "fe01cf57, 10, 7, 20 kB, 3.6.0\n"),
            (
                Format::Json,
                "{\"hash\":4261531479,\"revision\":10,\"totalKey\":7,\"totalSize\":20480,\"version\":\"3.6.0\"}\n",
            ),
        ];
        for (format, expected) in cases {
            let mut out = Vec::new();
            print(&status, format, &mut out).unwrap();
            assert_eq!(String::from_utf8_lossy(&out), expected);
        }
        let mut out = Vec::new();
        let of_35 = SnapshotStatus { version: String::new(), ..status };
        print(&of_35, Format::Simple, &mut out).unwrap();
        assert_eq!(String::from_utf8_lossy(&out), "fe01cf57, 10, 7, 20 kB\n");
    }
}
