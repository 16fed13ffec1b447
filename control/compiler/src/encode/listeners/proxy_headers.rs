//! The settings of a connection manager for the headers that proxies add by themselves.
//!
//! - By default, a sidecar appends to the `x-forwarded-client-cert` of the mesh's gateways, and replaces that of any
//!   other caller. Istio's appends to every caller's, so any workload can forge earlier elements. Envoy cannot
//!   distinguish callers, and replaces all.
//! - If a mesh configures the header at its gateways, all sidecars append, as Istio's do.

use model::ListenerRole;
use proto::envoy::extensions::filters::network::http_connection_manager::v3::{
    HttpConnectionManager,
    http_connection_manager::{
        ForwardClientCertDetails as Mode, ServerHeaderTransformation, SetCurrentClientCertDetails,
    },
};
use resources::kinds::config_map::{ForwardClientCert, MeshConfig};

use crate::encode::wire::boolean;

/// A connection manager that has only the settings for the proxy's own headers. `server_header` overrides that of the
/// mesh.
pub(super) fn manager(
    role: &ListenerRole,
    server_header: Option<&str>,
    settings: &MeshConfig,
) -> HttpConnectionManager {
    let headers = settings.proxy_headers();
    let of_mesh = headers.server.filter(|server| !server.disabled).unwrap_or_default().value;
    let server_name = server_header.map_or(of_mesh, str::to_owned);
    let server = if server_name.is_empty() {
        ServerHeaderTransformation::PassThrough
    } else {
        ServerHeaderTransformation::Overwrite
    };
    let mode = client_cert_mode(role, settings);
    let adds_element = matches!(mode, Mode::SanitizeSet | Mode::AppendForward);
    HttpConnectionManager {
        server_name,
        server_header_transformation: server.into(),
        generate_request_id: headers.request_id.and_then(|id| boolean(!id.disabled)),
        // The port of an outbound listener means nothing to the destination.
        append_x_forwarded_port: headers.x_forwarded_port.is_some_and(|port| port.enabled)
            && *role != ListenerRole::Outbound,
        forward_client_cert_details: mode.into(),
        set_current_client_cert_details: adds_element.then(|| client_cert_details(role, settings)),
        ..Default::default()
    }
}

/// Whether inbound listeners append to the `x-forwarded-client-cert` of gateways. They do, unless the mesh has chosen a
/// mode for sidecars.
pub(super) fn appends_for_gateways(settings: &MeshConfig) -> bool {
    mode(settings.proxy_headers().forwarded_client_cert).is_none()
}

fn client_cert_mode(role: &ListenerRole, settings: &MeshConfig) -> Mode {
    let of_gateways = mode(settings.gateway_client_cert());
    let of_all = mode(settings.proxy_headers().forwarded_client_cert);
    match role {
        ListenerRole::Outbound => Mode::Sanitize,
        ListenerRole::Gateway | ListenerRole::EastWest => of_gateways.or(of_all).unwrap_or(Mode::SanitizeSet),
        ListenerRole::Inbound { .. } => of_all.unwrap_or(match of_gateways {
            None | Some(Mode::Sanitize) => Mode::SanitizeSet,
            Some(_) => Mode::AppendForward,
        }),
    }
}

fn mode(chosen: ForwardClientCert) -> Option<Mode> {
    Some(match chosen {
        ForwardClientCert::Undefined => return None,
        ForwardClientCert::Sanitize => Mode::Sanitize,
        ForwardClientCert::ForwardOnly => Mode::ForwardOnly,
        ForwardClientCert::AppendForward => Mode::AppendForward,
        ForwardClientCert::SanitizeSet => Mode::SanitizeSet,
        ForwardClientCert::AlwaysForwardOnly => Mode::AlwaysForwardOnly,
    })
}

fn client_cert_details(role: &ListenerRole, settings: &MeshConfig) -> SetCurrentClientCertDetails {
    let chosen = settings.proxy_headers().set_current_client_cert_details.unwrap_or_default();
    // Istio's gateways set subject, cert, DNS and URI (`pilot/pkg/networking/core/gateway.go`). A mesh certificate has
    // only a URI, so sidecars set only that.
    let at_gateway = *role == ListenerRole::Gateway;
    SetCurrentClientCertDetails {
        subject: chosen.subject.or(at_gateway.then_some(true)).and_then(boolean),
        cert: chosen.cert.unwrap_or(at_gateway),
        chain: chosen.chain.unwrap_or(false),
        dns: chosen.dns.unwrap_or(at_gateway),
        uri: chosen.uri.unwrap_or(true),
        ..Default::default()
    }
}
