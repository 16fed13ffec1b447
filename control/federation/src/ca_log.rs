//! Checks that the CA log of a peer is append-only, and that it contains a certificate.
//!
//! - A rewritten CA log is reported for a day. Traffic continues, since a restored backup and a lost volume look the
//!   same.

use std::time::{Duration, SystemTime};

use ca::{
    Time, TreeHead,
    proof::{self, ProofError, SignedTreeHead, hashes},
};
use proto::ca::{ProveRequest, ProveResponse, proofs_client::ProofsClient};
use serde::{Deserialize, Serialize};
use tls::TrustBundle;
use tonic::{Code, transport::Channel};

use crate::{dial, error::PeerCallError};

/// How long an inconsistent tree is a problem. Its alert has to resolve, since the peer cannot undo a restore.
const REPORT_TIME: Duration = Duration::from_hours(24);

/// The last verified tree head of a peer's CA log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct VerifiedTreeHead {
    /// The number of entries in the tree. It is 0 before the first tree head.
    pub(crate) size: u64,
    pub(crate) root: [u8; 32],
    /// The last time that a tree was inconsistent with the previous one.
    #[serde(rename = "problem")]
    pub(crate) last_error: String,
    /// When a tree was last inconsistent.
    failed_at: Option<SystemTime>,
    /// Why the last checks have got no tree head. Empty if they have.
    pub(crate) missing_proof: String,
}

impl VerifiedTreeHead {
    pub(crate) fn is_verified(&self) -> bool {
        self.size > 0 && self.missing_proof.is_empty()
    }

    /// A recent inconsistency, or why a connected peer gives no proof. Otherwise it is empty.
    pub(crate) fn problem(&self, is_connected: bool) -> String {
        if self.failed_at.is_some_and(|at| at.elapsed().unwrap_or_default() < REPORT_TIME) {
            self.last_error.clone()
        } else if is_connected && !self.missing_proof.is_empty() {
            format!("its CA log cannot be verified: {}", self.missing_proof)
        } else {
            String::new()
        }
    }

    /// Requests the peer's current tree head, and a consistency proof from this one. `advertised`: the size that
    /// the peer's stream has announced.
    pub(crate) async fn advance(
        &self,
        peer: Channel,
        roots: &TrustBundle,
        advertised: u64,
    ) -> Result<Self, PeerCallError> {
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
        if head.size < advertised.max(1) {
            return Err(PeerCallError::OldTreeHead { proven: head.size, advertised });
        }
        let mut next = Self { size: head.size, root: head.root, missing_proof: String::new(), ..self.clone() };
        if let Err(error) = self.check_consistent(&head, &proofs) {
            next.last_error = format!("at {}, {error}", Time::now().rfc3339());
            next.failed_at = Some(SystemTime::now());
        }
        Ok(next)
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
    let signed = SignedTreeHead::of(proofs)?;
    signed.verify(roots.roots()).map(|()| signed.head)
}
