//! The CA log: join tokens, member tokens and issued certificates, as a state machine on the replicated log.
//!
//! Owns: these records, and the Merkle tree over all accepted entries. They are in a column family of their own (an
//!       engine `Keyspace`), so that
//! they do not change the store's revision.
//! In:   committed [`CaLogCommand`]s, in log order, from the apply thread.
//! Out:  an [`Outcome`] for each command; a [`CaLogView`] for readers.
//!
//! - Applying is deterministic: the same commands give the same rows on every member, however they are batched.
//! - A rejected command changes nothing, not even the CA log's time.
//! - The CA log's time is monotonic. One entry advances it by at most [`CLOCK_STEP_MAX`].
//! - A token is consumed by the entry that issues its certificate, and by no other.
//! - One CA issues at a time: see [`trusted_cas`].
//! - An entry determines every byte of the certificate to be signed: see [`issuance`].

mod checkpoint;
mod command;
mod hashes;
mod issuance;
mod labels;
mod leaf_index;
mod lineage;
mod listing;
mod member_token;
pub(crate) mod merkle;
mod plugged_in;
mod proofs;
mod prune;
mod record;
mod rejection;
mod restored;
mod revocation;
mod rows;
mod serial_numbers;
mod token_id;
mod tokens;
mod trusted_cas;
mod unused_tokens;
mod view;

use std::time::Duration;

use bytes::Bytes;
use engine::{Batch, Engine, EngineError, Keyspace};
use types::{SYSTEM_NAMESPACE, SpiffeId};

pub use self::{
    checkpoint::CaLogCheckpoint,
    command::{
        AdvanceRotation, AttestedPod, AttestedWorkload, CaInit, CaLogCommand, Caller, CreateMemberToken, CreateToken,
        DeleteToken, Issue, PendingCsr, PluggedInCa, PrepareCa, RevocationTarget, Revoke, RotationStep, UseMemberToken,
    },
    labels::Labels,
    leaf_index::LeafIndex,
    listing::{IssuedPage, IssuedQuery, ListedCertificate},
    member_token::MemberToken,
    merkle::TreeHead,
    record::{Delegator, IssuedRecord, Lineage},
    rejection::Rejection,
    revocation::Revocation,
    token_id::TokenId,
    tokens::UnusedToken,
    trusted_cas::{CaPhase, TrustedCa},
    unused_tokens::UnusedTokens,
    view::CaLogView,
};
pub(crate) use self::{
    command::PARENTS_MAX,
    listing::command_of,
    member_token::NO_MEMBER,
    prune::RECORD_GRACE,
    revocation::RevokedCertificate,
    serial_numbers::{as_unrenewable, in_lineage_of, is_unrenewable},
};
use self::{
    record::{Head, Token, key},
    rows::Rows,
};
pub use crate::codec::DecodeError;
use crate::{codec::Writer, time::Time};

/// The keyspace of the CA log's rows.
/// The name is on disk and in snapshots, so it cannot change.
const KEYSPACE: Keyspace = Keyspace::new("ledger");

/// The most that one entry advances the CA log's time. It limits the effect of a leader whose clock is ahead.
pub(crate) const CLOCK_STEP_MAX: Duration = Duration::from_hours(1);
/// Longest certificate of a CA, bytes of DER.
pub(crate) const CA_BYTES_MAX: usize = 4096;

/// Longest encrypted key, bytes: RSA with 8192 bits takes 4.7 KiB.
pub(super) const SEALED_BYTES_MAX: usize = 8192;

/// The result of a command.
pub type Outcome = Result<CaLogResponse, Rejection>;

/// The response to an accepted command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaLogResponse {
    /// The command is recorded in this entry.
    Recorded(LeafIndex),
    /// The certificate is recorded in this entry and can be signed. A retry gets the entry of the first request.
    Issued(LeafIndex),
    /// The member token's bearer joins as this member. The request is idempotent.
    MemberTokenUsed(u64),
    /// The command has revoked this many valid certificates and unused join tokens.
    Revoked {
        /// The number of revoked certificates.
        certificates: u32,
        /// The number of revoked join tokens.
        tokens: u32,
    },
    /// The CA log's new time. It may be earlier than the requested one.
    Time(Time),
}

/// Why the CA log cannot continue. The member must stop.
#[derive(Debug, thiserror::Error)]
pub enum CaLogError {
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// This version cannot decode a row or a committed command.
    #[error("CA log: {0}")]
    Decode(#[from] DecodeError),
}

/// Applies commands to the CA log. The apply thread owns it.
pub struct CaLog {
    rows: Rows,
    head: Head,
    ca_init: Option<CaInit>,
    view: CaLogView,
    /// Whether the current batch changes CAs or revocations.
    trust_bundle_changed: bool,
}

impl CaLog {
    /// The keyspaces that the engine must be opened with.
    pub const KEYSPACES: &'static [Keyspace] = &[KEYSPACE];

