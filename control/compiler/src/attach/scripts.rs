//! Attaches the scripts of `TrafficExtension`s to the listeners that they match. As in Istio, the listeners of a
//! gateway have the mode `CLIENT`.

use std::sync::Arc;

use model::{Cause, FilterKind, Listener, Script, Traffic};
use resources::kinds::{telemetry::WorkloadMode, traffic_extension::ExecutionPhase};
use types::FilterType;

use crate::{
    mesh::{MeshContext, scripts::scripts_of},
    proxy::Proxy,
    translate::source_of,
};

/// The rule that denies TCP on an undeclared port with a script of the phase `AUTHN` or `AUTHZ`.
const NEEDS_HTTP: &str = "traffic-extension-needs-http-or-a-port-declared-as-tcp";

pub(super) fn attach(listeners: &mut [Listener], context: &MeshContext, proxy: &Proxy) {
    for script in scripts_of(context, &proxy.namespace, &proxy.labels) {
        let (source, code) = (source_of(script.id), Arc::<str>::from(script.spec.code()));
        let phase = match script.spec.phase {
            ExecutionPhase::Authn => FilterType::AuthnScript,
            ExecutionPhase::Authz => FilterType::AuthzScript,
            ExecutionPhase::Stats | ExecutionPhase::Unspecified => FilterType::Script,
        };
        for listener in &mut *listeners {
            let mode = if listener.is_inbound() { WorkloadMode::Server } else { WorkloadMode::Client };
            let called_ports = match listener.policy_ports() {
                Some(ports) if script.applies_to_port(mode, &ports) => Vec::new(),
                None if script.applies_outbound() => script.called_ports(),
                _ => continue,
            };
            if phase != FilterType::Script {
                listener.require_http(source.clone(), NEEDS_HTTP);
            }
            let kind = FilterKind::Script(Script {
                phase,
                code: code.clone(),
                called_ports,
                skips_errors: script.skips_errors,
            });
            if let Some(filter) =
                listener.add_filter(source.clone(), Traffic::Requests, kind).filter(|_| code.is_empty())
            {
                filter.close(Cause::Unenforceable, "the resource is invalid or unreadable");
            }
        }
    }
}

#[cfg(test)]
mod tests;
