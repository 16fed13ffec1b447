//! The labels that join tokens bind. The record of a certificate has those of its token, and the control plane checks a
//! workload's labels against them.
//!
//! - Earlier versions gave an `app` label value to the first identity that used it. Nothing proposes [`ClaimApp`] any
//!   more, and only a claim reads the rows of `app`. Both remain so that an old log applies as it always did.

use bytes::Bytes;
use engine::Batch;
use types::SpiffeId;

use super::{CheckError, ClaimApp, Labels, Ledger, Rejection, is_system, record::key, require_valid};
use crate::time::Time;

/// The label that names the service of a workload.
const APP: &str = "app";
/// Maximum number of labels that a token binds.
const LABELS_MAX: usize = 32;
/// Longest key and longest value of a label, bytes. Source: Kubernetes' labels.
const KEY_BYTES_MAX: usize = 317;
const VALUE_BYTES_MAX: usize = 63;

/// Whether a token can bind these labels.
pub(super) fn are_valid(labels: &Labels) -> bool {
    let is_text = |text: &str, longest| text.len() <= longest && text.bytes().all(|byte| byte.is_ascii_graphic());
    labels.len() <= LABELS_MAX
        && labels.iter().all(|(key, value)| {
            !key.is_empty() && is_text(key, KEY_BYTES_MAX) && is_text(value, VALUE_BYTES_MAX) && !value.contains('/')
        })
}

fn is_app(value: &str) -> bool {
    are_valid(&[(APP.to_owned(), value.to_owned())].into())
}

impl Ledger {
    pub(super) fn check_claim(&self, claim: &ClaimApp) -> Result<Time, CheckError> {
        let time = self.time_after(claim.time)?;
        self.check_trust_domain(&claim.spiffe_id)?;
        require_valid("label", is_app(&claim.app))?;
        let (namespace, account) = claim.spiffe_id.service_account().ok_or(Rejection::Malformed("identity"))?;
        let prefix = key::app(namespace.as_str(), &claim.app, "");
        let holders = self.rows.keys(&prefix, &key::prefix_end(&prefix), 2)?;
        let is_other = |holder: &Bytes| holder[prefix.len()..] != *account.as_str().as_bytes();
        match holders.iter().find(|holder| is_other(holder)) {
            Some(holder) => {
                Err(Rejection::AppTaken(String::from_utf8_lossy(&holder[prefix.len()..]).into_owned()).into())
            }
            None => Ok(time),
        }
    }

    /// Records that the value of the label `app` in `labels` belongs to this identity; without the label, its own name.
    pub(super) fn put_own_app(&mut self, batch: &mut Batch, id: &SpiffeId, labels: &Labels) {
        let name = id.service_account().map(|(_, account)| account.to_string()).unwrap_or_default();
        self.put_app(batch, id, labels.get(APP).unwrap_or(&name));
    }

    pub(super) fn put_app(&mut self, batch: &mut Batch, id: &SpiffeId, app: &str) {
        if let Some((namespace, account)) = id.service_account().filter(|_| !is_system(id)) {
            self.rows.put(batch, key::app(namespace.as_str(), app, account.as_str()), Bytes::new());
        }
    }
}
