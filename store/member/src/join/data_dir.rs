//! Creates the data directory of a member that joins a cluster.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use ca::{CaError, CaKeys};
use proto::member as pb;
use raft::{ClusterId, MemberId};
use tracing::warn;
use zeroize::Zeroizing;

use crate::{
    config::Config,
    identity::member_file::{Identity, IdentityError},
};

/// The file with the nonce of an attempt to join, until the member exists.
const NONCE_FILE: &str = "joining.nonce";
/// Length of the nonce.
const NONCE_BYTES: usize = 32;

/// Why the data directory was not created.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The data directory belongs to a member already.
    #[error("data directory {} already belongs to member {member} of cluster {cluster}", .path.display())]
    AlreadyInitialized {
        /// The data directory.
        path: PathBuf,
        /// The member that the directory belongs to.
        member: MemberId,
        /// That member's cluster.
        cluster: ClusterId,
    },
    /// A file or directory could not be read or written.
    #[error("{}: {source}", .path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The member's identity file cannot be read or written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The received keys could not be saved.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// The cluster's response is incomplete.
    #[error("the cluster's response is incomplete: {0} missing")]
    Malformed(&'static str),
}

/// A member that has joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    /// The cluster that the member has joined.
    pub cluster: ClusterId,
    /// The member's id.
    pub member: MemberId,
}

/// The settings with which a member was last started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastBoot {
    /// The member's name.
    pub name: String,
    /// The URLs at which other members reach it.
    pub peer_urls: Vec<String>,
}

/// The settings of the last boot; `None` if the data directory is empty.
///
/// # Errors
/// [`IdentityError`] if they cannot be read.
pub fn last_boot(data_dir: &Path) -> Result<Option<LastBoot>, IdentityError> {
    let known = Identity::load(data_dir)?;
    Ok(known.map(|Identity { name, peer_urls, .. }| LastBoot { name, peer_urls }))
}

/// Rejects a data directory that belongs to a member.
pub(crate) fn check_uninitialized(data_dir: &Path) -> Result<(), JoinError> {
    if let Some(identity) = Identity::load(data_dir)? {
        let member = identity.member();
        let cluster = identity.cluster();
        return Err(JoinError::AlreadyInitialized { path: data_dir.to_owned(), member, cluster });
    }
    Ok(())
}

/// The nonce of an attempt to join. The cluster returns the same response to the same join token and nonce, so an
/// interrupted attempt can be retried. The nonce is kept in the data directory until the member exists, also after a
/// crash.
///
/// # Errors
/// See [`JoinError`]: the data directory belongs to a member, or cannot be written.
pub fn join_nonce(data_dir: &Path) -> Result<[u8; NONCE_BYTES], JoinError> {
    check_uninitialized(data_dir)?;
    make_private(data_dir)?;
    let path = data_dir.join(NONCE_FILE);
    let saved = match fs::read(&path) {
        Ok(saved) => saved,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(source) => return Err(JoinError::Io { path, source }),
    };
    if let Ok(nonce) = saved.try_into() {
        return Ok(nonce);
    }
    let nonce: [u8; NONCE_BYTES] = rand::random();
    // Only the owner may read the nonce, because together with the join token it gives access to the cluster's keys.
    durable::write(&path, &nonce, durable::PRIVATE_FILE).map_err(|source| JoinError::Io { path, source })?;
    Ok(nonce)
}

/// Creates the data directory of a member that the cluster has accepted. Saves its keys first and its identity last. An
/// interrupted call can be repeated.
///
/// # Errors
/// See [`JoinError`]. The member cannot start then, and the call can be repeated.
pub fn create_joined_member(config: &Config, response: &pb::JoinResponse) -> Result<JoinedMember, JoinError> {
    let Config { data_dir, name, advertise_peer_urls, .. } = config;
    check_uninitialized(data_dir)?;
    make_private(data_dir)?;
    let joined = JoinedMember { cluster: ClusterId(response.cluster_id), member: MemberId(response.member_id) };
    if joined.member.0 == 0 {
        return Err(JoinError::Malformed("member id"));
    }
    let keys = |ca: &Option<pb::IssuingCa>| ca.as_ref().map(ca_keys_from_wire).ok_or(JoinError::Malformed("keys"));
    let workloads = keys(&response.workloads)?;
    let members = keys(&response.peers)?;
    for (key_store, keys) in [(config.workload_ca_keys(), workloads), (config.member_ca_keys(), members)] {
        if !key_store.exists() {
            key_store.import(&keys)?;
        }
    }
    Identity::joined_member(joined.cluster, joined.member, name.clone(), advertise_peer_urls.clone()).save(data_dir)?;
    if let Err(error) = fs::remove_file(data_dir.join(NONCE_FILE))
        && error.kind() != io::ErrorKind::NotFound
    {
        warn!(%error, "cannot remove the nonce of the finished join from the data directory");
    }
    Ok(joined)
}

