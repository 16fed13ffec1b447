//! Decides whose budget a call uses. `net::CallerBudgets` enforces the budgets.
//!
//! - A caller is a user, a service account, a joined host with all its workloads, or a whole peer cluster.
//! - A client without a certificate is known by its address. Anyone can have many addresses, so these clients have a
//!   total of their own.
//! - Administrators and the other members have no budget, so they can act when all budgets are used up.
//! - The signing of certificates has budgets of its own. So a caller at its budget keeps its identity.

use std::sync::Arc;

use control::{Caller, SharedCertificateLog};
use net::{CallerBudget, CallerBudgets, CallerLimits, ConnectionBudget};
use tasks::TaskGroup;
use tls::PeerInfo;
use types::{SYSTEM_NAMESPACE, SpiffeId, host_prefix};

const SIGNING: &str = "/istio.v1.auth.IstioCertificateService/CreateCertificate";

/// The budgets of all ports of a server.
#[derive(Clone, Debug)]
pub(super) struct Budgets {
    pub(super) callers: CallerBudgets,
    signing: CallerBudgets,
    anonymous: CallerBudgets,
}

/// The budgets of one connection's caller.
#[derive(Clone, Debug)]
pub(super) struct ConnectionBudgets {
    ordinary: CallerBudget,
    signing: CallerBudget,
}

impl Budgets {
    pub(super) fn start(limits: CallerLimits, tasks: &TaskGroup) -> Self {
        let callers = CallerBudgets::new(limits);
        let signing = callers.new_reserve();
        let anonymous = callers.new_reserve();
        for budgets in [&callers, &signing, &anonymous].map(Clone::clone) {
            tasks.spawn_restarting("caller-budgets", move || budgets.clone().supervise());
        }
        Self { callers, signing, anonymous }
    }

    /// Finds the budgets of a connection's caller. `None` for a caller without a budget. `user` is the authenticated
    /// caller, if that is known.
    pub(super) fn of_connection(
        &self,
        peer: &PeerInfo,
        is_federated: bool,
        user: Option<&Caller>,
        ca_log: Option<&SharedCertificateLog>,
        socket: Option<&Arc<ConnectionBudget>>,
    ) -> Option<ConnectionBudgets> {
        let name = match &peer.spiffe_id {
            None => {
                let budget =
                    self.anonymous.open(&format!("address {}", host_prefix(peer.addr.ip())), false, socket.cloned());
                return Some(ConnectionBudgets { ordinary: budget.clone(), signing: budget });
            }
            // A peer cluster has one budget, because it signs its own certificates and can have any number of
            // identities.
            Some(id) if is_federated => format!("peer {}", id.trust_domain()),
            Some(id) if id.is_administrator() || id.has_service_account(SYSTEM_NAMESPACE, "server") => return None,
            Some(id) if id.user().is_some() => format!("user {}", user.map_or_else(|| id.to_string(), Caller::name)),
            // A joined host shares one budget with its workloads, because it can have any number of identities, too.
            Some(id) => {
                name_of(&ca_log.zip(peer.serial).and_then(|(log, serial)| log.host_of(&serial)).unwrap_or(id.clone()))
            }
        };
        let is_user = !is_federated && peer.spiffe_id.as_ref().is_some_and(|id| id.user().is_some());
        let ordinary = self.callers.open(&name, is_user, socket.cloned());
        Some(ConnectionBudgets { ordinary, signing: self.signing.open(&name, false, socket.cloned()) })
    }
}

fn name_of(id: &SpiffeId) -> String {
    match (id.host(), id.service_account()) {
        (Some(host), _) => format!("host {host}"),
        (None, Some((namespace, name))) => format!("service account {namespace}/{name}"),
        (None, None) => id.to_string(),
    }
}

impl ConnectionBudgets {
    pub(super) fn for_method(&self, path: &str) -> CallerBudget {
        if path == SIGNING { self.signing.clone() } else { self.ordinary.clone() }
    }
}
