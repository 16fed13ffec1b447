//! The signed head of the CA log's Merkle tree.
//!
//! - As with certificates, the bytes come from this member's own CA log, never from a caller.

use std::time::{Duration, SystemTime};

use super::{CaSigner, SignError};
use crate::proof::SignedTreeHead;

impl CaSigner {
    /// Signs the current head of the tree. Takes as long as [`CaSigner::sign`].
    ///
    /// # Errors
    /// See [`SignError`].
    pub fn sign_tree_head(&self) -> Result<SignedTreeHead, SignError> {
        let active = self.ca_log.active_ca()?.ok_or(SignError::NotOurKey)?;
        let key = self.key(&active.issuer_key_id)?;
        let head = self.ca_log.tree_head()?;
        let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
        let timestamp = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        let signature = key.sign(&SignedTreeHead::signed_bytes(&head, timestamp));
        let signature = SignedTreeHead::digitally_signed(key.algorithm, &signature.ok_or(SignError::Fault)?);
        // Verifiers have only the trust bundle, which lacks the root of a plugged-in CA. Its anchor has the same key.
        let issuing = if active.plugged_in.is_some() { active.root } else { active.issuing };
        Ok(SignedTreeHead { head, timestamp, signature, issuing })
    }
}
