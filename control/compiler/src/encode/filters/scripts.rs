//! Encodes a script as one of Envoy's Lua filters.

use model::{Client, Closed, Feature, Script, Source};
use proto::envoy::{
    config::core::v3::{DataSource, data_source::Specifier},
    extensions::filters::http::lua::v3::Lua,
};
use types::names::{CALLED_PORTS_KEY, SKIPS_ERRORS_KEY};

use super::NamedFilter;
use crate::encode::wire::{fields, string_value};

/// The name of the filter of a script.
pub(super) fn filter_name(source: &Source) -> String {
    let (namespace, name) = source.names();
    format!("extensions.istio.io/trafficextension/{namespace}.{name}")
}

/// The proxy does not get the code of a closed script. It gets a script that fails every request instead.
pub(super) fn encode(source: &Source, script: &Script, closed: Option<&Closed>, client: Client) -> NamedFilter {
    let (code, called_ports) = match closed {
        None => (script.code.to_string(), &script.called_ports[..]),
        Some(closed) => (failing_code(&closed.reason.message, client), &[][..]),
    };
    let list = called_ports.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
    let mut context = Vec::from_iter((!list.is_empty()).then(|| (CALLED_PORTS_KEY, string_value(&list))));
    // A closed script fails requests by raising an error, so its errors are never skipped.
    context.extend((script.skips_errors && closed.is_none()).then(|| (SKIPS_ERRORS_KEY, string_value("true"))));
    let (namespace, name) = source.names();
    let config = Lua {
        default_source_code: Some(DataSource { specifier: Some(Specifier::InlineString(code)), ..Default::default() }),
        stat_prefix: format!("{namespace}/{name}"),
        filter_context: (!context.is_empty()).then(|| fields(context)),
        ..Default::default()
    };
    NamedFilter::new(&filter_name(source), &config)
}

/// A script that fails every request with status 500. The sandbox reports an error as a problem of the proxy. Envoy
/// would forward the request after an error.
fn failing_code(reason: &str, client: Client) -> String {
    let body = if client.has(Feature::ScriptSandbox) {
        format!("error({reason:?})")
    } else {
        format!("handle:logErr({reason:?}) handle:respond({{[':status'] = '500'}}, 'a script cannot run')")
    };
    format!("function envoy_on_request(handle) {body} end")
}
