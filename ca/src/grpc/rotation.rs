//! The rotation of the CA, for administrators.

use proto::ca::{ListCasResponse, TrustedCa, rotate_ca_request::Step, trusted_ca::Phase};
use types::SpiffeId;

use crate::{
    issuer::{CaStatus, IssueError, Issuer, LaggingProxies},
    ledger::{CaPhase, RotationStep},
};

/// Maximum number of names in a response.
const NAMES_MAX: usize = 20;

/// Takes the step that `administrator` requests.
pub(super) async fn rotate(issuer: &Issuer, step: Step, administrator: &SpiffeId) -> Result<(), IssueError> {
    let reason = format!("requested by {administrator}");
    let (phase, next) = match step {
        Step::Prepare => return issuer.prepare_ca(true, reason).await,
        Step::Activate => (CaPhase::Prepared, RotationStep::Activate),
        Step::Remove => (CaPhase::Old, RotationStep::Remove),
    };
    let mut waiting = issuer.ledger().trusted_cas()?;
    waiting.retain(|one| one.phase == phase);
    if waiting.is_empty() {
        return Err(IssueError::Invalid(match step {
            Step::Remove => "there is no previous CA to remove".to_owned(),
            _ => "there is no new CA: 'meshstore identity rotate' creates one".to_owned(),
        }));
    }
    for one in waiting {
        issuer.advance_rotation(one.issuer_key_id, next, reason.clone()).await?;
    }
    Ok(())
}

pub(super) async fn list(issuer: &Issuer, proxies: &LaggingProxies) -> Result<ListCasResponse, IssueError> {
    let all = issuer.rotation_status(proxies).await?;
    Ok(ListCasResponse { trusted_cas: all.into_iter().map(listed).collect() })
}

fn listed(status: CaStatus) -> TrustedCa {
    let CaStatus { ca, mut waits_for } = status;
    let waits_for_total = i64::try_from(waits_for.len()).unwrap_or(i64::MAX);
    waits_for.truncate(NAMES_MAX);
    let phase = match ca.phase {
        CaPhase::Prepared => Phase::Prepared,
        CaPhase::Active => Phase::Active,
        CaPhase::Old => Phase::Old,
    };
    TrustedCa {
        key: const_hex::encode(ca.issuer_key_id),
        phase: phase.into(),
        since: ca.since.to_wire(),
        not_after: ca.issuer_not_after.to_wire(),
        waits_for,
        waits_for_total,
    }
}
