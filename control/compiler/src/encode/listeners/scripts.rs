//! Adds the scripts of `TrafficExtension`s to a proxy's listeners, each as one of Envoy's Lua filters.
//!
//! - The order is Istio's: external authorization, `AUTHN`, JWTs, `AUTHZ`, RBAC, `STATS`, no phase.
//! - As in Istio, the listeners of a gateway have the mode `CLIENT`.
//! - A script that the proxy must not or cannot run is replaced by one that fails every request.

use model::Feature;
use proto::envoy::{
    config::{
        core::v3::{DataSource, data_source::Specifier},
        listener::v3::{FilterChain, Listener, filter::ConfigType},
    },
    extensions::filters::{
        http::lua::v3::Lua,
        network::http_connection_manager::v3::{HttpConnectionManager, HttpFilter},
    },
};
use resources::{
    Id,
    kinds::{telemetry::WorkloadMode, traffic_extension::ExecutionPhase},
};
use types::names::{CALLED_PORTS_KEY, CLOSED_OUTBOUND_LISTENER};

use super::{
    has_http, is_http,
    proxy_settings::{BUFFER, REQUEST_HEADERS},
    rate_limits::ports,
};
use crate::{
    encode::{
        filters::{FAULT, GRPC_WEB, ROUTER, authorization, filter, jwt::JWT_AUTHN},
        wire::{any, edit, fields, string_value},
    },
    mesh::{Read, record_read, scripts::AppliedScript},
    proxy::{NodeType, Proxy},
};

/// Maximum size of the scripts of tenants over all filter chains of a proxy. A tenant also chooses the number of
/// chains.
const COPIED_BYTES_MAX: usize = 4 << 20;
/// The rule that denies TCP on an undeclared port with a script that guards access. `mesh tap` shows its name.
const UNDECLARED_WITH_SCRIPT: &str = "traffic-extension-needs-http-or-a-port-declared-as-tcp";

/// The name of the filter of a script.
pub(crate) fn filter_name(id: &Id) -> String {
    format!("extensions.istio.io/trafficextension/{}.{}", id.namespace, id.name)
}

