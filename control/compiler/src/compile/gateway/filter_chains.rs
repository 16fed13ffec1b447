//! The filter chains of a gateway's TLS port, which the SNI selects.

use std::collections::BTreeSet;

use model::{Action, HttpRoute};
use proto::envoy::config::{
    core::v3::TransportSocket,
    listener::v3::{Filter, FilterChain},
};

use super::encoder::{EncodedRoutes, Encoder};
use crate::encode::listeners;

/// 421 Misdirected Request: the connection's SNI selected another server.
const MISDIRECTED_REQUEST: u32 = 421;

/// Filter chains with different server names, since Envoy rejects two chains for the same.
#[derive(Default)]
pub(super) struct FilterChains {
    pub(super) all: Vec<FilterChain>,
    names: BTreeSet<String>,
}

impl FilterChains {
    pub(super) fn add(&mut self, names: &[&str], socket: Option<TransportSocket>, filters: &[Filter]) {
        let free = names.iter().filter(|name| self.names.insert((**name).to_owned()));
        let (any, specific): (Vec<String>, Vec<_>) = free.map(|name| (*name).to_owned()).partition(|name| name == "*");
        if !any.is_empty() {
            self.all.push(listeners::chain(Vec::new(), socket.clone(), filters.to_vec()));
        }
        if !specific.is_empty() {
            self.all.push(listeners::chain(specific, socket, filters.to_vec()));
        }
    }
}

pub(super) fn misdirected(encoder: &Encoder<'_>) -> EncodedRoutes {
    encoder.encode([HttpRoute::new("", Action::status(MISDIRECTED_REQUEST))])
}
