//! The signed head of the ledger's Merkle tree.
//!
//! - As with certificates, the bytes come from this member's own ledger, never from a caller.

use std::time::{Duration, SystemTime};

use super::{CaSigner, SignError, sign_checked};
use crate::proof::SignedTreeHead;

impl CaSigner {
    /// Signs the current head of the tree. Takes as long as [`CaSigner::sign`].
    ///
    /// # Errors
    /// See [`SignError`].
    pub fn sign_tree_head(&self) -> Result<SignedTreeHead, SignError> {
        let ca_init = self.ledger.ca_init()?.ok_or(SignError::NotOurKey)?;
        let key = self.key(&ca_init.issuer_key_id)?;
        let head = self.ledger.tree_head()?;
        let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
        let timestamp = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        let signature = sign_checked(&key, &SignedTreeHead::signed_bytes(&head, timestamp));
        let signature = SignedTreeHead::digitally_signed(&signature.ok_or(SignError::Fault)?);
        Ok(SignedTreeHead { head, timestamp, signature, issuing: ca_init.issuing })
    }
}
