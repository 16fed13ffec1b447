//! Proofs for external verifiers: see [`crate::proof`].

use bytes::Bytes;
use types::SpiffeId;

use super::{IssueError, Issuer};
use crate::{ca_log::LeafIndex, proof::SignedTreeHead};

/// A tree head, and the requested proof for its tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proof {
    /// The head of the current tree.
    pub(crate) tree_head: SignedTreeHead,
    /// The inclusion proof of one entry.
    pub(crate) inclusion: Option<InclusionProof>,
    /// The consistency proof that an earlier tree is a prefix of this one.
    pub(crate) consistency: Vec<[u8; 32]>,
}

/// Proves that the tree contains the entry of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InclusionProof {
    /// The leaf index of the entry.
    pub(crate) leaf_index: LeafIndex,
    /// The bytes of the entry, whose hash is the leaf.
    pub(crate) entry: Bytes,
    /// The audit path from the leaf to the root.
    pub(crate) path: Vec<[u8; 32]>,
}

/// Who asks for a proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verifier {
    /// An administrator, who may see every entry.
    Administrator,
    /// A peer cluster. It sees only the entries of workloads, because the others name this cluster's users and hosts.
    Peer,
}

impl Verifier {
    fn may_see(self, id: &SpiffeId) -> bool {
        self == Self::Administrator || !id.is_reserved()
    }
}

impl Issuer {
    /// Proves that the CA log contains the certificate `serial`, and that its first `first_size` entries are a prefix
    /// of the current tree; 0 for no such proof.
    ///
    /// # Errors
    /// [`IssueError::NotFound`] if the CA log does not have the certificate or the hashes for the proof.
    pub(crate) async fn prove(
        &self,
        verifier: Verifier,
        serial: Option<[u8; 16]>,
        first_size: u64,
    ) -> Result<Proof, IssueError> {
        self.log.read_barrier().await?;
        let ca = self.ca.clone();
        let ca_log = self.ca_log.clone();
        let prove = move || {
            let tree_head = ca.sign_tree_head()?;
            let size = tree_head.head.size;
            let Some(consistency) = ca_log.consistency_proof(first_size, size)?.or((first_size == 0).then(Vec::new))
            else {
                return Err(IssueError::NotFound(format!(
                    "the CA log cannot prove anything about its first {first_size} entries: it has {size}, and keeps the hashes of \
                     old ones for 30 days"
                )));
            };
            let inclusion = serial.map(|serial| {
                let issued = ca_log.with_serial(&serial)?.filter(|issued| verifier.may_see(&issued.record.spiffe_id));
                let issued = issued.ok_or_else(|| {
                    IssueError::NotFound(format!(
                        "the CA log has no certificate with the serial number {}: another mesh issued it, or it has expired",
                        const_hex::encode(serial)
                    ))
                })?;
                let leaf_index = issued.record.leaf_index;
                let entry = ca_log.entry(leaf_index)?;
                let path = ca_log.inclusion_proof(leaf_index, size)?;
                let (Some(entry), Some(path)) = (entry, path) else {
                    return Err(IssueError::NotFound(format!(
                        "the CA log cannot prove entry {leaf_index}: its record or its hashes were pruned"
                    )));
                };
                Ok(InclusionProof { leaf_index, entry, path })
            });
            Ok(Proof { tree_head, inclusion: inclusion.transpose()?, consistency })
        };
        self.run_blocking(prove).await?
    }
}
