//! Where a data directory keeps the encrypted keys of CAs.

use std::path::Path;

use ca::KeyStore;

/// The file with the key-encryption key.
const KEK: &str = "ca.kek";

/// The keys of the CA that issues the workloads' certificates.
pub fn workload_ca_keys(data_dir: &Path) -> KeyStore {
    KeyStore::new(data_dir.join("ca"), data_dir.join(KEK))
}

/// The keys of the CA that issues the members' certificates.
pub fn member_ca_keys(data_dir: &Path) -> KeyStore {
    KeyStore::new(data_dir.join("members"), data_dir.join(KEK))
}
