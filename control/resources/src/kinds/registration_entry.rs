//! `RegistrationEntry`: which processes on a proxy's host get their own SPIFFE identity. The term is SPIRE's.
//!
//! - An entry names the proxies that may issue the identity. No other proxy can.
//! - The identity is a service account of the entry's namespace.

use types::{Namespace, SYSTEM_NAMESPACE, ServiceAccount, SpiffeId};

use super::{ConfigKind, KindNames, check::ResourceCheck};
use crate::document::field::message;

message! {
    /// Issues a SPIFFE identity through the Workload API to processes that handle TLS themselves, as in SPIRE.
    RegistrationEntry {
        /// Required. The service account in this namespace whose identity is issued.
        service_account: String,
        /// Required. Up to 8 workload attestation selectors, which must all match: `unix:uid:ID`, `unix:user:NAME`,
        /// `unix:gid:ID`, `unix:group:NAME` or `unix:path:/PROGRAM`. A path also needs a user.
        selectors: Vec<String>,
        /// Required. The proxies that may issue the identity, as `NAMESPACE/SERVICE_ACCOUNT`.
        proxies: Vec<String>,
    }
}

/// Maximum number of selectors of an entry, and their maximum length. That is Linux's `PATH_MAX`.
const SELECTORS_MAX: usize = 8;
const SELECTOR_BYTES_MAX: usize = 4096;

impl ConfigKind for RegistrationEntry {
    const NAMES: KindNames = KindNames::meshstore("RegistrationEntry", "registrationentries", &[]);

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut ResourceCheck) {
        if check.id().namespace == SYSTEM_NAMESPACE {
            let message = format!(
                "workloads cannot have an identity in {SYSTEM_NAMESPACE}: it is the cluster's system namespace"
            );
            check.error("metadata.namespace", message, "use another namespace");
        }
        if ServiceAccount::parse(&self.service_account).is_err() {
            let message = format!("{:?} is not a valid service account", self.service_account);
            check.error("spec.serviceAccount", message, "");
        }
        self.validate_selectors(check);
        if self.proxies.is_empty() {
            let message = "no proxy may issue the identity";
            check.error("spec.proxies", message, "name the service accounts of proxies: [default/web]");
        }
        for (index, proxy) in
            self.proxies.iter().enumerate().filter(|(_, proxy)| parse_service_account(proxy).is_none())
        {
            let message = format!("{proxy:?} is not NAMESPACE/SERVICE_ACCOUNT");
            check.error(format_args!("spec.proxies[{index}]"), message, "");
        }
    }
}

impl RegistrationEntry {
    fn validate_selectors(&self, check: &mut ResourceCheck) {
        if self.selectors.len() > SELECTORS_MAX {
            check.error("spec.selectors", format!("there are more than {SELECTORS_MAX} selectors"), "");
        }
        for (index, selector) in self.selectors.iter().enumerate().filter(|(_, selector)| !is_valid(selector)) {
            let message = format!("{selector:?} is not a valid selector");
            let suggestion = "use unix:uid:ID, unix:user:NAME, unix:gid:ID, unix:group:NAME or unix:path:/PROGRAM";
            check.error(format_args!("spec.selectors[{index}]"), message, suggestion);
        }
        let has = |prefix: &str| self.selectors.iter().any(|selector| selector.starts_with(prefix));
        if !has("unix:uid:") && !has("unix:user:") {
            let (message, suggestion) = if has("unix:path:") {
                (
                    "any user can run a program and control it, so a path selector needs a user selector",
                    "add unix:uid:ID or unix:user:NAME",
                )
            } else if has("unix:") {
                return;
            } else {
                ("an entry needs at least one selector", "name the user of the process: [\"unix:user:postgres\"]")
            };
            check.error("spec.selectors", message, suggestion);
        }
    }

    /// Whether proxies of this service account may issue the identity.
    pub fn is_for(&self, proxy: &SpiffeId) -> bool {
        self.proxies
            .iter()
            .filter_map(|name| parse_service_account(name))
            .any(|(namespace, name)| proxy.has_service_account(namespace, name))
    }
}

/// Namespace and service account.
fn parse_service_account(text: &str) -> Option<(&str, &str)> {
    let (namespace, name) = text.split_once('/')?;
    (Namespace::parse(namespace).is_ok() && ServiceAccount::parse(name).is_ok()).then_some((namespace, name))
}

fn is_valid(selector: &str) -> bool {
    let Some((kind, value)) = selector.strip_prefix("unix:").and_then(|rest| rest.split_once(':')) else {
        return false;
    };
    selector.len() <= SELECTOR_BYTES_MAX
        && match kind {
            // Only the canonical form, since selectors are compared as strings.
            "uid" | "gid" => value.parse::<u32>().is_ok_and(|id| id.to_string() == value),
            "user" | "group" => !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':'),
            "path" => value.starts_with('/') && !value.ends_with('/'),
            _ => false,
        }
}
