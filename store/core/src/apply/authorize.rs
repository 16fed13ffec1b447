//! Checks the permissions of commands from the log.
//!
//! Owns: the decision whether a command is permitted, before it has any effect.

use std::sync::Arc;

use engine::Batch;
use types::LeaseId;

use super::Store;
use crate::{
    AuthCommand, AuthResponse, Command, Failure, Principal, ReadCost, Rejection, auth::AuthApplier, key_set::KeySet,
    layout,
};

impl Store {
    /// Rejects a command that its principal may not run, according to the users, roles and grants at this point of the
    /// log.
    pub(super) fn authorize(&self, principal: &Principal, command: &Command) -> Result<(), Failure> {
        if self.auth.is_unrestricted(principal) {
            return Ok(());
        }
        let within = |id: LeaseId, set: &KeySet| match self.lease(id) {
            None => Ok(true),
            Some(lease) if principal.sees(&lease) => self.lease_within(id, set),
            Some(_) => Err(Rejection::LeaseNotFound(id).into()),
        };
        if let (Some(account), Command::Txn(_)) = (principal.service_account(), command) {
            // Apply sets no limit on the rows that a transaction visits, because members differ in their number of
            // rows. The proposing member has checked that limit.
            ReadCost::of(command, self.auth.application(account)?, self.reader(self.revision)?, u64::MAX)?;
        }
        match command {
            Command::Put(put) => self.auth.access(principal)?.put(put, &within),
            Command::DeleteRange(delete) => self.auth.access(principal)?.delete_range(delete),
            Command::Txn(txn) => self.auth.access(principal)?.txn(txn, &within),
            Command::LeaseRevoke(revoke) => {
                let access = self.auth.access(principal)?;
                revoke.ids.iter().try_for_each(|&id| access.lease(id, &within))
            }
            Command::LeaseGrant(_) => Ok(self.auth.require_user(principal)?),
            // A login needs no permission: its password was verified before the proposal, and it has no principal yet.
            Command::Auth(AuthCommand::Authenticate { .. }) => Ok(()),
            Command::Auth(_)
            | Command::Compact(_)
            | Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::CleanUpLeases => Ok(self.auth.require_root(principal)?),
        }
    }

    pub(super) fn auth(&mut self, batch: &mut Batch, command: &AuthCommand) -> Result<AuthResponse, Failure> {
        AuthApplier { auth: Arc::make_mut(&mut self.auth), batch }.run(command)?;
        Ok(AuthResponse { revision: self.revision, auth_revision: self.auth.revision() })
    }

    /// Whether all keys of a lease are in a set, including changes of the current batch. `true` for a lease without
    /// keys.
    fn lease_within(&self, id: LeaseId, set: &KeySet) -> Result<bool, Failure> {
        let mut added = self.overlay.attachments(id).filter(|(_, attached)| **attached);
        if !added.all(|(key, _)| set.end_of(key).is_some()) {
            return Ok(false);
        }
        let detached = |key: &[u8]| self.overlay.has_detached(id, key);
        Ok(layout::attached_within(&self.shared.engine, id, set, detached)?)
    }
}
