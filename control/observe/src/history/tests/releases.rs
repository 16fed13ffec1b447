//! Reads the traffic history of each release in `tests/releases/`, with the clock at the time of its recording.

use harness::ReleaseFiles;
use proto::mesh::GraphEdge;
use serde_json::{Value, json};

use super::*;
use crate::{edges::counted_once, monitoring::graph, persistence::load_last_uses};

const CAPACITY: Capacity = Capacity { edges: 100, service_account_edges: 10, bytes: 1 << 20 };

#[test]
fn the_history_of_each_release_has_its_traffic() {
    for files in ReleaseFiles::all() {
        let now = files.expected["time"].as_u64().unwrap() + MINUTE;
        let archive = Archive::open(files.path("data/traffic"), "another member", CAPACITY, u64::MAX, now);
        let request = ObserveRequest { seconds: 600, ..ObserveRequest::default() };
        let query = TrafficQuery::new(request, Vec::new(), Duration::from_secs(now));
        let [traffic] = archive.replicated_traffic(&query, &BTreeMap::new()).try_into().unwrap();
        let edges: Value = graph(counted_once(traffic), &[]).edges.into_iter().map(as_json).collect();
        assert_eq!(edges, files.expected["traffic"]);

        // Release 0.4.0 keeps no last uses.
        if archive.read_last_uses().is_ok() {
            let calls = load_last_uses(&archive).into_calls(0).flat_map(|callee| callee.calls);
            assert_eq!(
                calls.map(|call| call.principal).collect::<Vec<_>>(),
                ["spiffe://example.org/ns/default/sa/shop"]
            );
        }
    }
}

/// The fields of `meshstore mesh graph` that do not depend on the time range.
fn as_json(GraphEdge { from, to, tls, requests, client_errors, server_errors, .. }: GraphEdge) -> Value {
    json!({"from": from, "to": to, "tls": tls, "requests": requests, "clientErrors": client_errors, "serverErrors": server_errors})
}
