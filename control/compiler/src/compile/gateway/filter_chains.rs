//! The filter chains of a gateway's TLS port, which the SNI selects.

use std::collections::BTreeSet;

use model::{Action, FilterChain, HttpRoute};

/// 421 Misdirected Request: the connection's SNI selected another server.
const MISDIRECTED_REQUEST: u32 = 421;

/// Filter chains with different server names, since Envoy rejects two chains for the same.
#[derive(Default)]
pub(super) struct FilterChains {
    pub(super) all: Vec<FilterChain>,
    names: BTreeSet<String>,
}

impl FilterChains {
    /// Adds a chain for those of `names` that have none yet. The name `*` gets a chain of its own, without a match.
    pub(super) fn add(&mut self, names: impl IntoIterator<Item = impl Into<String>>, chain: FilterChain) {
        let free = names.into_iter().map(Into::into).filter(|name| self.names.insert(name.clone()));
        let (any, specific): (Vec<_>, Vec<_>) = free.partition(|name| name == "*");
        if !any.is_empty() {
            self.all.push(chain.clone());
        }
        if !specific.is_empty() {
            self.all.push(chain.for_names(specific));
        }
    }
}

/// The route of a host that is served only on other connections of the port.
pub(super) fn misdirected() -> HttpRoute {
    HttpRoute::new("", Action::status(MISDIRECTED_REQUEST))
}
