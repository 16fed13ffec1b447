//! Keeps a tenant from choosing the client that another namespace's workload sees.
//!
//! A sidecar trusts what a gateway writes into the [`CLIENT_IDENTITY_HEADERS`], such as the client's address and its
//! certificate. A `ReferenceGrant` lets a tenant call the workload, but not as any client. For its own backends a
//! tenant may change these headers, as snippets often do.

use model::{AuthProtocol, Backend, Destination, HttpRoute, PolicyKind, Reason};
use types::names::{CLIENT_IDENTITY_HEADERS, fold_header_name};

use super::Confinement;
use crate::mesh::gateway_api::NOT_PERMITTED;

impl Confinement<'_> {
    /// Why the route is closed, if a tenant changes one of the headers for a service in another namespace.
    pub(super) fn forged_client_identity(self, route: &HttpRoute) -> Option<Reason> {
        route.all_policies().find_map(|policy| {
            let header = changed_header(&policy.kind)?;
            let namespace = &self.tenant(&policy.source)?.id().namespace;
            let is_foreign = |called: &&Destination| {
                let host = self.mesh.registry.resolve(&called.host, self.namespace);
                host.is_some_and(|host| host.namespace() != namespace)
            };
            let targets = route.backends().iter().filter_map(Backend::destination);
            let mirrors = route.all_policies().filter(|policy| matches!(*policy.kind, PolicyKind::Mirror(..)));
            let foreign = match policy.kind.destination() {
                Some(own) => Some(own).filter(is_foreign),
                None => targets.chain(mirrors.filter_map(|mirror| mirror.kind.destination())).find(is_foreign),
            }?;
            let host = &foreign.host;
            let message = format!("a tenant cannot change {header} for {host}, which is in another namespace");
            Some(Reason { code: NOT_PERMITTED, ..Reason::new(policy.source.clone(), message) })
        })
    }
}

/// The first of the headers that a policy changes: in its own call if it has one, and otherwise in the request.
fn changed_header(policy: &PolicyKind) -> Option<&'static str> {
    let protected = |name: &String| CLIENT_IDENTITY_HEADERS.into_iter().find(|own| *own == fold_header_name(name));
    // nginx's `$proxy_add_x_forwarded_for` is translated to a value that repeats the header.
    let forged = |(name, value): (&String, &String)| {
        protected(name).filter(|own| !name.eq_ignore_ascii_case(own) || *value != format!("%REQ({own})%"))
    };
    match policy {
        PolicyKind::RequestHeaders(changes) => {
            let removed = || changes.remove.iter().find_map(protected);
            changes.set.iter().chain(&changes.add).find_map(forged).or_else(removed)
        }
        // The proxy itself ignores these headers in the response of a route's authorization service.
        PolicyKind::ExternalAuth(auth) => match &auth.protocol {
            AuthProtocol::Http(http) => http.added_headers.iter().find_map(forged),
            AuthProtocol::Grpc => None,
        },
        // The author of a client certificate policy chooses the CA, and so the subject that the gateway forwards.
        PolicyKind::ClientCertificate(_) => Some("x-forwarded-client-cert"),
        // The author of these kinds chooses no header of a request. There is no wildcard, so that a new kind has to be
        // listed.
        PolicyKind::ResponseHeaders(_)
        | PolicyKind::StatusHeaders { .. }
        | PolicyKind::DefaultResponseHeader(..)
        | PolicyKind::HostRewrite(_)
        | PolicyKind::PathRewrite(_)
        | PolicyKind::KeepPathSpelling
        | PolicyKind::LocationRewrite { .. }
        | PolicyKind::Timeout(_)
        | PolicyKind::IdleTimeout(_)
        | PolicyKind::Retry(_)
        | PolicyKind::Fault(_)
        | PolicyKind::Mirror(..)
        | PolicyKind::ErrorPages(_)
        | PolicyKind::Cors(_)
        | PolicyKind::SessionPersistence(_)
        | PolicyKind::ForwardedHeaders(_)
        | PolicyKind::SourceRanges(_)
        | PolicyKind::BodyLimit(_)
        | PolicyKind::RequestBuffering(_)
        | PolicyKind::ClientLimits(_)
        | PolicyKind::BasicAuth(_)
        | PolicyKind::Login(_)
        | PolicyKind::IdentityHeaders(_)
        | PolicyKind::SkipListenerChecks { .. } => None,
    }
}
