//! `mesh graph`: the service graph.

use std::{collections::BTreeMap, io, io::Write, time::Duration};

use client::mesh::{Outcome, Traffic, TrafficPeer, TrafficResponse};
use observe::counts;
use serde::Serialize;
use types::rounded_duration;

use super::{
    AdminFlags, failed,
    peer_names::{callee, caller},
    status::{MemberDocument, member_documents, print_missing_members},
    watch::WatchFlags,
};
use crate::{document::Output, failure::Failure, output::table};

const FORMATS: [(&str, Output); 5] = [
    ("table", Output::Table),
    ("wide", Output::Wide),
    ("yaml", Output::Yaml),
    ("json", Output::Json),
    ("dot", Output::Dot),
];

/// Shows the service graph of the last minute or hours: rate, errors, latency and TLS
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh graph
  meshstore mesh graph --watch
  meshstore mesh graph --since 15m
  meshstore mesh graph -o dot | dot -Tsvg > mesh.svg")]
pub(crate) struct GraphArgs {
    #[command(flatten)]
    watch: WatchFlags,
    /// Output format; dot is a graph for Graphviz
    #[arg(short, long, default_value = "table", value_parser = Output::one_of(&FORMATS))]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl GraphArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let admin = self.watch.with_timeout(self.admin);
        let client = admin.observer().await?;
        let show = async |request, out: &mut Vec<u8>| {
            let mut response = client.mesh_traffic(request).await.map_err(failed)?;
            name_clusters(&mut response, &client).await;
            print(&response, self.output, out)
        };
        self.watch.show(show).await
    }
}

/// Replaces the trust domain of each peer by its name. A user who may not list the peers sees the trust domains.
async fn name_clusters(response: &mut TrafficResponse, client: &client::Client) {
    let ends = response.edges.iter_mut().flat_map(|edge| edge.source.iter_mut().chain(&mut edge.destination));
    let mut remote: Vec<_> = ends.filter(|end| !end.cluster.is_empty()).collect();
    if remote.is_empty() {
        return;
    }
    for peer in client.federation_peers().await.unwrap_or_default().peers {
        remote
            .iter_mut()
            .filter(|end| end.cluster == peer.trust_domain)
            .for_each(|end| end.cluster.clone_from(&peer.name));
    }
}

/// One row: all edges between two names.
#[derive(Default)]
struct Row {
    traffic: Traffic,
    seconds: f64,
    /// Why the last request or connection has failed.
    reason: String,
    /// The resource behind each kind of reply of the mesh, by the key of its outcome.
    reply_sources: BTreeMap<u64, String>,
}

impl Row {
    fn replies(&self) -> Vec<ReplyDocument> {
        let reply = |(outcome, count): (Outcome, u64)| ReplyDocument {
            outcome: outcome.name(),
            count,
            source: self.reply_sources.get(&outcome.key()).cloned(),
        };
        self.traffic.replies_by_outcome().map(reply).collect()
    }

    /// What the columns do not show, each for a line below the table.
    fn notes(&self) -> impl Iterator<Item = String> {
        let replies = self.replies().into_iter().map(|ReplyDocument { outcome, count, source }| {
            let source = source.map_or_default(|source| format!(" ({source})"));
            format!("replies of the mesh: {count} {}{source}", outcome.replace('_', " "))
        });
        let hung = Some(self.traffic.hung_requests).filter(|count| *count > 0);
        let reason = Some(self.reason.clone()).filter(|reason| !reason.is_empty());
        reason.into_iter().chain(replies).chain(hung.map(|count| format!("hung requests: {count}")))
    }

    fn requests(&self) -> u64 {
        counts::requests(&self.traffic)
    }

    #[expect(clippy::cast_precision_loss, reason = "a rate to print")]
    fn rate(&self, count: u64) -> f64 {
        if self.seconds > 0.0 { count as f64 / self.seconds } else { 0.0 }
    }

