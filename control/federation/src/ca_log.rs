//! Checks that the CA log of a peer is append-only, and that it contains a certificate.
//!
//! - A rewritten CA log is reported until the peer is removed. Traffic continues, since a restored backup looks the
//!   same.

use ca::{
    Time, TreeHead,
    proof::{self, ProofError, SignedTreeHead},
};
use proto::ca::{ProveRequest, ProveResponse, proofs_client::ProofsClient};
use serde::{Deserialize, Serialize};
use tls::TrustBundle;
use tonic::{Code, transport::Channel};

use crate::{dial, error::PeerCallError};

/// The last verified tree head of a peer's CA log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct VerifiedTreeHead {
    /// 0 before the first one.
    pub(crate) size: u64,
    root: [u8; 32],
    /// The last time that a tree was inconsistent with the previous one.
    #[serde(rename = "problem")]
    pub(crate) last_error: String,
}

impl VerifiedTreeHead {
    /// Requests the peer's current tree head, and a consistency proof from this one.
    pub(crate) async fn advance(&self, peer: Channel, roots: &TrustBundle) -> Result<Self, PeerCallError> {
        let mut client = ProofsClient::new(peer);
        let since = ProveRequest { first_tree_size: self.size, ..ProveRequest::default() };
        let proofs = match dial::with_timeout(client.prove(since)).await {
            // The peer has a smaller tree, or no longer has the one that we know.
            Err(status) if status.code() == Code::NotFound => {
                dial::response_of(client.prove(ProveRequest::default())).await?
            }
            response => response.map_err(|status| PeerCallError::Status(dial::reason(&status)))?,
        };
        let head = signed_head(&proofs, roots)?;
        let last_error = match self.check_consistent(&head, &proofs) {
            Ok(()) => self.last_error.clone(),
            Err(error) => format!("at {}, {error}", Time::now().rfc3339()),
        };
        Ok(Self { size: head.size, root: head.root, last_error })
    }

    fn check_consistent(&self, head: &TreeHead, proofs: &ProveResponse) -> Result<(), ProofError> {
        if self.size == 0 {
            return Ok(());
        }
        proof::verify_consistency(&TreeHead { size: self.size, root: self.root }, head, &hashes(&proofs.consistency)?)
    }
}

/// Checks that the certificate is in a tree that is consistent with the `known` one.
pub(crate) fn check_included(
    certificate: &[u8],
    proofs: &ProveResponse,
    roots: &TrustBundle,
    known: &VerifiedTreeHead,
) -> Result<(), ProofError> {
    let head = signed_head(proofs, roots)?;
    known.check_consistent(&head, proofs)?;
    proof::verify_entry(&proofs.leaf_input, certificate)?;
    proof::verify_inclusion(&head, proofs.leaf_index, &proofs.leaf_input, &hashes(&proofs.audit_path)?)
}

/// The tree head of a response, if a CA that chains to `roots` has signed it.
fn signed_head(proofs: &ProveResponse, roots: &TrustBundle) -> Result<TreeHead, ProofError> {
    let signed = SignedTreeHead {
        head: TreeHead { size: proofs.tree_size, root: hash(&proofs.sha256_root_hash)? },
        timestamp: proofs.timestamp,
        signature: proofs.tree_head_signature.clone(),
        issuing: proofs.issuing_certificate.clone(),
    };
    signed.verify(roots.roots()).map(|()| signed.head)
}

fn hashes(path: &[impl AsRef<[u8]>]) -> Result<Vec<[u8; 32]>, ProofError> {
    path.iter().map(|one| hash(one.as_ref())).collect()
}

fn hash(bytes: &[u8]) -> Result<[u8; 32], ProofError> {
    bytes.try_into().map_err(|_| ProofError::Malformed("hash"))
}
