//! The rotation of the authority, for administrators.

use proto::ca::{ListAuthoritiesResponse, TrustedAuthority, rotate_authority_request::Step, trusted_authority::Phase};
use types::SpiffeId;

use crate::{
    issuer::{AuthorityStatus, IssueError, Issuer, LaggingProxies},
    ledger::{AuthorityPhase, AuthorityStep},
};

/// The most names in an answer.
const NAMES_MAX: usize = 20;

/// Takes the step that `administrator` asks for.
pub(super) async fn rotate(issuer: &Issuer, step: Step, administrator: &SpiffeId) -> Result<(), IssueError> {
    let reason = format!("requested by {administrator}");
    let (phase, next) = match step {
        Step::Publish => return issuer.publish_authority(true, reason).await,
        Step::Activate => (AuthorityPhase::Published, AuthorityStep::Activate),
        Step::Remove => (AuthorityPhase::Draining, AuthorityStep::Remove),
    };
    let mut waiting = issuer.ledger().authorities()?;
    waiting.retain(|one| one.phase == phase);
    if waiting.is_empty() {
        return Err(IssueError::Invalid(match step {
            Step::Remove => "there is no previous CA to remove".to_owned(),
            _ => "there is no new CA: 'meshstore identity rotate' creates one".to_owned(),
        }));
    }
    for one in waiting {
        issuer.step_authority(one.issuer_key, next, reason.clone()).await?;
    }
    Ok(())
}

pub(super) async fn list(issuer: &Issuer, proxies: &LaggingProxies) -> Result<ListAuthoritiesResponse, IssueError> {
    let all = issuer.authorities_status(proxies).await?;
    Ok(ListAuthoritiesResponse { authorities: all.into_iter().map(listed).collect() })
}

fn listed(status: AuthorityStatus) -> TrustedAuthority {
    let AuthorityStatus { authority, mut waits_for } = status;
    let waits_for_total = i64::try_from(waits_for.len()).unwrap_or(i64::MAX);
    waits_for.truncate(NAMES_MAX);
    let phase = match authority.phase {
        AuthorityPhase::Published => Phase::Published,
        AuthorityPhase::Active => Phase::Active,
        AuthorityPhase::Draining => Phase::Draining,
    };
    TrustedAuthority {
        key: const_hex::encode(authority.issuer_key),
        phase: phase.into(),
        since: authority.since.to_wire(),
        not_after: authority.issuer_not_after.to_wire(),
        waits_for,
        waits_for_total,
    }
}
