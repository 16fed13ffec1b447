//! `mesh top`: the services of the mesh, busiest first.

use std::{
    io::{self, Write},
    time::Duration,
};

use client::mesh::{Incident, ServiceState, ServicesResponse, Traffic};
use serde_json::{Value, json};

use super::{AdminFlags, alerts, failed, watch::WatchFlags};
use crate::{document::Output, failure::Failure, output::table};

/// Shows the services of the mesh, busiest first: health, rate, success and latency
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh top
  meshstore mesh top --watch
  meshstore mesh top --since 1h -o json")]
pub(crate) struct TopArgs {
    #[command(flatten)]
    watch: WatchFlags,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl TopArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let admin = self.watch.with_timeout(self.admin);
        let client = admin.observer().await?;
        let show = async |request, out: &mut Vec<u8>| {
            let (response, alerts) = tokio::join!(client.mesh_services(request), client.mesh_alerts());
            let mut response = response.map_err(failed)?;
            response.services.sort_by_key(|service| std::cmp::Reverse(observe::requests(&counts(service))));
            self.output.print(&document(&response), out, |out| {
                print_table(&response, out)?;
                alerts::print_count(&alerts, out)
            })
        };
        self.watch.show(show).await
    }
}

fn counts(service: &ServiceState) -> Traffic {
    service.traffic.clone().unwrap_or_default()
}

fn print_table(response: &ServicesResponse, out: &mut dyn Write) -> io::Result<()> {
    if response.services.is_empty() {
        writeln!(out, "There is no service. 'meshstore mesh apply' creates some.")?;
    } else {
        let header = ["SERVICE", "HEALTH", "REQ/S", "SUCCESS", "P50", "P99", "ENDPOINTS", "REASON"];
        let rows: Vec<_> = response.services.iter().map(|service| row(service, response.seconds)).collect();
        table::columns(&header, &rows, out)?;
    }
    Ok(())
}

fn row(service: &ServiceState, seconds: f64) -> Vec<String> {
    let metrics = ServiceMetrics::of(service, seconds);
    let or_none = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    vec![
        format!("{}/{}", service.namespace, service.name),
        service.health.clone(),
        format!("{:.1}", metrics.rate),
        or_none(metrics.success.map(|percent| format!("{percent:.1} %"))),
        or_none(metrics.p50.map(types::rounded_duration)),
        or_none(metrics.p99.map(types::rounded_duration)),
        service.endpoints.to_string(),
        if service.reason.is_empty() { "-".to_owned() } else { types::printable(&service.reason).into_owned() },
    ]
}

struct ServiceMetrics {
    rate: f64,
    /// In percent; `None` without requests.
    success: Option<f64>,
    p50: Option<Duration>,
    p99: Option<Duration>,
}

impl ServiceMetrics {
    #[expect(clippy::cast_precision_loss, reason = "rates and percentages to print")]
    fn of(service: &ServiceState, seconds: f64) -> Self {
        let traffic = counts(service);
        let all = observe::requests(&traffic) as f64;
        Self {
            rate: if seconds > 0.0 { all / seconds } else { 0.0 },
            success: observe::error_percent(&traffic).map(|errors| 100.0 - errors),
            p50: observe::quantile(&traffic, 0.5),
            p99: observe::quantile(&traffic, 0.99),
        }
    }
}

fn document(response: &ServicesResponse) -> Value {
    let service = |service: &ServiceState| {
        let metrics = ServiceMetrics::of(service, response.seconds);
        let milliseconds = |duration: Option<Duration>| duration.map(|duration| duration.as_secs_f64() * 1000.0);
        json!({
            "namespace": service.namespace,
            "name": service.name,
            "health": service.health,
            "reason": service.reason,
            "requestsPerSecond": metrics.rate,
            "successPercent": metrics.success,
            "p50Ms": milliseconds(metrics.p50),
            "p99Ms": milliseconds(metrics.p99),
            "activeRequests": counts(service).active_requests,
            "openConnections": counts(service).open_connections,
            "endpoints": service.endpoints,
        })
    };
    let incident = |incident: &Incident| {
        let Incident { summary, cause, affected, since, revision } = incident;
        let (since, revision) =
            (Some(since).filter(|since| **since > 0), Some(revision).filter(|revision| **revision > 0));
        json!({"summary": summary, "cause": cause, "affected": affected, "since": since, "revision": revision})
    };
    let members = response.members.iter().map(|member| json!({"name": member.name, "problem": member.problem}));
    json!({
        "seconds": response.seconds,
        "incidents": response.incidents.iter().map(incident).collect::<Vec<_>>(),
        "services": response.services.iter().map(service).collect::<Vec<_>>(),
        "members": members.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_printed_with_rate_and_success() {
        let bucket = proto::latency_bucket;
        let latencies = [(bucket(800), 90), (bucket(1000), 10)].into();
        let traffic = Traffic { succeeded: 98, server_errors: 2, latencies, ..Traffic::default() };
        let busy = ServiceState {
            namespace: "default".into(),
            name: "orders".into(),
            health: "degraded".into(),
            reason: "2.0 % of the requests fail".into(),
            endpoints: 3,
            traffic: Some(traffic),
        };
        let idle = ServiceState { name: "idle".into(), health: "idle".into(), ..ServiceState::default() };
        let response = ServicesResponse { services: vec![busy, idle], seconds: 10.0, ..ServicesResponse::default() };
        let mut out = Vec::new();
        print_table(&response, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        let lines: Vec<Vec<_>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1][..10], ["default/orders", "degraded", "10.0", "98.0", "%", "0.8", "ms", "1.0", "ms", "3"]);
        assert_eq!(lines[2], ["/idle", "idle", "0.0", "-", "-", "-", "0", "-"]);
    }
}
