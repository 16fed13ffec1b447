//! Invitations of new members: creating, withdrawing and using them.

use std::{net::IpAddr, time::Duration};

use tracing::info;

use super::{IssueError, Issuer};
use crate::{
    ledger::{Admit, Invite, LedgerCommand, LedgerResponse, NO_MEMBER, Rejection},
    time::Time,
    token::JoinToken,
};

impl Issuer {
    /// Invites a member with this name, and withdraws earlier invitations of the same name. `learner`: the member has no
    /// vote until it is promoted. `ttl`: as configured for join tokens if `None`. Returns the secret and when it expires.
    ///
    /// # Errors
    /// [`IssueError::Invalid`] if `ttl` is out of bounds; others as [`IssueError`] says.
    pub async fn invite(
        &self,
        name: String,
        learner: bool,
        ttl: Option<Duration>,
    ) -> Result<(JoinToken, Time), IssueError> {
        let ttl = self.token_ttl(ttl)?;
        for (token_hash, _) in self.ledger().pending_invitations()?.into_iter().filter(|(_, open)| open.name == name) {
            self.withdraw(token_hash).await?;
        }
        let token = JoinToken::random()?;
        let time = Time::now();
        let expires = time.plus(ttl);
        let invite = Invite { time, token_hash: token.hash(), name: name.clone(), learner, expires };
        self.log.propose(LedgerCommand::Invite(invite)).await??;
        info!(name, learner, %expires, "member invited");
        Ok((token, expires))
    }

    /// Marks an invitation as used without admitting a member, unless a member has used it meanwhile.
    async fn withdraw(&self, token_hash: [u8; 32]) -> Result<(), IssueError> {
        // A random number that no member can repeat.
        let nonce = JoinToken::random()?.hash();
        let admit = Admit { time: Time::now(), token_hash, nonce, member: NO_MEMBER };
        match self.log.propose(LedgerCommand::Admit(admit)).await? {
            Ok(_) | Err(Rejection::TokenUsed | Rejection::TokenExpired | Rejection::TokenUnknown) => Ok(()),
            Err(rejection) => Err(rejection.into()),
        }
    }

    /// Counts a request with an invitation, as for join tokens. `from`: its sender.
    ///
    /// # Errors
    /// [`IssueError::TooMany`] if the sender has used up its limit.
    pub fn admit_token_from(&self, from: IpAddr) -> Result<(), IssueError> {
        self.rates.admit_token(from)
    }

    /// Uses an invitation: admits its bearer as `member`. A repeated request with the same `nonce` returns the member of
    /// the first one.
    ///
    /// # Errors
    /// [`IssueError::Rejected`] if the invitation is unknown, used or expired.
    pub async fn admit(&self, token: &JoinToken, nonce: [u8; 32], member: u64) -> Result<u64, IssueError> {
        let admit = Admit { time: Time::now(), token_hash: token.hash(), nonce, member };
        match self.log.propose(LedgerCommand::Admit(admit)).await?? {
            LedgerResponse::Admitted(member) => Ok(member),
            _ => Err(IssueError::Interrupted),
        }
    }
}
