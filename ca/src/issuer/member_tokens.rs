//! Member tokens: creating, revoking and using them.

use std::{net::IpAddr, time::Duration};

use tracing::info;

use super::{IssueError, Issuer};
use crate::{
    ca_log::{CaLogCommand, CaLogResponse, CreateMemberToken, NO_MEMBER, Rejection, UseMemberToken},
    time::Time,
    token::JoinToken,
};

impl Issuer {
    /// Creates a token for a member with this name, and revokes earlier ones of the same name. `learner`: the member
    /// joins as a Raft learner. `ttl`: as configured for join tokens if `None`. Returns the secret and when it expires.
    ///
    /// # Errors
    /// [`IssueError::Invalid`] if `ttl` is out of bounds; others as [`IssueError`] says.
    pub async fn create_member_token(
        &self,
        name: String,
        learner: bool,
        ttl: Option<Duration>,
    ) -> Result<(JoinToken, Time), IssueError> {
        let ttl = self.token_ttl(ttl)?;
        for (token_hash, _) in
            self.ca_log().pending_member_tokens()?.into_iter().filter(|(_, token)| token.name == name)
        {
            self.revoke_member_token(token_hash).await?;
        }
        let token = JoinToken::random()?;
        let time = Time::now();
        let expires = time.saturating_add(ttl);
        let create = CreateMemberToken { time, token_hash: token.hash(), name: name.clone(), learner, expires };
        self.log.propose(CaLogCommand::CreateMemberToken(create)).await??;
        info!(name, learner, %expires, "member token created");
        Ok((token, expires))
    }

    /// Marks a member token as used without adding a member, unless a member has used it meanwhile.
    async fn revoke_member_token(&self, token_hash: [u8; 32]) -> Result<(), IssueError> {
        // The nonce is random, so that no joining member can repeat this request as its own.
        let nonce = JoinToken::random()?.hash();
        let token_use = UseMemberToken { time: Time::now(), token_hash, nonce, member: NO_MEMBER };
        match self.log.propose(CaLogCommand::UseMemberToken(token_use)).await? {
            Ok(_) | Err(Rejection::TokenUsed | Rejection::TokenExpired | Rejection::TokenUnknown) => Ok(()),
            Err(rejection) => Err(rejection.into()),
        }
    }

    /// Applies the rate limit to a request with a member token, as for other join tokens. `from`: its sender.
    ///
    /// # Errors
    /// [`IssueError::RateLimited`] if the sender has exceeded its rate limit.
    pub fn rate_limit_member_token(&self, from: IpAddr) -> Result<(), IssueError> {
        self.rate_limits.check_token(from)
    }

    /// Uses a member token: its bearer joins as `member`. A repeated request with the same `nonce` returns the member
    /// of the first one.
    ///
    /// # Errors
    /// [`IssueError::Rejected`] if the member token is unknown, used or expired.
    pub async fn use_member_token(&self, token: &JoinToken, nonce: [u8; 32], member: u64) -> Result<u64, IssueError> {
        let token_use = UseMemberToken { time: Time::now(), token_hash: token.hash(), nonce, member };
        match self.log.propose(CaLogCommand::UseMemberToken(token_use)).await?? {
            CaLogResponse::MemberTokenUsed(member) => Ok(member),
            _ => Err(IssueError::Interrupted),
        }
    }
}