/// Converts keys from their protobuf message.
pub fn ca_keys_from_wire(keys: &pb::IssuingCa) -> CaKeys {
    CaKeys {
        root: keys.root.clone(),
        issuing: keys.issuing.clone(),
        issuing_key: Zeroizing::new(keys.issuing_key.to_vec()),
        shared_secret: Zeroizing::new(keys.shared_secret.to_vec()),
    }
}

/// Converts keys to their protobuf message.
pub fn wire_ca(keys: &CaKeys) -> pb::IssuingCa {
    pb::IssuingCa {
        root: keys.root.clone(),
        issuing: keys.issuing.clone(),
        issuing_key: Bytes::copy_from_slice(&keys.issuing_key),
        shared_secret: Bytes::copy_from_slice(&keys.shared_secret),
    }
}

fn make_private(path: &Path) -> Result<(), JoinError> {
    let made = durable::create_dir(path, durable::PRIVATE_DIR);
    made.map_err(|source| JoinError::Io { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use ca::{MemberCa, Time};
    use types::TrustDomain;

    use super::*;

    const PEER_URL: &str = "https://10.0.0.2:2380";

    fn member(data_dir: &Path) -> Config {
        let advertise_peer_urls = vec![PEER_URL.to_owned()];
        Config { name: "b".to_owned(), data_dir: data_dir.to_owned(), advertise_peer_urls, ..Config::default() }
    }

    fn join_response(dir: &Path) -> pb::JoinResponse {
        let key_store = member(dir).member_ca_keys();
        let cluster = TrustDomain::parse("0000000000000001.members").expect("a trust domain");
        MemberCa::create(&key_store, &cluster, Time::now()).expect("created");
        let keys = wire_ca(&key_store.export().expect("exported"));
        let workloads = Some(keys.clone());
        let peers = Some(keys);
        pb::JoinResponse { cluster_id: 1, member_id: 0xb, workloads, peers, ..Default::default() }
    }

    #[test]
    fn a_joined_member_has_encrypted_keys_and_keeps_its_identity() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join("a")).expect("a directory");
        let response = join_response(&dir.path().join("a"));
        let data = dir.path().join("b");
        assert_eq!(last_boot(&data).expect("readable"), None);
        let joined = create_joined_member(&member(&data), &response).expect("prepared");
        assert_eq!(joined, JoinedMember { cluster: ClusterId(1), member: MemberId(0xb) });
        let expected = LastBoot { name: "b".to_owned(), peer_urls: vec![PEER_URL.to_owned()] };
        assert_eq!(last_boot(&data).expect("readable"), Some(expected));
        assert!(MemberCa::open(&member(&data).member_ca_keys()).expect("unsealed").is_some());
        let key = &response.peers.as_ref().expect("keys").issuing_key[..];
        let sealed = fs::read(data.join("members/issuing.key.sealed")).expect("sealed");
        assert!(!sealed.windows(32).any(|window| key.windows(32).any(|part| part == window)));
        let again = create_joined_member(&member(&data), &response).expect_err("already initialized");
        assert!(matches!(again, JoinError::AlreadyInitialized { .. }), "{again}");
    }

    #[test]
    fn the_nonce_stays_the_same_until_the_member_exists() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join("a")).expect("a directory");
        let response = join_response(&dir.path().join("a"));
        let data = dir.path().join("b");
        let nonce = join_nonce(&data).expect("begun");
        assert_eq!(join_nonce(&data).expect("resumed"), nonce);
        assert_ne!(join_nonce(&dir.path().join("c")).expect("another"), nonce);
        let file = data.join(NONCE_FILE);
        assert_eq!(fs::metadata(&file).expect("kept").permissions().mode() & 0o777, 0o600);
        fs::write(&file, &nonce[1..]).expect("truncated");
        assert_ne!(join_nonce(&data).expect("a new attempt"), nonce);
        create_joined_member(&member(&data), &response).expect("prepared");
        assert!(!file.exists());
        assert!(matches!(join_nonce(&data).expect_err("initialized"), JoinError::AlreadyInitialized { .. }));
    }

    #[test]
    fn an_incomplete_response_creates_no_member() {
        let dir = tempfile::tempdir().expect("a directory");
        let whole = join_response(dir.path());
        for (name, lacking) in [
            ("b", pb::JoinResponse { peers: None, ..whole.clone() }),
            ("c", pb::JoinResponse { workloads: Some(pb::IssuingCa::default()), ..whole.clone() }),
            ("d", pb::JoinResponse { member_id: 0, ..whole }),
        ] {
            let data = dir.path().join(name);
            assert!(create_joined_member(&member(&data), &lacking).is_err());
            assert_eq!(last_boot(&data).expect("readable"), None);
        }
    }
}
