//! The labels that workloads may have. Services select workloads by labels, so a label decides whose requests a workload
//! receives.
//!
//! - A join token binds labels: a workload with this token must have exactly these values. Renewed certificates keep them.
//! - A value of the label `app` belongs to the service account of this name, and to each account with a token that binds
//!   it. A value without an account belongs to the first one that uses it. No other account can use it.
//! - All other labels are free.

use std::fmt;

use bytes::Bytes;
use engine::{Batch, Engine};
use types::SpiffeId;

use super::{
    CheckError, ClaimApp, Labels, Ledger, LedgerError, LedgerView, Refusal, SPACE, TokenId, is_system, record::key,
};
use crate::{
    ledger::record::{EntryNumber, IssuedRecord},
    profile::Serial,
    time::Time,
};

/// The label that names the service of a workload.
const APP: &str = "app";
/// Maximum number of labels that a token binds.
const LABELS_MAX: usize = 32;
/// Longest key and longest value of a label, bytes. Source: Kubernetes' labels.
const KEY_BYTES_MAX: usize = 317;
const VALUE_BYTES_MAX: usize = 63;

/// Why a workload may not have its labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LabelRefusal {
    /// The workload's join token binds the label to another value.
    Bound {
        /// The workload's identity.
        id: SpiffeId,
        /// The label.
        key: String,
        /// The value that the token allows.
        allowed: String,
        /// The workload's value, if it has the label.
        found: Option<String>,
    },
    /// The value of the label `app` belongs to another service account.
    Taken {
        /// The workload's identity.
        id: SpiffeId,
        /// The value.
        app: String,
        /// An account that it belongs to.
        holder: String,
    },
}

impl fmt::Display for LabelRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let account = |id: &SpiffeId| {
            id.account().map(|(namespace, account)| (namespace.to_string(), account.to_string())).unwrap_or_default()
        };
        match self {
            Self::Bound { id, key, allowed, found } => {
                let (namespace, account) = account(id);
                let found =
                    found.as_ref().map_or_else(|| "without it".to_owned(), |found| format!("with {key}={found}"));
                write!(
                    f,
                    "this workload's join token allows only the label {key}={allowed}, but the workload registered {found}: give the proxy \
                     --labels {key}={allowed}, or another token of 'meshstore cluster token create {namespace}/{account} \
                     --labels …'"
                )
            }
            Self::Taken { id, app, holder } => {
                let (namespace, account) = account(id);
                write!(
                    f,
                    "the label app={app} belongs to the service account {namespace}/{holder}, and this workload's account is \
                     {namespace}/{account}: give the proxy --labels app={account}, or a token that allows the label, by \
                     'meshstore cluster token create {namespace}/{account} --labels app={app}'"
                )
            }
        }
    }
}

/// Whether a workload may have its labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LabelVerdict {
    /// It may.
    Allowed,
    /// It may, unless another account claims this value of the `app` label first: see [`super::ClaimApp`].
    Unclaimed(String),
    /// It may not.
    Refused(LabelRefusal),
}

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
        if !is_app(&claim.app) {
            return Err(Refusal::Malformed("label").into());
        }
        let (namespace, account) = claim.spiffe_id.account().ok_or(Refusal::Malformed("identity"))?;
        let prefix = key::app(namespace.as_str(), &claim.app, "");
        let holders = self.rows.keys(&prefix, &key::after_prefix(&prefix), 2)?;
        let is_other = |holder: &Bytes| holder[prefix.len()..] != *account.as_str().as_bytes();
        match holders.iter().find(|holder| is_other(holder)) {
            Some(holder) => {
                Err(Refusal::AppTaken(String::from_utf8_lossy(&holder[prefix.len()..]).into_owned()).into())
            }
            None => Ok(time),
        }
    }

    /// Records that the value of the label `app` in `labels` belongs to this account; without the label, its own name.
    pub(super) fn put_own_app(&mut self, batch: &mut Batch, id: &SpiffeId, labels: &Labels) {
        let name = id.account().map(|(_, account)| account.to_string()).unwrap_or_default();
        self.put_app(batch, id, labels.get(APP).unwrap_or(&name));
    }

    pub(super) fn put_app(&mut self, batch: &mut Batch, id: &SpiffeId, app: &str) {
        if let Some((namespace, account)) = id.account().filter(|_| !is_system(id)) {
            self.rows.put(batch, key::app(namespace.as_str(), app, account.as_str()), Bytes::new());
        }
    }

    /// The labels that a certificate binds; none if the ledger does not have it any more.
    pub(super) fn token_of(&self, serial: &Serial) -> Result<(Labels, Option<TokenId>), LedgerError> {
        let Some(entry_number) = self.rows.get(&key::serial(serial))? else { return Ok(Default::default()) };
        let record = self.rows.get(&key::issued(EntryNumber::decode(&entry_number)?))?;
        let record = record.as_deref().map(IssuedRecord::decode).transpose()?;
        Ok(record.map(|record| (record.labels, record.token)).unwrap_or_default())
    }
}

impl LedgerView {
    /// Checks the labels of a workload that proved the identity `id` by the certificate `serial`. The view must be up to
    /// date, since the certificate may be new.
    pub fn check_labels(
        &self,
        id: &SpiffeId,
        serial: Option<&[u8; 16]>,
        labels: &Labels,
    ) -> Result<LabelVerdict, LedgerError> {
        let engine = self.engine();
        let bound = serial.map(|serial| labels_of(&engine, serial)).transpose()?.unwrap_or_default();
        for (key, allowed) in &bound {
            let found = labels.get(key);
            if found != Some(allowed) {
                let id = id.clone();
                let key = key.clone();
                let allowed = allowed.clone();
                let found = found.cloned();
                return Ok(LabelVerdict::Refused(LabelRefusal::Bound { id, key, allowed, found }));
            }
        }
        let (Some((namespace, account)), Some(app)) = (id.account(), labels.get(APP)) else {
            return Ok(LabelVerdict::Allowed);
        };
        let namespace = namespace.as_str();
        let account = account.as_str();
        if bound.contains_key(APP) || app == account || engine.get(SPACE, &key::app(namespace, app, account))?.is_some()
        {
            return Ok(LabelVerdict::Allowed);
        }
        Ok(match first_holder(&engine, namespace, app)? {
            None => LabelVerdict::Unclaimed(app.clone()),
            Some(holder) => LabelVerdict::Refused(LabelRefusal::Taken { id: id.clone(), app: app.clone(), holder }),
        })
    }
}

fn labels_of(engine: &Engine, serial: &Serial) -> Result<Labels, LedgerError> {
    let Some(entry_number) = engine.get(SPACE, &key::serial(serial))? else { return Ok(Labels::new()) };
    let record = engine.get(SPACE, &key::issued(EntryNumber::decode(&entry_number)?))?;
    Ok(record.as_deref().map(IssuedRecord::decode).transpose()?.map(|record| record.labels).unwrap_or_default())
}

/// The first account that a value of the label `app` belongs to; `None` if it has no owner.
fn first_holder(engine: &Engine, namespace: &str, app: &str) -> Result<Option<String>, LedgerError> {
    let prefix = key::app(namespace, app, "");
    let mut cursor = engine.cursor(SPACE)?;
    cursor.seek(&prefix);
    let holder = cursor.entry().and_then(|(found, _)| found.strip_prefix(&prefix[..]));
    let holder = holder.map(|account| String::from_utf8_lossy(account).into_owned());
    cursor.status()?;
    Ok(holder)
}
