//! A real Prometheus receives the metrics of the mesh by remote write, and finds the proxies' metrics.

use std::path::Path;

use harness::{Process, eventually, free_port};
use serde_json::Value;

use super::{backend, two_services};
use crate::{
    envoy::get,
    run::host::{Host, User},
};

#[tokio::test(flavor = "multi_thread")]
async fn prometheus_receives_the_metrics_of_the_mesh() {
    let (mesh, details) = two_services().await;
    let address = free_port();
    std::fs::write(mesh.path("prometheus.yml"), "{}").unwrap();
    let flags = [
        format!("--config.file={}", mesh.path("prometheus.yml")),
        format!("--storage.tsdb.path={}", mesh.path("prometheus")),
        format!("--web.listen-address={address}"),
        "--web.enable-remote-write-receiver".to_owned(),
    ];
    let _prometheus = Process::start("prometheus", "prometheus", flags, Path::new(&mesh.path("")));
    let target = format!("prometheusRemoteWrite: {{url: 'http://{address}/api/v1/write'}}, metricsInterval: 1s");
    mesh.apply_text("prometheus.yaml", &backend("prometheus", &target)).await;

    let query = "/api/v1/query?query=sum%20by%20(source_app,destination_app,member)(istio_requests_total)";
    let found = eventually("the requests in Prometheus", || async {
        get(details, "ratings:9080", "/ratings/0").await?;
        let response: Value = serde_json::from_str(&get(address, "prometheus", query).await?.1).ok()?;
        let results = response["data"]["result"].as_array()?.clone();
        results.into_iter().find(|result| result["metric"]["source_app"] == "details")
    })
    .await;
    assert_eq!(found["metric"]["destination_app"], "ratings", "{found}");
    assert!(found["metric"]["member"].is_string(), "members must not overwrite each other's series: {found}");
    eventually("istio_build in Prometheus", || async {
        get(address, "prometheus", "/api/v1/query?query=istio_build").await?.1.contains("pilot").then_some(())
    })
    .await;
    let quantile =
        "/api/v1/query?query=histogram_quantile(0.5,sum%20by%20(le)(istio_request_duration_milliseconds_bucket))";
    let response: Value = serde_json::from_str(&get(address, "prometheus", quantile).await.unwrap().1).unwrap();
    let median: f64 = response["data"]["result"][0]["value"][1].as_str().unwrap().parse().unwrap();
    assert!(median.is_finite() && median > 0.0, "{response}");
}

/// The server is on loopback, and the workload has another address.
const SCRAPE_BY_ADDRESS: &str = r#"
meshstore server 2> server.log &
meshstore run --service cron --address 127.0.0.9 -- sleep 100 2> cron.log &
get() { curl --silent --noproxy '*' "$@"; }
until get http://127.0.0.1:2379/v1/prometheus/targets > targets && grep -q '"workload":"cron"' targets; do sleep 0.2; done
for path in stats/prometheus metrics config_dump certs; do
    get --output /dev/null --write-out '%{http_code} ' "http://$(grep -o '127.0.0.9:[0-9]*' targets)/$path"
done
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_program_with_an_address_is_a_target_that_serves_only_metrics() {
    let Some(host) = Host::new(User::Nobody) else { return };
    host.write("scrape.sh", SCRAPE_BY_ADDRESS);
    // Background processes would keep a pipe open.
    let statuses = host.run("timeout 60 sh -e scrape.sh > output 2>&1; cat output").await.unwrap();
    assert_eq!(statuses.trim(), "200 200 404 404");
}
