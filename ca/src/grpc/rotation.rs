//! The rotation of the CA, for administrators.

use proto::ca::{ListCasResponse, RotateCaRequest, TrustedCa, rotate_ca_request::Step, trusted_ca::Phase};
use types::SpiffeId;

use crate::{
    ca_log::{CaLogView, CaPhase, RotationStep},
    issuer::{CaStatus, IssueError, Issuer, LaggingProxies},
};

/// Maximum number of names in a response.
const NAMES_MAX: usize = 20;
/// Maximum number of locked-out hosts and users in a response, each of which needs an action.
const LOCKED_OUT_MAX: usize = 1000;

/// Performs the rotation step that `administrator` requests.
pub(super) async fn rotate(
    issuer: &Issuer,
    request: RotateCaRequest,
    administrator: &SpiffeId,
) -> Result<(), IssueError> {
    let reason = format!("requested by {administrator}");
    let step = request.step();
    let (phase, next) = match step {
        Step::Prepare => {
            let active = issuer.read(CaLogView::active_ca).await?;
            if !request.self_signed && active.is_some_and(|active| active.plugged_in.is_some()) {
                return Err(IssueError::Invalid(
                    "the mesh has a plugged-in CA: give the next one by --cert-chain or --cacerts, or leave its root by --self-signed".to_owned(),
                ));
            }
            return issuer.prepare_ca(true, reason).await;
        }
        Step::Activate => (CaPhase::Prepared, RotationStep::Activate),
        Step::Remove => (CaPhase::Old, RotationStep::Remove),
    };
    let mut waiting = issuer.ca_log().trusted_cas()?;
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
    let CaStatus { ca, mut waits_for, locks_out, bundle_refresh_until } = status;
    let external_root = ca.plugged_in.as_ref().map(|_| ca.parents().last().unwrap_or(&ca.issuing));
    let external_root = external_root.and_then(|root| x509_parser::parse_x509_certificate(root).ok());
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
        external_root: external_root.map_or_default(|(_, root)| root.subject().to_string()),
        locks_out: locks_out.into_iter().take(LOCKED_OUT_MAX).collect(),
        bundle_refresh_until: bundle_refresh_until.map_or(0, crate::Time::to_wire),
    }
}
