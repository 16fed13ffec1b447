//! Revokes join tokens and member tokens after a backup was restored, or after writes were lost.
//!
//! - A token that is unused in the restored state may have been used since, so that it could be replayed.
//! - Used tokens are retained, and so are the records of issued certificates.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::Batch;
use types::SpiffeId;

use super::{
    CaLog, CaLogError, CaLogView, MemberToken,
    record::{Token, key},
};
use crate::time::Time;

/// Rows that are read at once.
const PAGE: usize = 1000;

/// The tokens that can still be used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnusedTokens {
    /// The identities with unused join tokens, and how many each has.
    pub tokens: BTreeMap<SpiffeId, usize>,
    /// The names of members with an unused member token.
    pub member_tokens: Vec<String>,
}

impl UnusedTokens {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty() && self.member_tokens.is_empty()
    }
}

impl CaLogView {
    /// The join tokens and member tokens that can be used at `now`.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn usable_tokens(&self, now: Time) -> Result<UnusedTokens, CaLogError> {
        let mut unused = UnusedTokens::default();
        self.scan(key::TOKEN, |_, row| {
            let token = Token::decode(row)?;
            if !token.used && token.expires > now {
                *unused.tokens.entry(token.spiffe_id).or_default() += 1;
            }
            Ok(())
        })?;
        let member_tokens = self.pending_member_tokens()?.into_iter().map(|(_, member_token)| member_token);
        unused.member_tokens = member_tokens.filter(|one| one.expires > now).map(|one: MemberToken| one.name).collect();
        Ok(unused)
    }
}

impl CaLog {
    /// Deletes all unused tokens and all member tokens.
    pub(super) fn revoke_tokens(&mut self, batch: &mut Batch) -> Result<(), CaLogError> {
        self.for_all_expiries(key::TOKEN_EXPIRY, |ca_log, expiry| {
            let token = [&[key::TOKEN], key::after_time(expiry)].concat();
            let row = ca_log.rows.get(&token)?.as_deref().map(Token::decode).transpose()?;
            if row.is_none_or(|row| !row.used) {
                ca_log.rows.delete(batch, token);
                ca_log.rows.delete(batch, expiry.to_vec());
            }
            Ok(())
        })?;
        self.for_all_expiries(key::MEMBER_TOKEN_EXPIRY, |ca_log, expiry| {
            ca_log.rows.delete(batch, [&[key::MEMBER_TOKEN], key::after_time(expiry)].concat());
            ca_log.rows.delete(batch, expiry.to_vec());
            Ok(())
        })
    }

    /// Calls `visit` for all expiry rows of a kind.
    fn for_all_expiries(
        &mut self,
        kind: u8,
        mut visit: impl FnMut(&mut Self, &Bytes) -> Result<(), CaLogError>,
    ) -> Result<(), CaLogError> {
        let mut from = vec![kind];
        let to = [kind + 1];
        loop {
            let page = self.rows.keys(&from, &to, PAGE)?;
            let Some(last) = page.last() else { return Ok(()) };
            from = [last, &[0][..]].concat();
            page.iter().try_for_each(|expiry| visit(self, expiry))?;
        }
    }
}
