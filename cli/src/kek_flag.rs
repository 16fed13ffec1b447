//! `--kek-file`, for each command that reads or writes the keys in a data directory.

use std::path::{Path, PathBuf};

use ca::{ExternalKeks, Kek};

use crate::failure::Failure;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct KekFlag {
    /// File with the 32-byte key that encrypts the CA's keys, raw or in base64. To rotate it, give the new file and
    /// then the old one [default: ca.kek in the data directory]
    #[arg(long, value_name = "FILE,…", value_delimiter = ',', env = "ETCD_KEK_FILE")]
    kek_file: Vec<PathBuf>,
}

impl KekFlag {
    /// Reads the keys for a data directory. Call it only once, since a file may be a pipe.
    pub(crate) fn read(&self, data_dir: &Path) -> Result<ExternalKeks, Failure> {
        let data_dir = data_dir.canonicalize().ok();
        let read = |file: &PathBuf| {
            // A key-encryption key inside the data directory would protect nothing. If it were ca.kek, the server would
            // also delete it.
            if file.canonicalize().ok().zip(data_dir.as_ref()).is_some_and(|(file, dir)| file.starts_with(dir)) {
                let failure = Failure::bad_args(format!("--kek-file: {} is in the data directory", file.display()));
                return Err(failure.hint("deliver the key to another place, such as a tmpfs below /run"));
            }
            Kek::read(file).map_err(|error| Failure::bad_args(format!("--kek-file: {error}")))
        };
        self.kek_file.iter().map(read).collect::<Result<_, _>>().map(ExternalKeks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_in_the_data_directory_is_rejected_also_behind_a_link() {
        let [data, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::fs::write(data.path().join("ca.kek"), [1; 32]).unwrap();
        std::os::unix::fs::symlink(data.path().join("ca.kek"), other.path().join("kek")).unwrap();
        let flag = KekFlag { kek_file: vec![other.path().join("kek")] };
        assert!(flag.read(data.path()).unwrap_err().text.ends_with("is in the data directory"));
        assert_eq!(flag.read(Path::new("elsewhere")).unwrap().0.len(), 1);
    }
}
