//! `mesh tap`: requests as they complete.

use std::io::{self, Write};

use chrono::DateTime;
use client::mesh::{AccessLogEntry, Outcome, TapFilter, TapRequest, TrafficPeer};
use observe::peer_names::{NO_PROXY, NO_SERVICE};
use serde::Serialize;

use super::{AdminFlags, failed};
use crate::{
    document::{Output, Timestamp, json_line, yaml},
    failure::Failure,
};

/// Shows requests of the whole mesh as they complete, with the reason of each denial, until Ctrl-C
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh tap
  meshstore mesh tap reviews --failed
  meshstore mesh tap --method POST --path-prefix /orders/
  meshstore mesh tap -o json | jq -r .path")]
pub(crate) struct TapArgs {
    #[command(flatten)]
    filter: FilterFlags,
    /// Maximum number of requests per second; more are dropped
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    rate: u32,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// Selects requests.
#[derive(Debug, clap::Args)]
pub(super) struct FilterFlags {
    /// Only requests to this service, as NAMESPACE/NAME, NAME or host name
    service: Option<String>,
    /// Only requests from or to this workload, or app
    #[arg(long, value_name = "NAME")]
    workload: Option<String>,
    /// Only requests without a response, with a status from 400, or with a gRPC status other than OK
    #[arg(long)]
    failed: bool,
    /// Only requests with this method
    #[arg(long)]
    method: Option<String>,
    /// Only requests whose path has this prefix
    #[arg(long, value_name = "PATH")]
    path_prefix: Option<String>,
}

impl FilterFlags {
    pub(super) async fn resolve(self, client: &client::Client) -> Result<TapFilter, Failure> {
        let service = match &self.service {
            Some(service) => host(service, &super::overview(client).await?.cluster_domain),
            None => String::new(),
        };
        Ok(TapFilter {
            service,
            workload: self.workload.unwrap_or_default(),
            method: self.method.unwrap_or_default(),
            path_prefix: self.path_prefix.unwrap_or_default(),
            failed: self.failed,
        })
    }
}

impl TapArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.admin.reader().await?;
        let filter = self.filter.resolve(&client).await?;
        let request = TapRequest { filter: Some(filter), rate_max: self.rate, local_only: false };
        let mut requests = client.mesh_tap(request).await.map_err(failed)?;
        loop {
            let message = requests
                .message()
                .await
                .map_err(|status| Failure::error(format!("the tap failed: {}", net::call_error(&status))))?;
            let Some(message) = message else { return Ok(()) };
            let mut out = io::stdout().lock();
            for request in &message.requests {
                match self.output {
                    Output::Json => json_line(&document(request), &mut out)?,
                    Output::Yaml => {
                        writeln!(out, "---")?;
                        yaml(&[document(request)], &mut out)?;
                    }
                    _ => writeln!(out, "{}", line(request))?,
                }
            }
            out.flush()?;
            if message.dropped > 0 {
                writeln!(io::stderr(), "{} more requests were dropped: --rate allows more", message.dropped)?;
            }
        }
    }
}

/// The host name of a service. A name with a dot is one already.
fn host(service: &str, cluster_domain: &str) -> String {
    let (namespace, name) = service.split_once('/').unwrap_or(("default", service));
    if name.contains('.') { name.to_owned() } else { format!("{name}.{namespace}.svc.{cluster_domain}") }
}

/// For example `06:31:02.120 productpage → reviews v3 GET /reviews/1 200 3.2 ms`.
pub(super) fn line(request: &AccessLogEntry) -> String {
    let AccessLogEntry { method, path, protocol, response_flags, details, .. } = request;
    let what = if method.is_empty() { protocol.clone() } else { format!("{method} {path}") };
    let milliseconds = millis(request.duration_micros);
    let outcome = match (request.response_code, request.grpc_status) {
        (_, Some(status)) if status > 0 => format!("gRPC status {status}"),
        (0, _) if protocol == "TCP" && request.outcome() == Outcome::Reset => "reset".to_owned(),
        (0, _) if protocol == "TCP" && request.has_failed() => "refused".to_owned(),
        (0, _) if protocol == "TCP" => "closed".to_owned(),
        (0, _) => "no response".to_owned(),
        (code, _) => code.to_string(),
    };
    let has_flags = !matches!(response_flags.as_str(), "" | "-");
    let reasons = [details.as_str(), request.denial_source.as_str(), if has_flags { response_flags } else { "" }];
    let reasons: Vec<_> = reasons.into_iter().filter(|reason| !reason.is_empty()).collect();
    let reason = if reasons.is_empty() { String::new() } else { format!(" ({})", reasons.join(", ")) };
    let text = format!(
        "{} {} → {} {what} {outcome} {milliseconds:.1} ms{reason}",
        clock(request.time),
        peer(request.source.as_ref(), NO_PROXY),
        peer(request.destination.as_ref(), NO_SERVICE),
    );
    types::printable(&text).into_owned()
}

