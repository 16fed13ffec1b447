//! Protocol detection: inbound listeners choose a filter chain by a client's first bytes.
//!
//! - Within mutual TLS, the caller's proxy signals HTTP by ALPN. In plaintext, the request line shows it.
//! - A port that accepts plaintext passes the application's own TLS through. As in Istio, a port that is declared as
//!   HTTP does not.

use std::{net::IpAddr, time::Duration};

use proto::envoy::{
    config::{
        core::v3::{TrafficDirection, TransportSocket},
        listener::v3::{Filter, FilterChain, FilterChainMatch, Listener},
    },
    extensions::filters::listener::http_inspector::v3::HttpInspector,
};
use resources::Protocol;
use types::sidecar_protocol::APPLICATION_TLS;

use super::{listener, tls_inspector};
use crate::{
    encode::wire::{any, duration, listener_filter},
    mesh::Snapshot,
};

/// How long a listener waits for the first bytes of a client-first protocol.
const CLIENT_FIRST_TIMEOUT: Duration = Duration::from_secs(15);
/// The detection timeout on ports that may be server-first. Clients with a sidecar never wait for it, since they start
/// with TLS.
const SERVER_FIRST_TIMEOUT: Duration = Duration::from_secs(2);
/// The ALPN protocol IDs of HTTP, and those that Envoy's HTTP inspector gives it.
const HTTP: [&str; 4] = ["h2", "h2c", "http/1.1", "http/1.0"];

/// Which connections an inbound listener accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcceptedTransports {
    Tls,
    Plain,
    Both,
}

/// The listener of a port. `serve` returns the TLS settings and the filters for one protocol.
pub(crate) fn inbound(
    (bind, port): (IpAddr, u16),
    protocol: Protocol,
    accepts: AcceptedTransports,
    snapshot: &Snapshot,
    serve: impl Fn(Protocol) -> (TransportSocket, Vec<Filter>),
) -> Listener {
    let is_undeclared = protocol == Protocol::Unknown;
    let inspects = is_undeclared || accepts == AcceptedTransports::Both;
    let chain = |name: &str, transport: &str, served: Protocol, terminates_tls: bool| {
        let (tls, filters) = serve(served);
        let only_http = is_undeclared && served.is_http();
        let matches = FilterChainMatch {
            transport_protocol: transport.to_owned(),
            application_protocols: if only_http { HTTP.map(str::to_owned).into() } else { Vec::new() },
            ..Default::default()
        };
        FilterChain {
            name: if only_http { format!("{name}-http") } else { name.to_owned() },
            filter_chain_match: inspects.then_some(matches),
            filters,
            transport_socket: terminates_tls.then_some(tls),
            ..Default::default()
        }
    };
    let mut filter_chains = Vec::new();
    if accepts == AcceptedTransports::Both && (is_undeclared || !protocol.is_http()) {
        // An HTTPS client also matches the chain for HTTP in mutual TLS. Of two such chains, the first wins.
        let mut own_tls = chain("own-tls", "tls", Protocol::Tcp, false);
        own_tls.filter_chain_match.get_or_insert_default().application_protocols = vec![APPLICATION_TLS.to_owned()];
        filter_chains.push(own_tls);
    }
    for served in if is_undeclared { vec![Protocol::Http, Protocol::Tcp] } else { vec![protocol] } {
        filter_chains.extend((accepts != AcceptedTransports::Plain).then(|| chain("tls", "tls", served, true)));
        filter_chains.extend((accepts != AcceptedTransports::Tls).then(|| chain("plain", "raw_buffer", served, false)));
    }
    if is_undeclared && accepts == AcceptedTransports::Plain {
        filter_chains.push(chain("own-tls", "tls", Protocol::Tcp, false));
    }
    let http_inspector = || listener_filter("envoy.filters.listener.http_inspector", any(&HttpInspector::default()));
    let may_be_server_first = accepts != AcceptedTransports::Tls && (is_undeclared || !protocol.is_http());
    let timeout = snapshot.mesh_config.protocol_detection_timeout();
    Listener {
        filter_chains,
        listener_filters: inspects.then(tls_inspector).into_iter().chain(is_undeclared.then(http_inspector)).collect(),
        listener_filters_timeout: inspects.then(|| {
            duration(timeout.unwrap_or(if may_be_server_first { SERVER_FIRST_TIMEOUT } else { CLIENT_FIRST_TIMEOUT }))
        }),
        // After the timeout, a connection without data continues as plaintext.
        continue_on_listener_filters_timeout: inspects,
        ..listener(bind, port, TrafficDirection::Inbound, Vec::new())
    }
}
