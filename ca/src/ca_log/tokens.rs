//! The join tokens that can still be used: lists and deletes them.
//!
//! - A token is identified by its [`TokenId`], never by its secret.

use engine::Batch;
use types::SpiffeId;

use super::{
    CaLog, CaLogError, CaLogView, CheckError, KEYSPACE, Labels, Rejection,
    command::DeleteToken,
    record::{Token, key},
    token_id::TokenId,
};
use crate::{codec::DecodeError, time::Time};

/// Maximum number of tokens in one page, and of rows that it reads.
const PAGE: usize = 1000;
const ROWS_MAX: usize = 10_000;

/// A join token that can be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnusedToken {
    /// The token's ID.
    pub id: TokenId,
    /// The identity that the token is for.
    pub spiffe_id: SpiffeId,
    /// The labels that a workload with the token must have.
    pub labels: Labels,
    /// When the token expires.
    pub expires: Time,
}

impl CaLogView {
    /// One page of the tokens that can be used at `now`, in the order of their IDs, and the cursor of the next page.
    /// `after`: the end of the previous page.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn unused_tokens(
        &self,
        after: Option<TokenId>,
        now: Time,
    ) -> Result<(Vec<UnusedToken>, Option<TokenId>), CaLogError> {
        let engine = self.engine();
        let mut found = Vec::new();
        let mut rows = 0;
        let mut cursor = engine.cursor(KEYSPACE)?;
        cursor.seek(&after.map_or_else(|| vec![key::TOKEN], |after| key::after_token(after.bytes())));
        while let Some((row_key, row)) = cursor.entry().filter(|(row_key, _)| row_key[0] == key::TOKEN) {
            let hash = row_key[1..].try_into().map_err(|_| DecodeError("token key"))?;
            let id = TokenId::of(&hash);
            let Token { spiffe_id, expires, used, labels } = Token::decode(row)?;
            if !used && expires > now {
                found.push(UnusedToken { id, spiffe_id, labels, expires });
            }
            rows += 1;
            if found.len() == PAGE || rows == ROWS_MAX {
                return Ok((found, Some(id)));
            }
            cursor.next();
        }
        cursor.status()?;
        Ok((found, None))
    }

    /// The hash of the token with this ID, and its identity; `None` if there is none.
    pub(crate) fn token_by_id(&self, id: TokenId) -> Result<Option<([u8; 32], SpiffeId)>, CaLogError> {
        let engine = self.engine();
        let mut cursor = engine.cursor(KEYSPACE)?;
        let prefix = [&[key::TOKEN], &id.bytes()[..]].concat();
        cursor.seek(&prefix);
        let found = cursor.entry().filter(|(found, _)| found.starts_with(&prefix));
        let found = found.map(|(found, row)| {
            let hash = found[1..].try_into().map_err(|_| DecodeError("token key"))?;
            Ok::<_, DecodeError>((hash, Token::decode(row)?.spiffe_id))
        });
        cursor.status()?;
        Ok(found.transpose()?)
    }
}

impl CaLog {
    pub(super) fn check_deletion(&self, deletion: &DeleteToken) -> Result<Time, CheckError> {
        let time = self.time_after(deletion.time)?;
        let token = self.token(&deletion.token_hash)?.ok_or(Rejection::TokenUnknown)?;
        if token.used { Err(Rejection::TokenUsed.into()) } else { Ok(time) }
    }

    pub(super) fn delete_token(&mut self, batch: &mut Batch, hash: &[u8; 32]) -> Result<(), CaLogError> {
        let token = self.token(hash)?.expect("checked: the token is there");
        self.rows.delete(batch, key::token_expiry(token.expires, hash));
        self.rows.delete(batch, key::token(hash));
        Ok(())
    }
}
