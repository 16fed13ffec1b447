//! Checks the servers of all `Gateway`s together.

use std::collections::BTreeSet;

use resources::{
    Code, Stored,
    kinds::{
        acme_issuer::ISSUER_ANNOTATION,
        gateway::{Gateway, Port, Server},
        secret::Secret,
    },
};

use super::References;
use crate::mesh::{Mesh, Snapshot};

/// Checks that no two servers of one proxy conflict.
pub(super) fn check(mesh: &Mesh, references: &mut References) {
    let gateways = mesh.snapshot.oldest_first::<Gateway>();
    for (at, (stored, gateway)) in gateways.iter().enumerate() {
        let older = gateways[..at].iter().filter(|(_, other)| may_share_proxy(gateway, other));
        let older: Vec<_> =
            older.flat_map(|(other, spec)| spec.servers.iter().map(move |server| (*other, server))).collect();
        for (index, server) in gateway.servers.iter().enumerate() {
            let own = gateway.servers[..index].iter().map(|server| (*stored, server));
            for (other, earlier) in older.iter().copied().chain(own) {
                let Some((field, message)) = conflict(server, earlier) else { continue };
                let message = format!("{} already {message}", other.id());
                let field = format!("spec.servers[{index}].{field}");
                let code = Some(Code::ConflictingGateways);
                // Of two TCP servers the older one wins. Any other pair could break the older one, or weaken its TLS.
                if other.id() != stored.id() && is_plain_tcp(server) && is_plain_tcp(earlier) {
                    references.shadowed(code, stored.id(), field, &message, "use another one");
                } else {
                    references.conflict(code, stored.id(), field, message, "use another one");
                }
            }
        }
    }
}

/// A gateway's secrets are in the namespace of its proxy, which the resource does not name.
pub(super) fn check_secrets(gateway: &Gateway, stored: &Stored, snapshot: &Snapshot, references: &mut References) {
    let id = stored.id();
    let suggestion = if stored.resource.annotations.contains_key(ISSUER_ANNOTATION) {
        "until its ACME certificate is issued: see 'meshstore mesh get acmecertificates'"
    } else {
        "create it in the namespace of the gateway's proxy"
    };
    let exists = |name: &str| snapshot.all::<Secret>().any(|(secret, _)| secret.id().name == name);
    for (index, server) in gateway.servers.iter().enumerate() {
        let Some(tls) = server.tls() else { continue };
        let ca = tls.ca_secret().filter(|name| !exists(&format!("{name}-cacert")));
        let names: BTreeSet<_> = tls.certificate_secrets().into_iter().chain(ca).collect();
        for name in names.into_iter().filter(|name| !exists(name)) {
            let message = format!("there is no Secret {name:?}, so this server accepts no connections");
            references.missing(id, format_args!("spec.servers[{index}].tls"), message, suggestion);
        }
    }
}

fn is_plain_tcp(server: &Server) -> bool {
    server.tls().is_none() && server.protocol().is_tcp()
}

/// Why two servers of one proxy conflict: the field, and what the earlier one does. HTTP servers can share a port,
/// since the `Host` header separates them. So can TLS servers, by SNI.
fn conflict(server: &Server, earlier: &Server) -> Option<(&'static str, String)> {
    let one = server.port.as_ref()?;
    let other = earlier.port.as_ref()?;
    let listens_at = |port: &Port| if port.target_port == 0 { port.number } else { port.target_port };
    let port = listens_at(one);
    if port != listens_at(other) || server.bind != earlier.bind {
        return None;
    }
    match (server.tls(), earlier.tls()) {
        (Some(tls), Some(others)) => {
            let is_same = tls == others && one.protocol == other.protocol;
            let host = server.host_names().find(|host| earlier.host_names().any(|other| other == *host));
            let host = host.filter(|_| !is_same)?;
            Some(("hosts", format!("has other TLS settings for host {host:?} of port {port}")))
        }
        (None, None) if !one.protocol.is_tcp() && !other.protocol.is_tcp() => None,
        _ => Some(("port", format!("listens on port {port}"))),
    }
}

/// Whether one proxy could have the labels of both selectors.
fn may_share_proxy(left: &Gateway, right: &Gateway) -> bool {
    left.selector.iter().all(|(key, value)| right.selector.get(key).is_none_or(|other| other == value))
}
