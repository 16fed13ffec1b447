//! The destinations of an application in a Kubernetes pod, which has real addresses from the cluster's DNS.
//!
//! - A cluster IP has the routes of its Service.
//! - A pod behind a headless Service is an instance of that Service. Any other pod has the route of its address.

use std::{net::SocketAddr, time::Duration};

use types::names::service_of_host;

use super::{ApplicationState, CapturedRoutes};
use crate::{
    downstream::{Destination, Instance},
    snapshot::ServiceIndex,
    tcp::request_line::LINE_TIMEOUT,
};

impl ApplicationState {
    /// The instance of a headless Service at an address. A workload may have any address, so one of another namespace
    /// counts only if DNS has given its address to a name of that namespace.
    pub(super) fn headless_instance(&self, services: &ServiceIndex, address: SocketAddr) -> Option<Destination> {
        let names = self.resolved.get(&address.ip()).unwrap_or_default();
        let is_trusted = |namespace: &str| {
            self.names.is_own_namespace(namespace)
                || names.iter().any(|name| service_of_host(name).is_some_and(|(_, known)| known == namespace))
        };
        let (port, endpoint) = services
            .instances_at(address)
            .find(|(port, endpoint)| port.cluster.config.is_headless && is_trusted(&endpoint.workload.namespace))?;
        Some(Destination::of_instance(Instance::At(endpoint.address), &port.host, port.number))
    }
}

impl CapturedRoutes<'_> {
    /// How long a silent client may still begin a request, after its server has refused or closed a TCP connection. In
    /// a pod, `connect` succeeds even for a closed port, so the client of a server-first protocol waits this long for
    /// the error.
    pub(crate) fn request_grace(self) -> Duration {
        let limit = self.shared.limits.protocol_detection_timeout;
        if self.state.is_in_pod { limit.min(LINE_TIMEOUT) } else { limit }
    }
}
