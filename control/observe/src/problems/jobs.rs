//! The jobs that one member runs for the cluster: the renewal of the CA, and backups.

use proto::mesh::JobStatus;

use super::{Problems, kinds, observations::Observations, timestamp};

pub(super) fn check(observed: &Observations, previous: &Problems, found: &mut Problems) {
    // A failing job is handed from member to member. It has no outcome until its next holder has tried it.
    if is_pending(observed.members.values().flat_map(|member| &member.ca_renewal)) {
        found.keep_previous(previous, &[kinds::CA_RENEWAL_FAILING]);
    }
    if is_pending(observed.members.values().flat_map(|member| &member.backups)) {
        found.keep_previous(previous, &[kinds::BACKUP_OVERDUE, kinds::BACKUP_FAILING]);
    }
    for member in observed.members.values() {
        if let Some(renewal) = member.ca_renewal.as_ref().filter(|renewal| !renewal.error.is_empty()) {
            found.add(kinds::CA_RENEWAL_FAILING, &[], "The CA cannot be renewed.").describe(&renewal.error);
        }
        let Some(backups) = &member.backups else { continue };
        if (1..observed.now).contains(&backups.overdue_at) {
            let summary = format!("A backup is overdue since {}.", timestamp(backups.overdue_at));
            found.add(kinds::BACKUP_OVERDUE, &[], &summary).describe(&backups.error);
            found.supersede(kinds::BACKUP_FAILING, &[]);
        } else if !backups.error.is_empty() {
            found.add(kinds::BACKUP_FAILING, &[], "The last backup has failed.").describe(&backups.error);
        }
    }
}

/// Whether members have the job configured, but none of them has an outcome.
fn is_pending<'a>(statuses: impl Iterator<Item = &'a JobStatus>) -> bool {
    statuses.map(|status| status.is_pending).min() == Some(true)
}
