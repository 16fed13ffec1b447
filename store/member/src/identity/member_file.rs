//! The file `member.json` in a data directory, which says to which member it belongs.
//!
//! - Flags determine the identity only when the file is created.
//! - The file is written atomically, and before the member contacts a peer.
//! - The file is read before any database is opened. So a directory in another format, or with another program's
//!   data, is rejected unchanged.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use raft::{ClusterId, MemberId};
use serde::{Deserialize, Serialize};

use super::foreign_data;

/// The file's name in a data directory.
const FILE: &str = "member.json";
/// The format of the data directory. Raise it with each change after which an existing directory would be misread.
const FORMAT: u32 = 1;

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read or written.
    #[error("{}: {source}", .path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is corrupt, or another program wrote it.
    #[error("{}: {reason}; restore it from a backup, or replace the member", .path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The data directory has no member, but other data.
    #[error(
        "data directory {} has no {FILE}, but other data, such as {}. Choose an empty --data-dir. To take over the keys of \
         an etcd, run 'etcdctl snapshot save', and then 'meshstore store snapshot import'. The directory was not changed",
        .data_dir.display(),
        .file.display()
    )]
    ForeignData {
        /// The rejected directory.
        data_dir: PathBuf,
        /// One of the other program's files in the directory.
        file: PathBuf,
    },
    /// A build with another format has created the data directory.
    #[error(
        "data directory {} has format {format}, but this build of meshstore reads only format {FORMAT}. \
         Start the build that created the directory, or choose an empty --data-dir. The directory was not changed",
        .data_dir.display()
    )]
    OtherFormat {
        /// The rejected directory.
        data_dir: PathBuf,
        /// The directory's format. It is 0 for development builds that recorded none.
        format: u32,
    },
}

/// The part of the file that all formats share.
#[derive(Deserialize)]
struct Header {
    #[serde(default)]
    format: u32,
}

/// Which member of which cluster this is, and the settings of its last boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    format: u32,
    #[serde(with = "hexadecimal")]
    cluster: u64,
    #[serde(with = "hexadecimal")]
    member: u64,
    /// The member was added to an existing cluster, and gets its log from the others.
    pub(crate) joined: bool,
    /// The name in the settings of the last boot.
    pub(crate) name: String,
    /// The peer URLs in the settings of the last boot.
    pub(crate) peer_urls: Vec<String>,
}

impl Identity {
    /// An initial member of a new cluster.
    pub(crate) fn initial_member(cluster: ClusterId, member: MemberId, name: String, peer_urls: Vec<String>) -> Self {
        Self { format: FORMAT, cluster: cluster.0, member: member.0, joined: false, name, peer_urls }
    }

    /// A member that was added to a cluster.
    pub(crate) fn joined_member(cluster: ClusterId, member: MemberId, name: String, peer_urls: Vec<String>) -> Self {
        Self { joined: true, ..Self::initial_member(cluster, member, name, peer_urls) }
    }

    /// The same identity with the settings of this boot.
    pub(crate) fn started_with(&self, name: String, peer_urls: Vec<String>) -> Self {
        Self { name, peer_urls, ..self.clone() }
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        ClusterId(self.cluster)
    }

    pub(crate) fn member(&self) -> MemberId {
        MemberId(self.member)
    }

    /// Reads the file; `None` if there is none, and a new member may use the directory.
    pub(crate) fn load(data_dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = data_dir.join(FILE);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return match foreign_data::find(data_dir) {
                    Ok(None) => Ok(None),
                    Ok(Some(file)) => Err(IdentityError::ForeignData { data_dir: data_dir.to_owned(), file }),
                    Err(source) => Err(IdentityError::Io { path: data_dir.to_owned(), source }),
                };
            }
            Err(source) => return Err(IdentityError::Io { path, source }),
        };
        let malformed =
            |reason: serde_json::Error| IdentityError::Malformed { path: path.clone(), reason: reason.to_string() };
        let Header { format } = serde_json::from_slice(&text).map_err(malformed)?;
        if format != FORMAT {
            return Err(IdentityError::OtherFormat { data_dir: data_dir.to_owned(), format });
        }
        serde_json::from_slice(&text).map(Some).map_err(malformed)
    }

    /// Writes the file, or replaces it.
    pub(crate) fn save(&self, data_dir: &Path) -> Result<(), IdentityError> {
        let path = data_dir.join(FILE);
        let write =
            || durable::write(&path, (serde_json::to_string_pretty(self)? + "\n").as_bytes(), durable::PRIVATE_FILE);
        write().map_err(|source| IdentityError::Io { path, source })
    }
}

/// Ids in hexadecimal, as etcd prints them. JSON numbers cannot hold them.
mod hexadecimal {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "required by serde")]
    pub(crate) fn serialize<S: Serializer>(id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{id:x}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_round_trips_through_its_file() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(Identity::load(dir.path()).expect("readable"), None);
        let urls = vec!["https://10.0.0.2:2380".to_owned()];
        let identity = Identity::joined_member(ClusterId(u64::MAX), MemberId(0xb), "b".to_owned(), urls);
        identity.save(dir.path()).expect("saved");
        assert_eq!(Identity::load(dir.path()).expect("readable"), Some(identity.clone()));
        let later = Identity { name: "c".to_owned(), ..identity };
        later.save(dir.path()).expect("saved again");
        assert_eq!(Identity::load(dir.path()).expect("readable"), Some(later));
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 1, "nothing else is left there");
    }

    #[test]
    fn a_directory_of_another_format_is_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let older = r#"{"cluster": "1", "member": "2", "joined": false, "name": "a", "peer_urls": []}"#;
        for (text, expected) in [(older, 0), (r#"{"format": 99, "new_field": true}"#, 99)] {
            fs::write(dir.path().join(FILE), text).expect("written");
            let error = Identity::load(dir.path()).expect_err("another format");
            assert!(matches!(error, IdentityError::OtherFormat { format, .. } if format == expected), "{error}");
        }
    }

    #[test]
    fn a_corrupt_identity_file_is_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        for text in ["", "{", &format!(r#"{{"format": {FORMAT}, "cluster": "x"}}"#)] {
            fs::write(dir.path().join(FILE), text).expect("written");
            let error = Identity::load(dir.path()).expect_err("malformed");
            assert!(matches!(error, IdentityError::Malformed { .. }), "{text}: {error}");
        }
    }
}
