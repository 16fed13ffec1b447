//! Alerts: notifies Alertmanager and webhooks of the problems that last.
//!
//! Owns: the alerts, and which receivers have accepted each, in the store under `/mesh/alerts/`; the silences under
//!       `/mesh/silences/`.
//! In:   the problems of the mesh, and the receivers of the configuration.
//! Out:  notifications, through `backends`; the problems with the state of their alerts, for users and as metrics.
//!
//! - One elected member notifies, and only while there is a receiver. It writes only when an alert fires, resolves or
//!   is delivered.
//! - An alert is stored before it is sent, and its delivery right after.
//!   A notification repeats if its response is lost or late, or if that write fails.
//! - Without a quorum nobody is elected, and nothing can be stored. So a surviving member sends the alert about that
//!   from its memory.
//! - A problem that cannot be evaluated resolves no alert.

mod evaluator;
mod listing;
mod notification;
#[cfg(test)]
mod replay_tests;
mod silences;
mod tracker;
mod visibility;

pub(crate) use self::evaluator::{monitor, run};
