//! The compiled routes and TLS handshakes of an Ingress class, by domain.

use std::sync::Arc;

use model::RouteList;
use resources::{Id, StoredResource};

use crate::mesh::{Collection, OrderedMap};

/// The compiled routes of a class at one port. A clone shares most of its memory.
#[derive(Clone, Debug, Default)]
pub(super) struct IngressRoutes {
    pub(super) domains: Collection<Arc<str>, Arc<DomainRoutes>>,
    pub(super) wildcards: WildcardHandshakes,
    /// The CAs of all domains, with reference counts. Each has a route table.
    pub(super) client_cas: OrderedMap<ClientCas, usize>,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct DomainRoutes {
    /// The routes of the domain. `None` if no Ingress host has the domain.
    pub(super) list: Option<RouteList>,
    /// The CAs of each handshake that covers the domain. The first is the handshake that the domain selects as an SNI.
    pub(super) client_cas: Vec<Option<ClientCas>>,
}

/// What a gateway does with TLS for a server name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Handshake {
    /// The connection goes to the backend of the host with this name.
    Passthrough(String),
    /// The gateway terminates TLS. Without a certificate, it uses a self-signed one.
    Terminate { certificate: Option<Id>, clients: Option<ClientCas> },
}

/// What the Ingresses say about one server name.
#[derive(Clone, Debug, Default)]
pub(super) struct NamedHandshake {
    /// The namespace that decides about the name.
    pub(super) namespace: String,
    /// The handshake with its author. `None` if the name inherits the handshake of a wildcard.
    pub(super) own: Option<(Arc<StoredResource>, Handshake)>,
}

/// What the Ingresses say about each wildcard. Each name below a wildcard depends only on this result, and not on
/// all Ingresses that list the wildcard.
pub(super) type WildcardHandshakes = Collection<Arc<str>, Option<NamedHandshake>>;

/// How a handshake verifies the certificates of clients.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientCas {
    /// The Secret with the CAs.
    pub(super) secret: Id,
    /// Whether a certificate of any other CA is accepted too.
    pub(super) accepts_any: bool,
}
