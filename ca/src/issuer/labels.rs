//! Checks a workload's labels against the ledger, and claims unowned values of the `app` label.

use types::SpiffeId;

use super::{IssueError, Issuer};
use crate::{
    ledger::{ClaimApp, LabelRefusal, LabelVerdict, Labels, LedgerCommand, Refusal, WITH_LABELS},
    time::Time,
};

impl Issuer {
    /// Checks the labels of a workload that proved the identity `id` by the certificate `serial`. If its value of the
    /// label `app` has no owner, it belongs to the workload's account from now on. The ledger must be up to date, since
    /// the certificate may be new.
    pub async fn check_labels(
        &self,
        id: &SpiffeId,
        serial: Option<&[u8; 16]>,
        labels: &Labels,
    ) -> Result<Result<(), LabelRefusal>, IssueError> {
        let app = match self.ledger.check_labels(id, serial, labels)? {
            LabelVerdict::Allowed => return Ok(Ok(())),
            LabelVerdict::Refused(refusal) => return Ok(Err(refusal)),
            LabelVerdict::Unclaimed(_) if self.log.release() < WITH_LABELS => return Ok(Ok(())),
            LabelVerdict::Unclaimed(app) => app,
        };
        self.rates.admit_app(id)?;
        let claim = ClaimApp { time: Time::now(), spiffe_id: id.clone(), app: app.clone() };
        match self.log.propose(LedgerCommand::ClaimApp(claim)).await? {
            Ok(_) => Ok(Ok(())),
            Err(Refusal::AppTaken(holder)) => Ok(Err(LabelRefusal::Taken { id: id.clone(), app, holder })),
            Err(refusal) => Err(refusal.into()),
        }
    }
}
