//! Delegation: a route of a root virtual service delegates its requests to the routes of another one, the delegate.
//!
//! - A delegate has no hosts, so it serves nothing by itself. It cannot delegate in turn.
//! - A delegate never gets a request that the root's route does not match. As in Istio, a route that matches more is
//!   skipped.
//! - A setting that a delegate's route omits is inherited from the root's route.

use super::VirtualService;
use crate::{
    document::field::message,
    kinds::{Kind, check::ResourceCheck, id::Id},
};

message! {
    /// Refers to a delegate: a `VirtualService` without hosts, which cannot delegate further. Its routes inherit the
    /// settings that they omit, and are skipped if they match more than the delegating route.
    Delegate {
        /// Required. The name of the delegate.
        name: String,
        /// Its namespace. Default: that of the delegating `VirtualService`.
        namespace: String,
    }
}

impl Delegate {
    /// The `VirtualService` that it refers to from `root`.
    pub fn id(&self, root: &Id) -> Id {
        let namespace = if self.namespace.is_empty() { &root.namespace } else { &self.namespace };
        Id { kind: Kind::VirtualService, namespace: namespace.clone(), name: self.name.clone() }
    }
}

/// Checks what a virtual service without hosts must not have.
pub(super) fn validate(check: &mut ResourceCheck, service: &VirtualService) {
    if !service.gateways.is_empty() || !service.tcp.is_empty() || !service.tls.is_empty() {
        let suggestion = "only a delegate has none, and it has no gateways, tcp or tls either";
        check.error("spec.hosts", "at least one host is required", suggestion);
    }
    for (index, _) in service.http.iter().enumerate().filter(|(_, entry)| entry.delegate.is_some()) {
        let message = "a VirtualService without hosts is a delegate, which cannot delegate in turn";
        check.error(format_args!("spec.http[{index}].delegate"), message, "delegate from the one with the hosts");
    }
}
