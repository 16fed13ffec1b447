//! `mesh top`: the services of the mesh, busiest first.

use std::{
    io::{self, Write},
    time::Duration,
};

use client::mesh::{Incident, MemberStatus, ServiceState, ServicesResponse, Traffic};
use observe::{
    counts,
    monitoring::{Selection, member_status},
};
use serde::Serialize;

use super::{AdminFlags, alerts, failed, selection::SelectionFlags, status::print_missing_members, watch::WatchFlags};
use crate::{
    document::{Output, Timestamp},
    failure::Failure,
    output::table,
};

/// Shows the services of the mesh, busiest first: health, rate, success and latency
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh top
  meshstore mesh top -n shop --watch
  meshstore mesh top reviews
  meshstore mesh top --since 1h -o json")]
pub(crate) struct TopArgs {
    #[command(flatten)]
    selection: SelectionFlags,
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
        let selection = self.selection.parse()?;
        let admin = self.watch.with_timeout(self.admin);
        let client = admin.observer().await?;
        let show = async |request, out: &mut Vec<u8>| {
            let (response, alerts) = tokio::join!(client.mesh_services(request), client.mesh_alerts());
            let mut response = response.map_err(failed)?;
            select(&mut response, &selection)?;
            response.services.sort_by_key(|service| std::cmp::Reverse(counts::requests(&counts(service))));
            let document = document(&response);
            self.output.print(&document, out, |out| {
                print_table(&response, out)?;
                print_missing_members(&document.members, out)?;
                alerts::print_count(&alerts, out)
            })
        };
        self.watch.show(show).await
    }
}

/// Keeps the selected services. A name also selects a gateway, which replaces the Service in front of its proxies.
fn select(
    ServicesResponse { services, gateways, .. }: &mut ServicesResponse,
    selection: &Selection,
) -> Result<(), Failure> {
    if !selection.name.is_empty() {
        services.retain(|one| {
            !gateways.iter().any(|gateway| (&gateway.namespace, &gateway.name) == (&one.namespace, &one.name))
        });
        services.append(gateways);
    }
    services.retain(|service| selection.contains(&service.namespace, &service.name));
    if services.is_empty() && !selection.is_all() {
        let what = if selection.name.is_empty() { "service" } else { "service or gateway" };
        return Err(Failure::error(selection.not_found(what)).hint("'meshstore mesh top' lists the services"));
    }
    Ok(())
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
    /// The success rate in percent; `None` without requests.
    success: Option<f64>,
    p50: Option<Duration>,
    p99: Option<Duration>,
}

impl ServiceMetrics {
    fn of(service: &ServiceState, seconds: f64) -> Self {
        let traffic = counts(service);
        Self {
            rate: counts::rate(counts::requests(&traffic), seconds),
            success: counts::error_percent(&traffic).map(|errors| 100.0 - errors),
            p50: counts::quantile(&traffic, 0.5),
            p99: counts::quantile(&traffic, 0.99),
        }
    }
}

#[derive(Serialize)]
struct TopDocument {
    seconds: f64,
    incidents: Vec<IncidentDocument>,
    services: Vec<ServiceDocument>,
    members: Vec<MemberStatus>,
}

#[derive(Serialize)]
struct IncidentDocument {
    summary: String,
    cause: String,
    affected: Vec<String>,
    since: Timestamp,
    revision: Option<i64>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceDocument {
    namespace: String,
    name: String,
    health: String,
    reason: String,
    requests_per_second: f64,
    success_percent: Option<f64>,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    active_requests: u64,
    open_connections: u64,
    endpoints: u32,
}

fn document(response: &ServicesResponse) -> TopDocument {
    let service = |service: &ServiceState| {
        let metrics = ServiceMetrics::of(service, response.seconds);
        let milliseconds = |duration: Option<Duration>| duration.map(|duration| duration.as_secs_f64() * 1000.0);
        ServiceDocument {
            namespace: service.namespace.clone(),
            name: service.name.clone(),
            health: service.health.clone(),
            reason: service.reason.clone(),
            requests_per_second: metrics.rate,
            success_percent: metrics.success,
            p50_ms: milliseconds(metrics.p50),
            p99_ms: milliseconds(metrics.p99),
            active_requests: counts(service).active_requests,
            open_connections: counts(service).open_connections,
            endpoints: service.endpoints,
        }
    };
    let incident = |Incident { summary, cause, affected, since, revision }| IncidentDocument {
        summary,
        cause,
        affected,
        since: Timestamp::from_seconds(since),
        revision: (revision > 0).then_some(revision),
    };
    TopDocument {
        seconds: response.seconds,
        incidents: response.incidents.iter().cloned().map(incident).collect(),
        services: response.services.iter().map(service).collect(),
        members: response.members.iter().cloned().map(member_status).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_selects_a_service_or_a_gateway() {
        let state = |(namespace, name, endpoints): (&str, &str, u32)| ServiceState {
            namespace: namespace.into(),
            name: name.into(),
            endpoints,
            ..ServiceState::default()
        };
        for (namespace, name, expected) in [
            ("", "", Some(vec![1, 2, 3])),
            ("shop", "", Some(vec![1, 2])),
            ("", "web", Some(vec![1, 3])),
            ("shop", "edge", Some(vec![4])),
            ("bank", "edge", None),
        ] {
            let services = [("shop", "web", 1), ("shop", "edge", 2), ("bank", "web", 3)].map(state).into();
            let gateways = vec![state(("shop", "edge", 4))];
            let mut response = ServicesResponse { services, gateways, ..ServicesResponse::default() };
            let selected = select(&mut response, &Selection { namespace: namespace.into(), name: name.into() }).ok();
            let endpoints = selected.map(|()| response.services.iter().map(|one| one.endpoints).collect::<Vec<_>>());
            assert_eq!(endpoints, expected, "{namespace}/{name}");
        }
    }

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