/// The time of day in UTC, with milliseconds.
fn clock(micros: i64) -> String {
    DateTime::from_timestamp_micros(micros).unwrap_or_default().format("%H:%M:%S%.3f").to_string()
}

#[expect(clippy::cast_precision_loss, reason = "a time to print")]
pub(super) fn millis(micros: u64) -> f64 {
    micros as f64 / 1000.0
}

/// Names the caller or callee of a request. `unknown` is the text for a peer without any name.
fn peer(peer: Option<&TrafficPeer>, unknown: &str) -> String {
    let TrafficPeer { app, version, service, workload, service_account, .. } = peer.cloned().unwrap_or_default();
    let service = service.split('.').next().unwrap_or_default().to_owned();
    let name = [app, service, workload, service_account].into_iter().find(|name| !name.is_empty());
    let name = name.unwrap_or_else(|| unknown.to_owned());
    if version.is_empty() { name } else { format!("{name} {version}") }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RequestDocument<'a> {
    time: Timestamp,
    source: PeerDocument,
    destination: PeerDocument,
    mutual_tls: bool,
    method: &'a str,
    authority: &'a str,
    path: &'a str,
    protocol: &'a str,
    response_code: u32,
    grpc_status: Option<u32>,
    response_flags: &'a str,
    outcome: String,
    details: &'a str,
    denial_reason: &'a str,
    denial_source: &'a str,
    duration_ms: f64,
    request_bytes: u64,
    response_bytes: u64,
    route: &'a str,
    upstream: &'a str,
    attempts: u32,
    request_id: &'a str,
    trace_id: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PeerDocument {
    namespace: String,
    service_account: String,
    app: String,
    version: String,
    service: String,
    workload: String,
    cluster: String,
}

pub(super) fn document(request: &AccessLogEntry) -> RequestDocument<'_> {
    let side = |peer: Option<&TrafficPeer>| {
        let TrafficPeer { namespace, service_account, app, version, service, workload, cluster, .. } =
            peer.cloned().unwrap_or_default();
        PeerDocument { namespace, service_account, app, version, service, workload, cluster }
    };
    RequestDocument {
        time: Timestamp::from_micros(request.time),
        source: side(request.source.as_ref()),
        destination: side(request.destination.as_ref()),
        mutual_tls: request.mutual_tls,
        method: &request.method,
        authority: &request.authority,
        path: &request.path,
        protocol: &request.protocol,
        response_code: request.response_code,
        grpc_status: request.grpc_status,
        response_flags: &request.response_flags,
        outcome: request.outcome().name(),
        details: &request.details,
        denial_reason: &request.denial_reason,
        denial_source: &request.denial_source,
        duration_ms: millis(request.duration_micros),
        request_bytes: request.request_bytes,
        response_bytes: request.response_bytes,
        route: &request.route,
        upstream: &request.upstream,
        attempts: request.attempts,
        request_id: &request.request_id,
        trace_id: &request.trace_id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_request_is_a_line_with_its_reason() {
        let peer = |app: &str, version: &str| {
            Some(TrafficPeer { app: app.into(), version: version.into(), ..TrafficPeer::default() })
        };
        let request = AccessLogEntry {
            time: 1_800_000_062_120_000,
            source: peer("reviews", "v3"),
            destination: peer("ratings", ""),
            method: "GET".into(),
            path: "/ratings/1\n".into(),
            response_code: 403,
            response_flags: "-".into(),
            details: "rbac_access_denied".into(),
            denial_source: "AuthorizationPolicy a/b".into(),
            duration_micros: 1250,
            ..AccessLogEntry::default()
        };
        let expected = r"08:01:02.120 reviews v3 → ratings GET /ratings/1\n 403 1.2 ms (rbac_access_denied, AuthorizationPolicy a/b)";
        assert_eq!(line(&request), expected);
    }

    #[test]
    fn services_are_named_as_elsewhere() {
        let cases = [
            ("reviews", "reviews.default.svc.cluster.local"),
            ("prod/orders", "orders.prod.svc.cluster.local"),
            ("api.example.com", "api.example.com"),
        ];
        for (service, expected) in cases {
            assert_eq!(host(service, "cluster.local"), expected);
        }
    }
}