    /// Reads the CA log's state.
    pub fn open(engine: Engine) -> Result<(Self, CaLogView), CaLogError> {
        let view = CaLogView::new(engine.clone());
        let head = view::head(&engine)?;
        let ca_init = view::ca_init(&engine)?;
        Ok((Self { rows: Rows::new(engine), head, ca_init, view: view.clone(), trust_bundle_changed: false }, view))
    }

    /// Continues with the state in another engine: a later state of the same log, as from a snapshot. Existing views
    /// read it from now on.
    ///
    /// # Errors
    /// [`CaLogError`] if the state cannot be read. Views keep the old state then, and the member must stop.
    pub fn reopen(&mut self, engine: Engine) -> Result<(), CaLogError> {
        (self.head, self.ca_init) = (view::head(&engine)?, view::ca_init(&engine)?);
        self.rows = Rows::new(engine.clone());
        self.view.replace(engine);
        Ok(())
    }

    /// Whether the cluster has a CA, and thus a trust domain.
    pub fn has_ca(&self) -> bool {
        self.ca_init.is_some()
    }

    /// Applies one committed command and adds its changes to `batch`. It sees the changes of earlier commands in the
    /// batch. `log_index`: the command's index in the replicated log.
    ///
    /// # Errors
    /// Errors that must stop the member. Rejections for the caller are in the [`Outcome`].
    pub fn apply(&mut self, batch: &mut Batch, log_index: u64, command: CaLogCommand) -> Result<Outcome, CaLogError> {
        let checked = match &command {
            CaLogCommand::CaInit(ca_init) => self.check_ca_init(ca_init).map(CheckOutcome::Record),
            CaLogCommand::CreateToken(token) => self.check_token(token).map(CheckOutcome::Record),
            CaLogCommand::DeleteToken(deletion) => self.check_deletion(deletion).map(CheckOutcome::Record),
            CaLogCommand::Issue(issue) => self.check_issue(issue),
            CaLogCommand::CreateMemberToken(create) => self.check_create_member_token(create).map(CheckOutcome::Record),
            CaLogCommand::UseMemberToken(token_use) => self.check_use_member_token(token_use),
            CaLogCommand::PrepareCa(new) => self.check_preparation(new).map(CheckOutcome::Record),
            CaLogCommand::AdvanceRotation(step) => self.check_step(step).map(CheckOutcome::Record),
            CaLogCommand::CreateCaCsr(pending) => self.check_csr(pending),
            CaLogCommand::BundleFetched { time } => {
                self.time_after(*time).map(CheckOutcome::Record).map_err(Into::into)
            }
            CaLogCommand::Revoke(revoke) => self.check_revocation(revoke).map(CheckOutcome::Record),
            // `RevokeTokens` carries no time, so that it also works in a restored CA log that is far behind the clock.
            CaLogCommand::RevokeTokens => self.time_after(self.head.time).map(CheckOutcome::Record).map_err(Into::into),
            CaLogCommand::Tick { time } => return self.tick(batch, *time),
        };
        match checked {
            Err(CheckError::Rejected(rejection)) => Ok(Err(rejection)),
            Err(CheckError::CaLog(error)) => Err(error),
            Ok(CheckOutcome::Duplicate(response)) => Ok(Ok(response)),
            Ok(CheckOutcome::Record(time)) => self.record(batch, log_index, time, command).map(Ok),
        }
    }

    /// To be called when the batch is written: clears the write overlay.
    pub fn publish(&mut self) {
        self.rows.publish();
        if std::mem::take(&mut self.trust_bundle_changed) {
            self.view.notify_trust_bundle_changed();
        }
    }

    fn check_ca_init(&self, ca_init: &CaInit) -> Result<Time, CheckError> {
        if self.ca_init.is_some() {
            return Err(Rejection::CaExists.into());
        }
        let sized = |der: &[u8]| (1..=CA_BYTES_MAX).contains(&der.len());
        require_valid("CA certificate", sized(&ca_init.root) && sized(&ca_init.issuing))?;
        Ok(ca_init.time)
    }

    fn check_token(&self, token: &CreateToken) -> Result<Time, CheckError> {
        let time = self.time_after(token.time)?;
        require_valid("token expiry", token.expires > time)?;
        self.check_trust_domain(&token.spiffe_id)?;
        if is_system(&token.spiffe_id) {
            return Err(Rejection::IdentityNotAllowed(token.spiffe_id.clone()).into());
        }
        require_valid("labels", labels::are_valid(&token.labels))?;
        let exists = self.rows.get(&key::token(&token.token_hash))?.is_some();
        if exists { Err(Rejection::TokenExists.into()) } else { Ok(time) }
    }

    fn token(&self, hash: &[u8; 32]) -> Result<Option<Token>, CaLogError> {
        Ok(self.rows.get(&key::token(hash))?.as_deref().map(Token::decode).transpose()?)
    }

    /// The CA log's time after a command with the time `timestamp`.
    fn time_after(&self, timestamp: Time) -> Result<Time, Rejection> {
        if self.ca_init.is_none() {
            return Err(Rejection::NoCa);
        }
        let ca_log = self.head.time;
        if timestamp > ca_log.saturating_add(CLOCK_STEP_MAX) {
            return Err(Rejection::ClockAhead { requested: timestamp, ca_log });
        }
        Ok(timestamp.max(ca_log))
    }

