//! The DNS and IP SANs of a member's certificates. Most gRPC clients, and all browsers, verify those and not the SPIFFE
//! ID.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use ca::{Issuer, ServerIdentity};

use super::Settings;

/// All hosts at which the member listens by TLS, or which it advertises to clients and proxies.
pub(super) fn hosts(settings: &Settings) -> Vec<String> {
    // A port-forward or an SSH tunnel makes any member reachable on the client's loopback.
    let loopback = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let secure = settings.listeners.iter().filter(|listener| listener.secure).map(|listener| listener.address.ip());
    let listened = secure.chain([settings.listen_mesh.ip()]).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
    let urls = settings.member.advertise_client_urls.iter().chain([&settings.advertise_mesh]);
    let urls = urls.filter_map(|url| url.parse::<http::Uri>().ok());
    let advertised = urls.filter_map(|url| Some(url.host()?.trim_matches(['[', ']', '.']).to_ascii_lowercase()));
    let service = settings.kubernetes.as_ref().map(|flags| kubernetes::server_host(&flags.controllers.namespace));
    loopback.into_iter().chain(listened).chain(advertised).chain(service).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The identity of the client port or the control plane port, whose certificates are valid for `ttl`.
pub(super) fn server_identity(settings: &Settings, issuer: Arc<Issuer>, ttl: Duration) -> ServerIdentity {
    let mut names = hosts(settings);
    let addresses = names.iter().filter_map(|host| host.parse().ok()).collect();
    // The CA rejects a name such as `mesh_1`. That must not close the port to proxies, which verify only the SPIFFE ID.
    names.retain(|host| host.parse::<IpAddr>().is_err() && types::is_dns_name(host));
    ServerIdentity { issuer, addresses, names, ttl }
}
