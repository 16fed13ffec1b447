//! Where a data directory keeps private keys, and how they move to an external key-encryption key.

use std::{fs, io, path::Path};

use ca::{CaError, KeyStore};
use tracing::info;
use zeroize::Zeroizing;

use crate::config::Config;

/// The directories of the CA of workloads, and of the CA of members.
const WORKLOAD_CA: &str = "ca";
const MEMBER_CA: &str = "members";
/// The file with the local key-encryption key. A member with an external key has none.
const LOCAL_KEK: &str = "ca.kek";
/// The file with the client port's certificate and key. Only an external key-encryption key encrypts it.
const CLIENT_PORT_KEY: &str = "client-port.pem";

/// Whether a data directory has the keys of a mesh's CA.
pub fn has_mesh_keys(data_dir: &Path) -> bool {
    data_dir.join(WORKLOAD_CA).symlink_metadata().is_ok()
}

impl Config {
    /// The keys of the CA that issues the workloads' certificates.
    pub fn workload_ca_keys(&self) -> KeyStore {
        self.key_store(WORKLOAD_CA)
    }

    /// The keys of the CA that issues the members' certificates.
    pub fn member_ca_keys(&self) -> KeyStore {
        self.key_store(MEMBER_CA)
    }

    fn key_store(&self, name: &str) -> KeyStore {
        KeyStore::new(self.data_dir.join(name), self.data_dir.join(LOCAL_KEK)).with_external(self.keks.clone())
    }

    /// The certificate chain and the key that [`Self::save_client_port_key`] has saved, PEM. `None` if there are none,
    /// or if they cannot be decrypted.
    pub fn client_port_key(&self) -> Option<Zeroizing<Vec<u8>>> {
        let saved = Zeroizing::new(fs::read(self.data_dir.join(CLIENT_PORT_KEY)).ok()?);
        self.keks.unseal(CLIENT_PORT_KEY, &saved).ok()
    }

    /// Saves the certificate chain and the key of the client port, PEM.
    ///
    /// # Errors
    /// The disk's error.
    pub fn save_client_port_key(&self, pem: &[u8]) -> Result<(), CaError> {
        let path = self.data_dir.join(CLIENT_PORT_KEY);
        tls::write_private(&path, &self.keks.seal(CLIENT_PORT_KEY, pem)?).map_err(|source| CaError::Io { path, source })
    }

    /// Checks that the keys of the CAs can be decrypted, and that their certificates are intact. It changes nothing.
    ///
    /// # Errors
    /// [`CaError::Sealed`] if the key-encryption key is missing or wrong; otherwise the disk's error.
    pub fn check_keys(&self) -> Result<(), CaError> {
        self.workload_ca_keys().check().and(self.member_ca_keys().check())
    }

    /// Rejects the data directory of a mesh that has lost the keys of its CA. It would start as a plain store.
    pub(crate) fn require_mesh_keys(&self) -> Result<(), CaError> {
        if self.member_ca_keys().exists() && !self.workload_ca_keys().exists() {
            let expected = "there: put back the keys of the mesh's CA, or replace this member";
            return Err(CaError::Content { path: self.data_dir.join(WORKLOAD_CA), expected });
        }
        Ok(())
    }

    /// Encrypts all keys with the first external key, if there is one, and deletes the local key. No other process may
    /// use the data directory. After a crash, the same call finishes the work.
    ///
    /// # Errors
    /// As for [`Self::check_keys`].
    pub fn reseal_keys(&self) -> Result<(), CaError> {
        if self.keks.is_empty() {
            return Ok(());
        }
        self.workload_ca_keys().reseal()?;
        self.member_ca_keys().reseal()?;
        if let Some(pem) = self.client_port_key() {
            self.save_client_port_key(&pem)?;
        }
        // The local key-encryption key is deleted last, because a file that is not encrypted again yet still needs it.
        let path = self.data_dir.join(LOCAL_KEK);
        match fs::remove_file(&path) {
            Ok(()) => info!(deleted = %path.display(), "the keys of the CA are now encrypted with --kek-file"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(CaError::Io { path, source }),
        }
        durable::sync_dir(&self.data_dir).map_err(|source| CaError::Io { path: self.data_dir.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use ca::{ExternalKeks, Kek, Time};
    use types::TrustDomain;

    use super::*;

    /// The member in `dir`, with one external key for each of these bytes.
    fn member(dir: &Path, keys: &[u8]) -> Config {
        let read = |byte: &u8| {
            fs::write(dir.join("external"), [*byte; 32]).unwrap();
            Kek::read(&dir.join("external")).unwrap()
        };
        Config { data_dir: dir.join("data"), keks: ExternalKeks(keys.iter().map(read).collect()), ..Config::default() }
    }

    /// Creates the keys of a member, and returns its issuing key.
    fn create(config: &Config) -> Vec<u8> {
        fs::create_dir(&config.data_dir).unwrap();
        for keys in [config.workload_ca_keys(), config.member_ca_keys()] {
            keys.create(&TrustDomain::parse("mesh").unwrap(), Time::now()).unwrap();
        }
        config.save_client_port_key(b"PRIVATE KEY").unwrap();
        config.workload_ca_keys().export().unwrap().issuing_key.to_vec()
    }

    #[test]
    fn a_member_with_an_external_key_has_no_local_one() {
        let dir = tempfile::tempdir().unwrap();
        create(&member(dir.path(), &[1]));
        for wrong in [&[][..], &[2]] {
            assert!(matches!(member(dir.path(), wrong).check_keys(), Err(CaError::Sealed(_))));
            assert_eq!(member(dir.path(), wrong).client_port_key(), None);
        }
        assert!(member(dir.path(), &[2]).reseal_keys().is_err());
        member(dir.path(), &[1]).check_keys().unwrap();
        assert!(!dir.path().join("data").join(LOCAL_KEK).exists());
    }

    #[test]
    fn a_crash_at_any_file_of_an_adoption_or_a_rotation_loses_nothing() {
        let files = ["ca/shared.key.sealed", "ca/issuing.key.sealed", "members/shared.key.sealed", CLIENT_PORT_KEY];
        for (old, during) in [(&[][..], &[2][..]), (&[1], &[2, 1])] {
            for file in files {
                let dir = tempfile::tempdir().unwrap();
                let issuing_key = create(&member(dir.path(), old));
                let changing = member(dir.path(), during);
                // A directory with the name of the temporary file makes the write fail, as a crash would.
                let obstacle =
                    changing.data_dir.join(file).with_file_name(format!(".{}.new", file.rsplit('/').next().unwrap()));
                fs::create_dir(&obstacle).unwrap();
                assert!(changing.reseal_keys().is_err(), "{file}");
                fs::remove_dir(obstacle).unwrap();
                changing.check_keys().unwrap();
                changing.reseal_keys().unwrap();

                let new = member(dir.path(), &[2]);
                new.check_keys().unwrap();
                assert_eq!(*new.workload_ca_keys().export().unwrap().issuing_key, issuing_key);
                assert_eq!(new.client_port_key().unwrap()[..], *b"PRIVATE KEY");
                let before = member(dir.path(), old);
                assert!(before.check_keys().is_err() && before.client_port_key().is_none(), "{file}");
            }
        }
    }
}