    /// The ratio of requests without a response or with a 5xx status, and of refused connections, in percent.
    fn errors(&self) -> f64 {
        counts::error_percent(&self.traffic).unwrap_or_default()
    }

    /// From the callers and to them, in requests and in TCP connections.
    fn bytes(&self) -> (u64, u64) {
        let Traffic { request_bytes, response_bytes, tcp_received_bytes, tcp_sent_bytes, .. } = self.traffic;
        (request_bytes.saturating_add(tcp_received_bytes), response_bytes.saturating_add(tcp_sent_bytes))
    }

    fn quantile(&self, fraction: f64) -> Option<Duration> {
        counts::quantile(&self.traffic, fraction)
    }
}

/// Source, destination, and the TLS mode: `mutual`, `none`, or `-` if the destination has answered nothing.
type EdgeKey = (String, String, &'static str);

fn rows(response: &TrafficResponse) -> BTreeMap<EdgeKey, Row> {
    let mut rows = BTreeMap::<EdgeKey, Row>::new();
    for edge in &response.edges {
        let Some(traffic) = &edge.traffic else { continue };
        let peer = |peer: &Option<TrafficPeer>| peer.clone().unwrap_or_default();
        let source = peer(&edge.source);
        let destination = peer(&edge.destination);
        let tls = match edge.mutual_tls {
            true => "mutual",
            false if counts::has_answers(traffic) => "none",
            false => "-",
        };
        let row = rows.entry((caller(&source), callee(&destination), tls)).or_default();
        row.traffic.add(traffic);
        row.seconds = response.seconds;
        row.reply_sources.extend(edge.reply_sources.clone());
        // Only the destination's proxy knows the policy.
        let of_reply = |outcome: Outcome| edge.reply_reasons.get(&outcome.key());
        let of_other_reply =
            || [Outcome::ProviderFailed, Outcome::NoRoute, Outcome::Overloaded].into_iter().find_map(of_reply);
        let of_failure = Some(&edge.reason).filter(|reason| !reason.is_empty());
        let reason = of_reply(Outcome::Denied).or(of_failure).or_else(of_other_reply);
        if let Some(reason) = reason.filter(|_| edge.inbound || row.reason.is_empty()) {
            row.reason.clone_from(reason);
        }
    }
    rows
}

fn print(response: &TrafficResponse, output: Output, out: &mut dyn Write) -> Result<(), Failure> {
    let rows = rows(response);
    output.print(&document(&rows, response), out, |out| match output {
        Output::Dot => dot(&rows, out),
        _ => print_table(&rows, response, output == Output::Wide, out),
    })
}

fn print_table(
    rows: &BTreeMap<EdgeKey, Row>,
    response: &TrafficResponse,
    wide: bool,
    out: &mut dyn Write,
) -> io::Result<()> {
    if rows.is_empty() {
        let next = if response.reporting.is_empty() {
            "no proxy reports. 'meshstore mesh status' lists the proxies."
        } else {
            "send one through a sidecar: http_proxy=127.0.0.1:PORT curl http://SERVICE/, with the port of --http-outbound."
        };
        writeln!(out, "No request in this time window: {next}")?;
    } else {
        let mut header = vec!["FROM", "TO", "REQ/S", "ERRORS", "P50", "P99", "TLS"];
        if wide {
            header.extend(["REQUESTS", "4XX", "5XX", "NO RESPONSE", "RETRIED", "OPEN", "RECEIVED/S", "SENT/S"]);
        }
        let cells: Vec<_> = rows.iter().map(|(key, row)| cells(key, row, header.len())).collect();
        table::columns(&header, &cells, out)?;
        for ((from, to, _), row) in rows {
            for note in row.notes() {
                writeln!(out, "{}", types::printable(&format!("{from} → {to}: {note}")))?;
            }
        }
    }
    print_missing_members(&response.members, out)?;
    if response.dropped_edges > 0 {
        writeln!(out, "A member has reached its limit of edges: some were dropped")?;
    }
    Ok(())
}

fn cells((from, to, tls): &EdgeKey, row: &Row, columns: usize) -> Vec<String> {
    let quantile = |fraction| row.quantile(fraction).map_or_else(|| "-".to_owned(), rounded_duration);
    let traffic = &row.traffic;
    let is_tcp = row.requests() == 0 && traffic.connections + traffic.open_connections > 0;
    let rate = if is_tcp {
        format!("{:.1} TCP", row.rate(traffic.connections))
    } else {
        format!("{:.1}", row.rate(row.requests()))
    };
    let errors = counts::error_percent(traffic).map_or_else(|| "-".to_owned(), |percent| format!("{percent:.1} %"));
    #[expect(clippy::cast_possible_truncation, reason = "bytes per second are far below the limit")]
    let bytes = |count| crate::output::size(row.rate(count) as i64);
    let cells = [
        from.clone(),
        to.clone(),
        rate,
        errors,
        quantile(0.5),
        quantile(0.99),
        (*tls).to_owned(),
        row.requests().to_string(),
        traffic.client_errors.to_string(),
        traffic.server_errors.to_string(),
        traffic.no_response.to_string(),
        traffic.retried_attempts.to_string(),
        (traffic.open_connections + traffic.active_requests).to_string(),
        bytes(row.bytes().0),
        bytes(row.bytes().1),
    ];
    cells.into_iter().take(columns).collect()
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct GraphDocument {
    seconds: f64,
    edges: Vec<EdgeDocument>,
    members: Vec<MemberDocument>,
    edges_omitted: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EdgeDocument {
    from: String,
    to: String,
    tls: &'static str,
    requests_per_second: f64,
    error_percent: f64,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    requests: u64,
    client_errors: u64,
    server_errors: u64,
    no_response: u64,
    connections: u64,
    refused_connections: u64,
    open_connections: u64,
    active_requests: u64,
    hung_requests: u64,
    replies: Vec<ReplyDocument>,
    retried_attempts: u64,
    request_bytes: u64,
    response_bytes: u64,
    reason: String,
}

/// The requests and connections that a proxy has replied to for one reason, in place of the destination.
#[derive(Serialize)]
struct ReplyDocument {
    outcome: String,
    count: u64,
    source: Option<String>,
}

fn document(rows: &BTreeMap<EdgeKey, Row>, response: &TrafficResponse) -> GraphDocument {
    let edge = |((from, to, tls), row): (&EdgeKey, &Row)| {
        let milliseconds = |fraction| row.quantile(fraction).map(|duration| duration.as_secs_f64() * 1000.0);
        EdgeDocument {
            from: from.clone(),
            to: to.clone(),
            tls,
            requests_per_second: row.rate(row.requests()),
            error_percent: row.errors(),
            p50_ms: milliseconds(0.5),
            p99_ms: milliseconds(0.99),
            requests: row.requests(),
            client_errors: row.traffic.client_errors,
            server_errors: row.traffic.server_errors,
            no_response: row.traffic.no_response,
            connections: row.traffic.connections,
            refused_connections: counts::refused_connections(&row.traffic),
            open_connections: row.traffic.open_connections,
            active_requests: row.traffic.active_requests,
            hung_requests: row.traffic.hung_requests,
            replies: row.replies(),
            retried_attempts: row.traffic.retried_attempts,
            request_bytes: row.bytes().0,
            response_bytes: row.bytes().1,
            reason: row.reason.clone(),
        }
    };
    GraphDocument {
        seconds: response.seconds,
        edges: rows.iter().map(edge).collect(),
        members: member_documents(&response.members),
        edges_omitted: response.dropped_edges > 0,
    }
}

fn dot(rows: &BTreeMap<EdgeKey, Row>, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "digraph mesh {{\n  rankdir=LR;")?;
    for ((from, to, tls), row) in rows {
        let label = format!("{:.1}/s, {:.1} % errors, TLS {tls}", row.rate(row.requests()), row.errors());
        writeln!(out, "  {from:?} -> {to:?} [label={label:?}];")?;
    }
    writeln!(out, "}}")
}

#[cfg(test)]
mod tests {
    use client::mesh::Edge;
    use serde_json::{Value, json};

    use super::*;

    fn edge(from: &str, to: &str, version: &str, traffic: Traffic) -> Edge {
        let source = TrafficPeer { namespace: "default".into(), app: from.into(), ..TrafficPeer::default() };
        let service = format!("{to}.default.svc.cluster.local");
        let destination = TrafficPeer { service, version: version.into(), ..TrafficPeer::default() };
        let source = Some(source);
        let destination = Some(destination);
        let traffic = Some(traffic);
        Edge { source, destination, mutual_tls: true, traffic, ..Edge::default() }
    }

    fn requests(succeeded: u64, server_errors: u64) -> Traffic {
        let latencies = [(proto::latency_bucket(800), succeeded + server_errors)].into();
        Traffic { succeeded, server_errors, latencies, ..Traffic::default() }
    }

    fn printed(edges: Vec<Edge>, output: Output) -> String {
        let mut out = Vec::new();
        print(&TrafficResponse { edges, seconds: 10.0, ..TrafficResponse::default() }, output, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn calls_are_printed_with_rate_and_errors() {
        let edges = vec![
            edge("shop", "orders", "v1", requests(50, 0)),
            edge("shop", "orders", "v1", requests(49, 1)),
            edge("shop", "orders", "v2", requests(9, 0)),
        ];
        let expected = "FROM   TO          REQ/S   ERRORS   P50      P99      TLS\n\
                        shop   orders v1   10.0    1.0 %    0.8 ms   0.8 ms   mutual\n\
                        shop   orders v2   0.9     0.0 %    0.8 ms   0.8 ms   mutual\n";
        assert_eq!(printed(edges.clone(), Output::Table), expected);
        let value: Value = serde_json::from_str(&printed(edges.clone(), Output::Json)).unwrap();
        assert_eq!((&value["edges"][0]["requests"], &value["edges"][0]["serverErrors"]), (&json!(100), &json!(1)));
        assert!(printed(edges, Output::Dot).contains("\"shop\" -> \"orders v2\" [label="));
    }

    #[test]
    fn a_reply_of_the_mesh_is_neither_plaintext_nor_an_error() {
        let key = Outcome::Limited.key();
        let limited = Edge {
            mutual_tls: false,
            reply_sources: [(key, "RateLimit default/api".to_owned())].into(),
            ..edge("edge", "gitea", "", Traffic { outcomes: [(key, 25)].into(), ..Traffic::default() })
        };
        let expected = "FROM   TO      REQ/S   ERRORS   P50   P99   TLS\n\
                        edge   gitea   0.0     -        -     -     -\n\
                        edge → gitea: replies of the mesh: 25 limited (RateLimit default/api)\n";
        assert_eq!(printed(vec![limited], Output::Table), expected);
    }

    #[test]
    fn peers_are_named_by_what_is_known() {
        let peer = |namespace: &str, service_account: &str, app: &str, service: &str| TrafficPeer {
            namespace: namespace.into(),
            service_account: service_account.into(),
            app: app.into(),
            service: service.into(),
            ..TrafficPeer::default()
        };
        assert_eq!(caller(&peer("default", "shop", "", "")), "shop");
        assert_eq!(caller(&peer("prod", "shop", "web", "")), "web.prod");
        assert_eq!(caller(&TrafficPeer::default()), "(no proxy)");
        assert_eq!(callee(&peer("", "", "", "orders.prod.svc.cluster.local")), "orders.prod");
        assert_eq!(callee(&peer("", "", "", "api.example.com")), "api.example.com");
    }

    #[test]
    fn without_calls_the_next_step_is_printed() {
        assert!(printed(Vec::new(), Output::Table).starts_with("No request in this time window: "));
    }
}
