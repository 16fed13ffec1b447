//! Member tokens: single-use join tokens, each for one member with a given name.
//!
//! - A name has at most one unused token, the latest. Earlier ones are revoked: used, but without a member.
//! - A member token lets one member join. A repeated request, recognized by its nonce, gets the same member again.

use bytes::Bytes;
use engine::Batch;

use super::{
    CaLog, CaLogError, CaLogResponse, CheckError, CheckOutcome, CreateMemberToken, Rejection, UseMemberToken,
    record::key, require_valid,
};
use crate::{
    codec::{DecodeError, Reader, Writer},
    time::Time,
};

/// Longest name of a member, bytes.
const NAME_BYTES_MAX: usize = 253;

/// The CA log's record of a member token. It is deleted when the member token expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberToken {
    /// The name that the new member must have.
    pub name: String,
    /// Whether the member joins as a learner.
    pub learner: bool,
    /// When the member token expires.
    pub expires: Time,
    /// The nonce of the request that used the member token, and the ID of the new member.
    pub used_by: Option<([u8; 32], u64)>,
}

/// The member ID in a revoked member token. No member has it.
pub(crate) const NO_MEMBER: u64 = 0;

impl MemberToken {
    /// Whether a later member token replaced it before it was used.
    pub fn is_revoked(&self) -> bool {
        self.used_by.is_some_and(|(_, member)| member == NO_MEMBER)
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        out.text(&self.name).byte(self.learner.into()).time(self.expires);
        match &self.used_by {
            None => out.byte(0),
            Some((nonce, member)) => out.byte(1).array(nonce).u64(*member),
        };
        out.finish()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "member token row");
        let name = input.text()?;
        let learner = input.flag()?;
        let expires = input.time()?;
        let used_by = if input.flag()? { Some((input.array()?, input.u64()?)) } else { None };
        input.finish().map(|()| Self { name, learner, expires, used_by })
    }
}

impl CaLog {
    pub(super) fn check_create_member_token(&self, create: &CreateMemberToken) -> Result<Time, CheckError> {
        let time = self.time_after(create.time)?;
        require_valid("member name", (1..=NAME_BYTES_MAX).contains(&create.name.len()))?;
        require_valid("member token expiry", create.expires > time)?;
        let exists = self.rows.get(&key::member_token(&create.token_hash))?.is_some();
        if exists { Err(Rejection::TokenExists.into()) } else { Ok(time) }
    }

    pub(super) fn check_use_member_token(&self, token_use: &UseMemberToken) -> Result<CheckOutcome, CheckError> {
        let time = self.time_after(token_use.time)?;
        match self.member_token(&token_use.token_hash)? {
            None => Err(Rejection::TokenUnknown.into()),
            Some(MemberToken { used_by: Some((nonce, member)), .. }) if nonce == token_use.nonce => {
                Ok(CheckOutcome::Duplicate(CaLogResponse::MemberTokenUsed(member)))
            }
            Some(MemberToken { used_by: Some(_), .. }) => Err(Rejection::TokenUsed.into()),
            Some(token) if token.expires <= time => Err(Rejection::TokenExpired.into()),
            Some(_) => Ok(CheckOutcome::Record(time)),
        }
    }

    pub(super) fn put_member_token(&mut self, batch: &mut Batch, create: CreateMemberToken) {
        let CreateMemberToken { token_hash, name, learner, expires, time: _ } = create;
        self.rows.put(batch, key::member_token_expiry(expires, &token_hash), Bytes::new());
        let member_token = MemberToken { name, learner, expires, used_by: None };
        self.rows.put(batch, key::member_token(&token_hash), member_token.encode());
    }

    pub(super) fn put_member_token_use(
        &mut self,
        batch: &mut Batch,
        token_use: &UseMemberToken,
    ) -> Result<CaLogResponse, CaLogError> {
        let UseMemberToken { token_hash, nonce, member, time: _ } = token_use;
        let member_token = self.member_token(token_hash)?.expect("checked: the member token is there");
        let used_by = Some((*nonce, *member));
        self.rows.put(batch, key::member_token(token_hash), MemberToken { used_by, ..member_token }.encode());
        Ok(CaLogResponse::MemberTokenUsed(*member))
    }

    fn member_token(&self, hash: &[u8; 32]) -> Result<Option<MemberToken>, CaLogError> {
        Ok(self.rows.get(&key::member_token(hash))?.as_deref().map(MemberToken::decode).transpose()?)
    }
}