    fn check_trust_domain(&self, id: &SpiffeId) -> Result<(), Rejection> {
        let ours = self.ca_init.as_ref().map(|ca_init| &ca_init.trust_domain);
        if ours == Some(id.trust_domain()) { Ok(()) } else { Err(Rejection::IdentityNotAllowed(id.clone())) }
    }

    /// Advances the CA log's time, and deletes what has expired.
    fn tick(&mut self, batch: &mut Batch, requested: Time) -> Result<Outcome, CaLogError> {
        if self.ca_init.is_none() {
            return Ok(Err(Rejection::NoCa));
        }
        let ca_log = self.head.time;
        self.head.time = requested.clamp(ca_log, ca_log.saturating_add(CLOCK_STEP_MAX));
        self.prune(batch)?;
        self.rows.put(batch, key::HEAD.to_vec(), self.head.encode());
        Ok(Ok(CaLogResponse::Time(self.head.time)))
    }

    /// Records an accepted command: its leaf index, its rows and its leaf in the Merkle tree.
    fn record(
        &mut self,
        batch: &mut Batch,
        log_index: u64,
        time: Time,
        command: CaLogCommand,
    ) -> Result<CaLogResponse, CaLogError> {
        let leaf_index = LeafIndex::new(self.head.tree.size());
        let mut entry = Writer::default();
        entry.time(time).bytes(&command.encode());
        self.trust_bundle_changed |= command.changes_trust_bundle();
        let position = EntryPosition { leaf_index, log_index, time };
        let mut response = CaLogResponse::Recorded(leaf_index);
        match command {
            CaLogCommand::CaInit(ca_init) => {
                self.rows.put(batch, key::CA_INIT.to_vec(), ca_init.encode());
                self.ca_init = Some(ca_init);
            }
            CaLogCommand::CreateToken(token) => self.put_token(batch, token),
            CaLogCommand::DeleteToken(deletion) => self.delete_token(batch, &deletion.token_hash)?,
            CaLogCommand::Issue(issue) => {
                let tbs_hash = self.put_issued(batch, position, &issue)?;
                entry.array(&tbs_hash);
                response = CaLogResponse::Issued(leaf_index);
            }
            CaLogCommand::CreateMemberToken(create) => self.put_member_token(batch, create),
            CaLogCommand::UseMemberToken(token_use) => response = self.put_member_token_use(batch, &token_use)?,
            CaLogCommand::PrepareCa(new) => self.prepare_ca(batch, position, new)?,
            CaLogCommand::AdvanceRotation(step) => self.advance_rotation(batch, time, &step)?,
            CaLogCommand::CreateCaCsr(pending) => self.rows.put(batch, key::PENDING_CSR.to_vec(), pending.encode()),
            CaLogCommand::BundleFetched { .. } => self.put_bundle_fetch(batch, time),
            CaLogCommand::Revoke(revoke) => response = self.revoke(batch, leaf_index, time, revoke)?,
            CaLogCommand::RevokeTokens => self.revoke_tokens(batch)?,
            CaLogCommand::Tick { .. } => response = CaLogResponse::Time(time),
        }
        self.head.time = time;
        let entry = entry.finish();
        if let CaLogResponse::Issued(leaf_index) = response {
            self.rows.put(batch, key::entry(leaf_index), entry.clone());
        }
        self.append(batch, &entry)?;
        self.prune(batch)?;
        self.rows.put(batch, key::HEAD.to_vec(), self.head.encode());
        Ok(response)
    }

    fn put_token(&mut self, batch: &mut Batch, token: CreateToken) {
        let CreateToken { token_hash, spiffe_id, expires, labels, time: _ } = token;
        self.rows.put(batch, key::token_expiry(expires, &token_hash), Bytes::new());
        let token = Token { spiffe_id, expires, used: false, labels };
        self.rows.put(batch, key::token(&token_hash), token.encode());
    }
}

/// The result of the checks for a command that is not rejected.
enum CheckOutcome {
    /// Record the command, with this CA log time.
    Record(Time),
    /// The command is a retry of an earlier one, which had this response.
    Duplicate(CaLogResponse),
}

/// Why a command does not pass its checks.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    CaLog(#[from] CaLogError),
}

/// Leaf index, log index and time of an entry.
#[derive(Clone, Copy)]
struct EntryPosition {
    leaf_index: LeafIndex,
    log_index: u64,
    time: Time,
}

fn is_system(id: &SpiffeId) -> bool {
    id.service_account().is_some_and(|(namespace, _)| namespace.as_str() == SYSTEM_NAMESPACE)
}

/// The identity that all members present to proxies and administrators.
pub(crate) fn is_server(id: &SpiffeId) -> bool {
    *id == SpiffeId::server(id.trust_domain().clone())
}

/// Rejects a command whose part `what` is not valid.
fn require_valid(what: &'static str, is_valid: bool) -> Result<(), Rejection> {
    if is_valid { Ok(()) } else { Err(Rejection::Malformed(what)) }
}

#[cfg(test)]
mod tests;
