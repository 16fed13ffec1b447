//! Checks that the ledger of a peer only grows, and that it contains a certificate.
//!
//! - A rewritten ledger is reported until the peer is removed. Traffic continues, since a restored backup looks the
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

/// The last verified tree of a peer's ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KnownLedger {
    /// 0 before the first one.
    pub(crate) size: u64,
    root: [u8; 32],
    /// The last time that a tree did not continue the one before.
    pub(crate) problem: String,
}

impl KnownLedger {
    /// Asks the peer for its present tree, and for the proof that it continues this one.
    pub(crate) async fn advance(&self, peer: Channel, roots: &TrustBundle) -> Result<Self, PeerCallError> {
        let mut client = ProofsClient::new(peer);
        let since = ProveRequest { first_tree_size: self.size, ..ProveRequest::default() };
        let proven = match dial::in_time(client.prove(since)).await {
            // The peer has a smaller tree, or has forgotten ours.
            Err(status) if status.code() == Code::NotFound => {
                dial::response_of(client.prove(ProveRequest::default())).await?
            }
            response => response.map_err(|status| PeerCallError::Status(dial::reason(&status)))?,
        };
        let head = signed_head(&proven, roots)?;
        let problem = match self.check_continued(&head, &proven) {
            Ok(()) => self.problem.clone(),
            Err(error) => format!("at {}, {error}", Time::now().rfc3339()),
        };
        Ok(Self { size: head.size, root: head.root, problem })
    }

    fn check_continued(&self, head: &TreeHead, proven: &ProveResponse) -> Result<(), ProofError> {
        if self.size == 0 {
            return Ok(());
        }
        proof::verify_consistency(&TreeHead { size: self.size, root: self.root }, head, &hashes(&proven.consistency)?)
    }
}

/// Checks that the certificate is in a tree that continues the `known` one.
pub(crate) fn check_included(
    certificate: &[u8],
    proven: &ProveResponse,
    roots: &TrustBundle,
    known: &KnownLedger,
) -> Result<(), ProofError> {
    let head = signed_head(proven, roots)?;
    known.check_continued(&head, proven)?;
    proof::verify_entry(&proven.leaf_input, certificate)?;
    proof::verify_inclusion(&head, proven.leaf_index, &proven.leaf_input, &hashes(&proven.audit_path)?)
}

/// The tree head of a response, if a CA below `roots` has signed it.
fn signed_head(proven: &ProveResponse, roots: &TrustBundle) -> Result<TreeHead, ProofError> {
    let signed = SignedTreeHead {
        head: TreeHead { size: proven.tree_size, root: hash(&proven.sha256_root_hash)? },
        timestamp: proven.timestamp,
        signature: proven.tree_head_signature.clone(),
        issuing: proven.issuing_certificate.clone(),
    };
    signed.verify(roots.roots()).map(|()| signed.head)
}

fn hashes(path: &[impl AsRef<[u8]>]) -> Result<Vec<[u8; 32]>, ProofError> {
    path.iter().map(|one| hash(one.as_ref())).collect()
}

fn hash(bytes: &[u8]) -> Result<[u8; 32], ProofError> {
    bytes.try_into().map_err(|_| ProofError::Malformed("hash"))
}
