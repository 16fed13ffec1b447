//! Protocol detection: inbound listeners choose a filter chain by a client's first bytes.
//!
//! - Within mutual TLS, the caller's proxy signals HTTP by ALPN. In plaintext, the request line shows it.
//! - A port that accepts plaintext passes the application's own TLS through. As in Istio, a port that is declared as
//!   HTTP does not.

use std::time::Duration;

use model::{ChainMatch, FilterChain, Inspection};
use resources::{Protocol, kinds::config_map::MeshConfig};
use types::sidecar_protocol::APPLICATION_TLS;

/// How long a listener waits for the first bytes of a client-first protocol.
const CLIENT_FIRST_TIMEOUT: Duration = Duration::from_secs(15);
/// The detection timeout on ports that may be server-first. Clients with a sidecar never wait for it, since they start
/// with TLS.
const SERVER_FIRST_TIMEOUT: Duration = Duration::from_secs(2);
/// The ALPN protocol IDs of HTTP, and those that Envoy's HTTP inspector gives it.
const HTTP: [&str; 4] = ["h2", "h2c", "http/1.1", "http/1.0"];

/// Which connections an inbound listener accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AcceptedTransports {
    Tls,
    Plain,
    Both,
}

/// Whether a port has several chains, between which the client's first bytes decide.
fn inspects(protocol: Protocol, accepts: AcceptedTransports) -> bool {
    protocol == Protocol::Unknown || accepts == AcceptedTransports::Both
}

/// The filter chains of a port. `serve` returns a chain with mutual TLS, for HTTP or for TCP.
pub(super) fn chains(
    protocol: Protocol,
    accepts: AcceptedTransports,
    serve: impl Fn(bool) -> FilterChain,
) -> Vec<FilterChain> {
    let is_undeclared = protocol == Protocol::Unknown;
    let chain = |name: &str, is_http: bool, is_tls: bool| {
        let only_http = is_undeclared && is_http;
        let matches = ChainMatch {
            is_tls: inspects(protocol, accepts).then_some(is_tls),
            application_protocols: if only_http { HTTP.map(str::to_owned).into() } else { Vec::new() },
            server_names: Vec::new(),
        };
        FilterChain {
            name: if only_http { format!("{name}-http") } else { name.to_owned() },
            matches,
            ..serve(is_http)
        }
    };
    let plain = |is_http| FilterChain { tls: None, ..chain("plain", is_http, false) };
    let own_tls = || FilterChain { tls: None, ..chain("own-tls", false, true) };
    let mut chains = Vec::new();
    if accepts == AcceptedTransports::Both && (is_undeclared || !protocol.is_http()) {
        // The application's own HTTPS would also match the chain for HTTP in mutual TLS. The first matching chain wins,
        // so this passthrough chain comes before that one.
        let mut own_tls = own_tls();
        own_tls.matches.application_protocols = vec![APPLICATION_TLS.to_owned()];
        chains.push(own_tls);
    }
    for is_http in if is_undeclared { vec![true, false] } else { vec![protocol.is_http()] } {
        chains.extend((accepts != AcceptedTransports::Plain).then(|| chain("tls", is_http, true)));
        chains.extend((accepts != AcceptedTransports::Tls).then(|| plain(is_http)));
    }
    chains.extend((is_undeclared && accepts == AcceptedTransports::Plain).then(own_tls));
    chains
}

/// What the listener of a port reads to choose among its [`chains`].
pub(super) fn inspection(protocol: Protocol, accepts: AcceptedTransports, mesh: &MeshConfig) -> Option<Inspection> {
    let is_undeclared = protocol == Protocol::Unknown;
    let may_be_server_first = accepts != AcceptedTransports::Tls && (is_undeclared || !protocol.is_http());
    let default = if may_be_server_first { SERVER_FIRST_TIMEOUT } else { CLIENT_FIRST_TIMEOUT };
    let timeout = Some(mesh.protocol_detection_timeout().unwrap_or(default));
    inspects(protocol, accepts).then_some(Inspection {
        detects_http: is_undeclared,
        timeout,
        continues_after_timeout: true,
    })
}
