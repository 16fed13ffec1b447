//! Files with proofs of the CA log: a signed tree head, and the inclusion proof of one certificate.
//!
//! - The names and encodings are those of RFC 6962, sections 4.3 and 4.6: binary values are in base64.

use std::{fs, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ca::{Time, TreeHead, proof::SignedTreeHead};
use client::identity::ProveResponse;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use crate::failure::Failure;

/// A signed tree head, and maybe the inclusion proof of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProofFile {
    tree_size: u64,
    timestamp: u64,
    sha256_root_hash: Bytes,
    tree_head_signature: Bytes,
    /// The certificate of the key that signed the tree head, DER. Not in the RFC.
    issuing_certificate: Bytes,
    #[serde(flatten)]
    pub(super) inclusion: Option<InclusionProof>,
}

/// The proof that a tree contains the entry of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InclusionProof {
    pub(super) leaf_index: u64,
    pub(super) leaf_input: Bytes,
    audit_path: Vec<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bytes(pub(super) Vec<u8>);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        STANDARD.decode(String::deserialize(deserializer)?).map(Self).map_err(D::Error::custom)
    }
}

impl From<ProveResponse> for ProofFile {
    fn from(response: ProveResponse) -> Self {
        let bytes = |bytes: &[u8]| Bytes(bytes.to_vec());
        let inclusion = InclusionProof {
            leaf_index: response.leaf_index,
            leaf_input: bytes(&response.leaf_input),
            audit_path: response.audit_path.iter().map(|hash| bytes(hash)).collect(),
        };
        Self {
            tree_size: response.tree_size,
            timestamp: response.timestamp,
            sha256_root_hash: bytes(&response.sha256_root_hash),
            tree_head_signature: bytes(&response.tree_head_signature),
            issuing_certificate: bytes(&response.issuing_certificate),
            inclusion: Some(inclusion).filter(|proof| !proof.leaf_input.0.is_empty()),
        }
    }
}

impl ProofFile {
    /// Reads a file. `flag`: its name for errors.
    pub(super) fn read(path: &Path, flag: &str) -> Result<Self, Failure> {
        let unusable = |problem: String| Failure::bad_args(format!("{flag} {}: {problem}", path.display()));
        let text = fs::read_to_string(path).map_err(|error| unusable(error.to_string()))?;
        serde_json::from_str(&text).map_err(|error| unusable(format!("not a tree head or proof of meshstore: {error}")))
    }

    /// Describes what the file proves.
    pub(super) fn summary(&self) -> String {
        let time = Time::new(self.timestamp / 1000).map_or_else(String::new, Time::rfc3339);
        let entry = self.inclusion.as_ref().map_or_default(|proof| format!("entry {} of ", proof.leaf_index));
        format!("{entry}the CA log, which had {} entries at {time}", self.tree_size)
    }

    /// The signed tree head.
    pub(super) fn tree_head(&self) -> Result<SignedTreeHead, Failure> {
        Ok(SignedTreeHead {
            head: TreeHead { size: self.tree_size, root: hash(&self.sha256_root_hash.0)? },
            timestamp: self.timestamp,
            signature: self.tree_head_signature.0.clone().into(),
            issuing: self.issuing_certificate.0.clone().into(),
        })
    }
}

impl InclusionProof {
    /// The audit path, from the leaf to the root.
    pub(super) fn path(&self) -> Result<Vec<[u8; 32]>, Failure> {
        self.audit_path.iter().map(|one| hash(&one.0)).collect()
    }
}

pub(super) fn hash(bytes: &[u8]) -> Result<[u8; 32], Failure> {
    bytes.try_into().map_err(|_| Failure::bad_args("the proof has a hash that is not 32 bytes long"))
}
