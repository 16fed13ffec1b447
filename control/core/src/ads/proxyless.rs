//! The part of an xDS stream that is specific to proxyless gRPC.
//!
//! The stream compiles the configuration of an on-demand sidecar, whose hosts and ports are the listeners that gRPC
//! subscribes to. The session gets its translation.

use compiler::{CompiledMesh, Proxy, ProxyConfig, ResourceType};
use proxyless::Translator;
use tonic::Status;

use super::session::ResourceNames;
use crate::Limits;

/// Maximum number of ports of the gRPC servers on one stream.
const SERVER_PORTS_MAX: usize = 64;
/// The memory of listeners and routes per stream that does not count against its service account's limit.
const BYTES_FREE: usize = 64 << 10;

/// The state of a gRPC library's stream.
pub(super) struct ProxylessStream {
    translator: Translator,
    /// The last configuration before its translation.
    sidecar: Option<ProxyConfig>,
}

impl ProxylessStream {
    pub(super) fn new(user_agent: &str) -> Self {
        Self { translator: Translator::new(user_agent), sidecar: None }
    }

    /// Handles the names of a request. Returns whether the configuration has to be compiled again.
    pub(super) fn subscribe(
        &mut self,
        proxy: &mut Proxy,
        resource_type: ResourceType,
        names: &ResourceNames,
        limits: &Limits,
    ) -> Result<bool, Status> {
        let ResourceNames::All(names) = names else {
            return Err(Status::invalid_argument("a gRPC node has to use state-of-the-world xDS, not delta"));
        };
        if resource_type != ResourceType::Listener {
            return Ok(self.translator.subscribe(resource_type, names));
        }
        let max = limits.proxy_hosts_max;
        if names.len() > max {
            let text = format!(
                "gRPC subscribes to {} listeners, and the server's limit proxy-hosts-max is {max}",
                names.len()
            );
            return Err(Status::resource_exhausted(text));
        }
        let ports_before = self.translator.server_ports();
        if !self.translator.subscribe(resource_type, names) {
            return Ok(false);
        }
        let ports = self.translator.server_ports();
        if ports.len() > SERVER_PORTS_MAX {
            let text = format!("the gRPC servers listen on {} ports, and the limit is {SERVER_PORTS_MAX}", ports.len());
            return Err(Status::resource_exhausted(text));
        }
        // The compiler reuses listeners on the assumption that a proxy's ports never change.
        if ports != ports_before {
            self.sidecar = None;
        }
        self.translator.configure(proxy);
        Ok(true)
    }

    /// The configuration for the session.
    pub(super) fn compile(&mut self, compiled: &CompiledMesh, proxy: &Proxy) -> ProxyConfig {
        let sidecar = compiled.for_proxy(proxy, self.sidecar.as_ref());
        self.translator.translate(self.sidecar.insert(sidecar))
    }

    /// What the stream counts against its service account's limit.
    pub(super) fn bytes(&self) -> usize {
        self.translator.listener_bytes().saturating_sub(BYTES_FREE)
    }
}
