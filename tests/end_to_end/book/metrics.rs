//! Generates `docs/reference/metrics.md` from what a real server and a real proxy expose.
//!
//! `UPDATE_DOCS=1 cargo test --test end_to_end book::metrics` rewrites the page.

use std::collections::BTreeMap;

use super::{page, path, tasks::run_with_sample};
use crate::run::host::{Host, User};

const PAGE: &str = "reference/metrics.md";
const UPDATE: &str = "UPDATE_DOCS=1 cargo test --test end_to_end book::metrics";

/// The file that [`SCRAPE`] writes, and the heading and introduction of its table.
const SECTIONS: [(&str, &str, &str); 5] = [
    ("proxy.txt", "Proxy", "`/metrics` on the admin port of the built-in proxy."),
    (
        "mesh.txt",
        "Whole mesh",
        "`/v1/prometheus/metrics` on a server's client port: all proxies' traffic, by workload.",
    ),
    ("slos.txt", "SLOs", "`/v1/prometheus/objectives` on a server's client port."),
    (
        "conditions.txt",
        "Conditions of alerts",
        "`/v1/prometheus/conditions` on a server's client port: what is wrong in the whole cluster, for [alerts](../tasks/alerts.md).",
    ),
    ("server.txt", "Server", "`/metrics` on a server's client port."),
];

/// A metric without a series is not exposed. So this sends HTTP, gRPC and TCP traffic, and waits for their metrics.
const SCRAPE: &str = r#"
meshstore mesh apply -f slos.yaml
scrape() { until curl --silent "http://$1" > $2 && grep -q $3 $2; do sleep 1; done; }
server=127.0.0.1:2379
meshstore cluster token create default/scraped > token
meshstore proxy sidecar --trust-bundle credentials/ca.crt --token-file token --service-account scraped \
    --http-outbound 15001 --tcp-outbound 127.0.0.1:15002=reviews:9080 2> scraped.log &
until curl --silent --fail --proxy http://127.0.0.1:15001 http://reviews:9080/; do sleep 1; done
printf '\0\0\0\0\0' | curl --silent --proxy http://127.0.0.1:15001 --header 'content-type: application/grpc' --data-binary @- http://reviews:9080/
until curl --silent --fail http://127.0.0.1:15002/; do sleep 1; done
printf '\0\n' | meshstore run --service not-http -- curl --silent --output /dev/null telnet://reviews:9080
scrape 127.0.0.1:15000/metrics proxy.txt istio_tcp_connections_closed_total
scrape $server/v1/prometheus/metrics mesh.txt istio_tcp_connections_closed_total
scrape $server/v1/prometheus/objectives slos.txt meshstore_slo_burn_rate
scrape $server/v1/prometheus/conditions conditions.txt meshstore_problem
scrape $server/metrics server.txt etcd_server_has_leader
"#;

#[tokio::test(flavor = "multi_thread")]
async fn the_reference_lists_the_metrics_that_are_exposed() {
    let Some(host) = Host::new(User::Nobody) else { return };
    host.write("slos.yaml", include_str!("../../../examples/telemetry/objectives.yaml"));
    run_with_sample(&host, SCRAPE).await;
    let mut lines = vec![
        format!("# Metrics\n\n<!-- Generated. To update: {UPDATE} -->\n"),
        "[Prometheus metrics](../tasks/metrics.md) says how to scrape these. Those with Istio's or etcd's names have \
         their labels, too.\nA metric appears when it has its first series."
            .to_owned(),
    ];
    for (file, heading, introduction) in SECTIONS {
        lines.push(format!("\n## {heading}\n\n{introduction}\n\n| Name | Type | Description |\n|---|---|---|"));
        lines.extend(rows(&host.run(&format!("cat {file}")).await.unwrap()));
    }
    let generated = lines.join("\n") + "\n";
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path(PAGE), &generated).unwrap();
    }
    let listed = page(PAGE);
    let difference = listed.lines().zip(generated.lines()).find(|(listed, exposed)| listed != exposed);
    assert!(listed == generated, "docs/{PAGE} is out of date, first at {difference:?}. Run {UPDATE}");
}

/// A table row for each metric of an exposition in Prometheus' text format, by name.
fn rows(exposed: &str) -> Vec<String> {
    let comments = |prefix: &str| -> BTreeMap<&str, &str> {
        exposed.lines().filter_map(|line| line.strip_prefix(prefix)?.split_once(' ')).collect()
    };
    let help = comments("# HELP ");
    comments("# TYPE ").into_iter().map(|(name, kind)| format!("| `{name}` | {kind} | {} |", help[name])).collect()
}
