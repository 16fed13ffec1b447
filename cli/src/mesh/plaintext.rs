//! The plaintext calls that sidecars have accepted, and that STRICT mTLS would reject.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use client::mesh::{Edge, ObserveRequest, Traffic};
use observe::{counts, peer_names::callee};
use serde::Serialize;

use crate::output::table;

/// The time window. It is short, so that a caller that has got its sidecar soon leaves the list.
const MINUTES: u32 = 5;

/// The traffic by callee. A sidecar reports no identity for a plaintext caller.
#[derive(Default)]
pub(super) struct PlaintextCalls(BTreeMap<String, Traffic>);

#[derive(Serialize)]
pub(super) struct PlaintextCallee {
    to: String,
    requests: u64,
    connections: u64,
}

impl PlaintextCalls {
    pub(super) fn request() -> ObserveRequest {
        ObserveRequest { seconds: MINUTES * 60, inbound_plaintext: true, ..ObserveRequest::default() }
    }

    /// Collects the plaintext calls from `edges`, the response to [`Self::request`].
    pub(super) fn of(edges: Vec<Edge>) -> Self {
        let mut calls = BTreeMap::<String, Traffic>::new();
        for edge in edges {
            let traffic = edge.traffic.unwrap_or_default();
            if counts::requests(&traffic) > 0 || traffic.connections > 0 {
                calls.entry(callee(&edge.destination.unwrap_or_default())).or_default().add(&traffic);
            }
        }
        Self(calls)
    }

    pub(super) fn document(&self) -> Vec<PlaintextCallee> {
        let one = |(to, traffic): (&String, &Traffic)| PlaintextCallee {
            to: to.clone(),
            requests: counts::requests(traffic),
            connections: traffic.connections,
        };
        self.0.iter().map(one).collect()
    }

    /// Prints nothing if there are none.
    pub(super) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let row = |(to, traffic): (&String, &Traffic)| {
            vec![to.clone(), counts::requests(traffic).to_string(), traffic.connections.to_string()]
        };
        writeln!(out, "\nSTRICT mTLS would reject these plaintext calls of the last {MINUTES} minutes:")?;
        table::columns(&["TO", "REQUESTS", "TCP CONNECTIONS"], &self.0.iter().map(row).collect::<Vec<_>>(), out)?;
        writeln!(out, "The access log of the callee's sidecar has the addresses of the callers.")
    }
}

#[cfg(test)]
mod tests {
    use client::mesh::{Outcome, TrafficPeer};
    use serde_json::json;

    use super::*;

    #[test]
    fn plaintext_calls_are_summed_by_callee() {
        let edge = |succeeded| Edge {
            destination: Some(TrafficPeer { app: "web".into(), namespace: "shop".into(), ..TrafficPeer::default() }),
            inbound: true,
            traffic: Some(Traffic { succeeded, ..Traffic::default() }),
            ..Edge::default()
        };
        let mut out = Vec::new();
        let mut rejected = edge(0);
        rejected.traffic.get_or_insert_default().add_outcome(Outcome::Denied, 1);
        PlaintextCalls::of(vec![rejected]).print(&mut out).unwrap();
        assert!(out.is_empty());
        let calls = PlaintextCalls::of(vec![edge(2), edge(3)]);
        assert_eq!(json!(calls.document()), json!([{"to": "web.shop", "requests": 5, "connections": 0}]));
    }
}