/// Adds the proxy's `scripts` to the listeners that they match. The listeners must not have rate limits yet.
pub(crate) fn add(listeners: &mut [Listener], scripts: &[AppliedScript<'_>], proxy: &Proxy) {
    if scripts.is_empty() {
        return;
    }
    let copies = listeners.iter_mut().flat_map(chains).filter(|chain| is_http(chain)).count();
    let counted = scripts.iter().filter(|script| script.is_by_tenant && !script.is_beyond_quota);
    let bytes: usize = counted.map(|script| script.spec.code().len()).sum();
    let encoder = ScriptEncoder { proxy, has_too_many_copies: copies * bytes > COPIED_BYTES_MAX };
    for listener in listeners {
        if has_http(listener) {
            encoder.add_to(listener, scripts);
        }
    }
}

/// The listener that makes a proxyless gRPC client fail its calls, if a script applies to them.
pub(crate) fn closed_outbound(scripts: &[AppliedScript<'_>], proxy: &Proxy) -> Option<Listener> {
    let script = scripts.iter().find(|script| !proxy.client.has(Feature::Scripts) && script.applies_outbound())?;
    record_read(|| Read::Unenforced(script.id.to_string()));
    Some(Listener { name: CLOSED_OUTBOUND_LISTENER.to_owned(), ..Listener::default() })
}

/// Encodes scripts for one proxy.
struct ScriptEncoder<'a> {
    proxy: &'a Proxy,
    has_too_many_copies: bool,
}

impl ScriptEncoder<'_> {
    fn add_to(&self, listener: &mut Listener, scripts: &[AppliedScript<'_>]) {
        let ports = ports(listener, self.proxy);
        let is_inbound = self.proxy.node_type == NodeType::Sidecar && ports.is_some();
        let mode = if is_inbound { WorkloadMode::Server } else { WorkloadMode::Client };
        let matching = scripts.iter().filter(|script| match &ports {
            Some(ports) => script.applies_to_port(mode, ports),
            None => script.applies_outbound(),
        });
        let mut added = Vec::new();
        for script in matching {
            let called_ports = if ports.is_none() { script.called_ports() } else { Vec::new() };
            let refusal = self.refusal(script, &called_ports);
            let code = refusal.map_or_else(|| script.spec.code().to_owned(), |reason| self.failing_code(reason));
            let called_ports = if refusal.is_some() { &[][..] } else { &called_ports };
            added.push((script.spec.phase, lua_filter(script.id, code, called_ports)));
            // No request gets further. Leaving out the rest bounds what the scripts beyond a quota cost.
            if refusal.is_some() {
                break;
            }
        }
        let guards_access = matches!(added.first(), Some((ExecutionPhase::Authn | ExecutionPhase::Authz, _)));
        for chain in chains(listener) {
            if is_inbound && guards_access && !is_http(chain) {
                // The port detects the protocol, so a caller could evade the script by posing as another protocol.
                chain.filters.insert(0, authorization::deny_connections(UNDECLARED_WITH_SCRIPT));
            }
            if let Some(ConfigType::TypedConfig(config)) =
                chain.filters.last_mut().and_then(|terminal| terminal.config_type.as_mut())
            {
                edit(config, |manager: &mut HttpConnectionManager| insert(&mut manager.http_filters, &added));
            }
        }
    }

    /// Why the proxy does not get the code of a script.
    fn refusal(&self, script: &AppliedScript<'_>, called_ports: &[u32]) -> Option<&'static str> {
        let needed = if script.is_by_tenant { Feature::ScriptSandbox } else { Feature::Scripts };
        if !self.proxy.client.has(needed) {
            record_read(|| Read::Unenforced(script.id.to_string()));
            Some("this proxy has no sandbox for the script")
        } else if script.spec.code().is_empty() {
            Some("the resource is invalid or unreadable")
        } else if script.is_beyond_quota {
            Some("the script exceeds the quota of its namespace")
        } else if script.is_by_tenant && self.has_too_many_copies {
            Some("the scripts of the namespace are too large for a proxy with so many ports or TLS hosts")
        } else if !called_ports.is_empty() && !self.proxy.client.has(Feature::ScriptPorts) {
            record_read(|| Read::Unenforced(script.id.to_string()));
            Some("this proxy cannot select outbound requests by port")
        } else {
            None
        }
    }

    /// A script that fails every request with status 500. The sandbox reports an error as a problem of the proxy. Envoy
    /// would forward the request after an error.
    fn failing_code(&self, reason: &str) -> String {
        let body = if self.proxy.client.has(Feature::ScriptSandbox) {
            format!("error({reason:?})")
        } else {
            format!("handle:logErr({reason:?}) handle:respond({{[':status'] = '500'}}, 'a script cannot run')")
        };
        format!("function envoy_on_request(handle) {body} end")
    }
}

/// Inserts the filters of scripts, which are sorted by their phases.
fn insert(filters: &mut Vec<HttpFilter>, scripts: &[(ExecutionPhase, HttpFilter)]) {
    let later = [BUFFER, GRPC_WEB, FAULT, REQUEST_HEADERS, ROUTER];
    let after_rbac = filters.iter().take_while(|one| !later.contains(&&*one.name)).count();
    let before = |name: &str, end: usize| end - filters[..end].iter().rev().take_while(|one| one.name == name).count();
    let before_rbac = before(authorization::HTTP, after_rbac);
    let before_jwt = before(JWT_AUTHN, before_rbac);
    // Inserting the last script first keeps the earlier positions valid.
    for (phase, script) in scripts.iter().rev() {
        let position = match phase {
            ExecutionPhase::Authn => before_jwt,
            ExecutionPhase::Authz => before_rbac,
            ExecutionPhase::Stats | ExecutionPhase::Unspecified => after_rbac,
        };
        filters.insert(position, script.clone());
    }
}

fn lua_filter(id: &Id, code: String, called_ports: &[u32]) -> HttpFilter {
    let list = called_ports.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
    let filter_context = (!list.is_empty()).then(|| fields([(CALLED_PORTS_KEY, string_value(&list))]));
    let source = DataSource { specifier: Some(Specifier::InlineString(code)), ..Default::default() };
    let stat_prefix = format!("{}/{}", id.namespace, id.name);
    filter(
        &filter_name(id),
        any(&Lua { default_source_code: Some(source), stat_prefix, filter_context, ..Default::default() }),
    )
}

fn chains(listener: &mut Listener) -> impl Iterator<Item = &mut FilterChain> {
    listener.filter_chains.iter_mut().chain(&mut listener.default_filter_chain)
}

#[cfg(test)]
mod tests;
