//! Alerts: evaluates their conditions, and notifies Alertmanager and webhooks.
//!
//! Owns: the alerts, and which receivers have accepted each, in the store under `/mesh/alerts/`.
//! In:   the health of the mesh, and the receivers of the configuration.
//! Out:  notifications, through `backends`; the conditions as metrics, for `deploy/prometheus/rules.yaml`.
//!
//! - One elected member evaluates, and only while there is a receiver. It writes only when an alert fires, resolves or is delivered.
//! - An alert is stored before it is sent, and its delivery right after. Only a crash between a response and that write repeats a notification.
//! - A condition that cannot be evaluated resolves no alert.
//! - The number of alerts and the length of their texts are bounded.
//!
//! **A new alert** is a row in [`rules`], its condition in [`conditions`], and a rule in `deploy/prometheus/rules.yaml`.

mod certificates;
mod conditions;
mod evaluator;
mod notification;
mod rules;
mod tracker;

pub(crate) use self::evaluator::run;
