//! `HostGrant`: which programs a host may run. `meshstore host invite` writes it.
//!
//! - A grant has the name of its host, and covers service accounts of its own namespace only.

use types::{HOSTS_NAMESPACE, SYSTEM_NAMESPACE, ServiceAccount};

use super::{ConfigKind, Names, check::Check};
use crate::document::field::message;

message! {
    /// Says which service accounts a joined host may run workloads as.
    ///
    /// `meshstore host invite` creates it. It has the name of the host, and covers only its own namespace.
    HostGrant {
        /// Required. Service accounts of this namespace, or `*` for all.
        service_accounts: Vec<String>,
    }
}

/// In `serviceAccounts`: every account of the namespace.
pub const ALL: &str = "*";

impl ConfigKind for HostGrant {
    const NAMES: Names = Names::meshstore("HostGrant", "hostgrants", &[]);

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        if [SYSTEM_NAMESPACE, HOSTS_NAMESPACE].contains(&check.id().namespace.as_str()) {
            let message = "workloads cannot have an identity in the cluster's system namespaces";
            check.issue("metadata.namespace", message, "use the namespace of the workloads");
        }
        if self.service_accounts.is_empty() {
            check.issue("spec.serviceAccounts", "the host may run nothing", "name service accounts, or \"*\" for all");
        }
        for (index, account) in self.service_accounts.iter().enumerate() {
            if account != ALL && ServiceAccount::parse(account).is_err() {
                let message = format!("{account:?} is not a valid service account");
                check.issue(format_args!("spec.serviceAccounts[{index}]"), message, "name it without its namespace");
            }
        }
    }
}
