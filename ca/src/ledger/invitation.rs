//! Invitations of new members: single-use secrets, each for one member with a given name.
//!
//! - A name has at most one open invitation, the latest. Earlier ones are withdrawn: used, but without a member.
//! - An invitation admits one member. A repeated request, recognized by its nonce, gets the same member again.

use bytes::Bytes;
use engine::Batch;

use super::{
    Accepted, Admit, CheckError, Invite, Ledger, LedgerError, LedgerResponse, Rejection, record::key, require_valid,
};
use crate::{
    codec::{DecodeError, Reader, Writer},
    time::Time,
};

/// Longest name of a member, bytes.
const NAME_BYTES_MAX: usize = 253;

/// The ledger's record of an invitation. It is deleted when the invitation expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    /// The name that the new member must have.
    pub name: String,
    /// Whether the member has no vote until it is promoted.
    pub learner: bool,
    /// When the invitation expires.
    pub expires: Time,
    /// The nonce of the request that used the invitation, and the ID of the admitted member.
    pub admitted: Option<([u8; 32], u64)>,
}

/// The member ID in a withdrawn invitation. No member has it.
pub(crate) const NO_MEMBER: u64 = 0;

impl Invitation {
    /// Whether a later invitation replaced it before it was used.
    pub fn is_withdrawn(&self) -> bool {
        self.admitted.is_some_and(|(_, member)| member == NO_MEMBER)
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        out.text(&self.name).byte(self.learner.into()).time(self.expires);
        match &self.admitted {
            None => out.byte(0),
            Some((nonce, member)) => out.byte(1).array(nonce).u64(*member),
        };
        out.finish()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "invitation row");
        let name = input.text()?;
        let learner = input.flag()?;
        let expires = input.time()?;
        let admitted = if input.flag()? { Some((input.array()?, input.u64()?)) } else { None };
        input.finish().map(|()| Self { name, learner, expires, admitted })
    }
}

impl Ledger {
    pub(super) fn check_invite(&self, invite: &Invite) -> Result<Time, CheckError> {
        let time = self.time_after(invite.time)?;
        require_valid("member name", (1..=NAME_BYTES_MAX).contains(&invite.name.len()))?;
        require_valid("invitation expiry", invite.expires > time)?;
        let exists = self.rows.get(&key::invitation(&invite.token_hash))?.is_some();
        if exists { Err(Rejection::TokenExists.into()) } else { Ok(time) }
    }

    pub(super) fn check_admit(&self, admit: &Admit) -> Result<Accepted, CheckError> {
        let time = self.time_after(admit.time)?;
        match self.invitation(&admit.token_hash)? {
            None => Err(Rejection::TokenUnknown.into()),
            Some(Invitation { admitted: Some((nonce, member)), .. }) if nonce == admit.nonce => {
                Ok(Accepted::Repeat(LedgerResponse::Admitted(member)))
            }
            Some(Invitation { admitted: Some(_), .. }) => Err(Rejection::TokenUsed.into()),
            Some(invitation) if invitation.expires <= time => Err(Rejection::TokenExpired.into()),
            Some(_) => Ok(Accepted::Record(time)),
        }
    }

    pub(super) fn put_invitation(&mut self, batch: &mut Batch, invite: Invite) {
        let Invite { token_hash, name, learner, expires, time: _ } = invite;
        self.rows.put(batch, key::invitation_expiry(expires, &token_hash), Bytes::new());
        let invitation = Invitation { name, learner, expires, admitted: None };
        self.rows.put(batch, key::invitation(&token_hash), invitation.encode());
    }

    pub(super) fn put_admission(&mut self, batch: &mut Batch, admit: &Admit) -> Result<LedgerResponse, LedgerError> {
        let Admit { token_hash, nonce, member, time: _ } = admit;
        let invitation = self.invitation(token_hash)?.expect("checked: the invitation is there");
        let admitted = Some((*nonce, *member));
        self.rows.put(batch, key::invitation(token_hash), Invitation { admitted, ..invitation }.encode());
        Ok(LedgerResponse::Admitted(*member))
    }

    fn invitation(&self, hash: &[u8; 32]) -> Result<Option<Invitation>, LedgerError> {
        Ok(self.rows.get(&key::invitation(hash))?.as_deref().map(Invitation::decode).transpose()?)
    }
}
