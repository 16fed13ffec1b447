//! `mesh status`: the proxies of the whole cluster, the configuration that each one runs, and its problems.

use std::io::{self, Write};

use ca::Time;
use client::{
    ClientError,
    mesh::{AlertsResponse, ObservedMember, ObservedProxy, ProxiesResponse, ProxyState, TypeStatus},
};
use dashboard::Backend;
use observe::{ProxyNode, SyncStatus, proxy_problems as problems};
use serde::Serialize;

use super::{
    AdminFlags, alerts, failed,
    plaintext::{PlaintextCallee, PlaintextCalls},
};
use crate::{document::Output, failure::Failure, output::table};

/// Shows the proxies of all members: their configuration, certificates and problems
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh status
  meshstore mesh status -o wide

CONFIG is 'synced', how many revisions the proxy is behind, 'rejected' after a NACK, 'stopping' or 'disconnected'.
Below the proxies, it lists recent plaintext calls that STRICT mTLS would reject.")]
pub(crate) struct StatusArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl StatusArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.admin.observer().await?;
        let (response, alerts, traffic) =
            tokio::join!(client.mesh_proxies(), client.mesh_alerts(), client.mesh_traffic(PlaintextCalls::request()));
        let response = response.map_err(failed)?;
        if let Err(error) = &traffic {
            writeln!(io::stderr(), "warning: cannot list plaintext calls: {}", types::printable(&error.to_string()))?;
        }
        let plaintext = PlaintextCalls::of(traffic.unwrap_or_default().edges);
        print(&response, &alerts, &plaintext, self.output, Time::now(), &mut io::stdout().lock())
    }
}

/// `NAMESPACE/NAME` of a proxy's node ID.
pub(crate) fn proxy_name(id: &str) -> String {
    ProxyNode::parse(id).full_name()
}

fn print(
    status: &ProxiesResponse,
    alerts: &Result<AlertsResponse, ClientError>,
    plaintext: &PlaintextCalls,
    output: Output,
    now: Time,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let document = StatusDocument { plaintext_calls: Some(plaintext.document()), ..document(status) };
    output.print(&document, out, |out| {
        if status.proxies.is_empty() {
            writeln!(out, "No proxy is connected. 'meshstore proxy sidecar --help' shows how to start one.")?;
        } else {
            print_table(status, output == Output::Wide, now, out)?;
        }
        print_missing_members(&status.members, out)?;
        alerts::print_count(alerts, out)?;
        plaintext.print(out)
    })
}

/// Formats `Member mesh-2 does not respond within 1s`.
pub(super) fn member_problem(member: &ObservedMember) -> String {
    types::printable(&format!("Member {} {}", member.name, member.problem)).into_owned()
}

/// Names each member that has a problem, so that the output is not mistaken for the whole mesh.
pub(super) fn print_missing_members(members: &[ObservedMember], out: &mut dyn Write) -> io::Result<()> {
    for member in members.iter().filter(|member| !member.problem.is_empty()) {
        writeln!(out, "{}. This output may be incomplete.", member_problem(member))?;
    }
    Ok(())
}

fn print_table(status: &ProxiesResponse, wide: bool, now: Time, out: &mut dyn Write) -> io::Result<()> {
    let mut header = vec!["NAME", "SERVICE ACCOUNT", "TYPE", "MEMBER", "CONFIG", "CERTIFICATE"];
    if wide {
        header.extend(["REVISION", "HOST", "ADDRESS", "IDENTITY", "PROXY"]);
    }
    header.push("PROBLEM");
    let mut rows = Vec::new();
    for proxy in &status.proxies {
        let mut problems = problems(proxy).into_iter();
        let mut row = row(proxy, status, wide, now);
        row.push(problems.next().unwrap_or_else(|| "-".to_owned()));
        rows.push(row);
        // Each further problem has a row of its own.
        rows.extend(problems.map(|problem| {
            let mut row = vec![String::new(); header.len() - 1];
            row.push(problem);
            row
        }));
    }
    table::columns(&header, &rows, out)
}

fn row(proxy: &ObservedProxy, status: &ProxiesResponse, wide: bool, now: Time) -> Vec<String> {
    let empty = ProxyState::default();
    let state = proxy.state.as_ref().unwrap_or(&empty);
    let node = ProxyNode::of(state);
    let mut row = vec![
        node.full_name(),
        // A proxy chooses its name. Its service account is that of its certificate.
        state.spiffe_id.rsplit_once("/sa/").map_or("-", |(_, service_account)| service_account).to_owned(),
        node.kind.to_owned(),
        proxy.member.clone(),
        if proxy.stopping { "stopping".to_owned() } else { SyncStatus::of(proxy, &status.revisions).to_string() },
        certificate(proxy.certificate_not_after, now),
    ];
    if wide {
        let revision = state.types.iter().map(|one| one.acknowledged).min().unwrap_or_default();
        row.extend([
            revision.to_string(),
            if proxy.host.is_empty() { "-".to_owned() } else { proxy.host.clone() },
            node.address.to_owned(),
            state.spiffe_id.clone(),
            state.client_version.clone(),
        ]);
    }
    row
}

/// Formats `23 h left`.
fn certificate(not_after: i64, now: Time) -> String {
    match u64::try_from(not_after).ok().and_then(Time::new) {
        _ if not_after == 0 => "-".to_owned(),
        Some(expiry) if expiry > now => format!("{} left", types::rounded_duration(expiry.since(now))),
        _ => "EXPIRED".to_owned(),
    }
}

/// The status as `-o json` prints it.
#[derive(Serialize)]
pub(crate) struct StatusDocument {
    backends: Vec<Backend>,
    revision: i64,
    members: Vec<MemberDocument>,
    proxies: Vec<ProxyDocument>,
    #[serde(rename = "plaintextCalls", skip_serializing_if = "Option::is_none")]
    plaintext_calls: Option<Vec<PlaintextCallee>>,
}

pub(crate) fn document(status: &ProxiesResponse) -> StatusDocument {
    let proxies = status.proxies.iter().map(|proxy| proxy_document(proxy, &status.revisions));
    let backends = status.backends.iter().map(Backend::from);
    StatusDocument {
        backends: backends.collect(),
        revision: status.revisions.last().copied().unwrap_or_default(),
        members: member_documents(&status.members),
        proxies: proxies.collect(),
        plaintext_calls: None,
    }
}

/// A member that a query has gone to. `problem` says why its part of the response may be missing.
#[derive(Serialize)]
pub(super) struct MemberDocument {
    name: String,
    address: String,
    problem: String,
}

pub(super) fn member_documents(members: &[ObservedMember]) -> Vec<MemberDocument> {
    let document = |ObservedMember { name, address, problem, .. }| MemberDocument { name, address, problem };
    members.iter().cloned().map(document).collect()
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ProxyDocument {
    id: String,
    namespace: String,
    name: String,
    kind: &'static str,
    member: String,
    host: String,
    config: String,
    revisions_behind: usize,
    certificate_not_after: Option<String>,
    problems: Vec<String>,
    stopping: bool,
    disconnected_seconds: u64,
    spiffe_id: String,
    client_version: String,
    protocol: String,
    types: Vec<XdsTypeDocument>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct XdsTypeDocument {
    type_url: String,
    sent: i64,
    acknowledged: i64,
    rejected: i64,
    reject_reason: String,
}

fn proxy_document(proxy: &ObservedProxy, revisions: &[i64]) -> ProxyDocument {
    let state = proxy.state.clone().unwrap_or_default();
    let node = ProxyNode::of(&state);
    let sync = SyncStatus::of(proxy, revisions);
    let behind = if let SyncStatus::Behind(count) = sync { count } else { 0 };
    let expiry = u64::try_from(proxy.certificate_not_after).ok().filter(|expiry| *expiry > 0).and_then(Time::new);
    let one = |one: TypeStatus| XdsTypeDocument {
        type_url: one.type_url,
        sent: one.sent,
        acknowledged: one.acknowledged,
        rejected: one.rejected,
        reject_reason: one.reject_reason,
    };
    ProxyDocument {
        id: state.id.clone(),
        namespace: node.namespace.to_owned(),
        name: node.name.to_owned(),
        kind: node.kind,
        member: proxy.member.clone(),
        host: proxy.host.clone(),
        config: if behind > 0 { "behind".to_owned() } else { sync.to_string() },
        revisions_behind: behind,
        certificate_not_after: expiry.map(Time::rfc3339),
        problems: problems(proxy),
        stopping: proxy.stopping,
        disconnected_seconds: proxy.disconnected_seconds,
        spiffe_id: state.spiffe_id,
        client_version: state.client_version,
        protocol: state.protocol,
        types: state.types.into_iter().map(one).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn one(name: &str, acknowledged: i64, rejected: i64) -> TypeStatus {
        TypeStatus {
            type_url: format!("type.googleapis.com/envoy.config.v3.{name}"),
            sent: 42,
            acknowledged,
            rejected,
            reject_reason: if rejected > 0 { "VirtualService default/a: no".into() } else { String::new() },
        }
    }

    fn proxy(id: &str, types: Vec<TypeStatus>) -> ObservedProxy {
        let state = Some(ProxyState { id: id.into(), protocol: "delta".into(), types, ..ProxyState::default() });
        ObservedProxy { state, member: "a".into(), ..ObservedProxy::default() }
    }

    fn printed(status: &ProxiesResponse, output: Output) -> String {
        let mut out = Vec::new();
        print(
            status,
            &Ok(AlertsResponse::default()),
            &PlaintextCalls::default(),
            output,
            Time::new(1_000_000).unwrap(),
            &mut out,
        )
        .unwrap();
        String::from_utf8(out).unwrap()
    }

    fn status() -> ProxiesResponse {
        let gateway = ObservedProxy {
            certificate_not_after: 1_000_000 + 23 * 3600,
            problems: vec!["cannot listen on 0.0.0.0:80: in use by another process".into()],
            ..proxy("router~10.0.0.1~ingress.default~x", vec![one("Cluster", 42, 0), one("Listener", 42, 0)])
        };
        let behind = proxy("sidecar~10.0.0.1~v1.web.prod~x", vec![one("Cluster", 42, 0), one("Listener", 40, 0)]);
        let rejecting = proxy("sidecar~1~b.default~x", vec![one("Cluster", 42, 0), one("RouteConfiguration", 40, 42)]);
        let disconnected = ObservedProxy { disconnected_seconds: 12, ..proxy("sidecar~1~c.default~x", vec![]) };
        let proxies = vec![gateway, behind, rejecting, disconnected];
        ProxiesResponse { revisions: vec![39, 40, 41, 42], proxies, ..Default::default() }
    }

    #[test]
    fn text_from_proxies_cannot_forge_a_row() {
        let mut rejecting = one("Cluster", 1, 2);
        rejecting.reject_reason = "no\ndefault/b   sidecar   a   synced\u{1b}[2J".into();
        let proxy = ObservedProxy {
            problems: vec!["x\r\u{9b}2J".into()],
            ..proxy("sidecar~1~a\nb.default~x", vec![rejecting])
        };
        let printed = printed(&ProxiesResponse { proxies: vec![proxy], ..ProxiesResponse::default() }, Output::Wide);
        assert_eq!(printed.lines().count(), 3, "{printed}");
        assert!(!printed.contains(|one: char| one.is_control() && one != '\n'), "{printed:?}");
    }

    #[test]
    fn a_normal_stop_is_not_a_problem() {
        let proxy = ObservedProxy { stopping: true, ..proxy("sidecar~1~a.default~x", Vec::new()) };
        let printed = printed(&ProxiesResponse { proxies: vec![proxy], ..ProxiesResponse::default() }, Output::Wide);
        assert!(printed.contains(" stopping ") && printed.trim_end().ends_with(" -"), "{printed}");
    }

    #[test]
    fn proxies_are_printed_with_their_problems() {
        let expected = "\
NAME              SERVICE ACCOUNT   TYPE      MEMBER   CONFIG         CERTIFICATE   PROBLEM
default/ingress   -                 gateway   a        synced         23 h left     cannot listen on 0.0.0.0:80: in use by another process
prod/v1.web       -                 sidecar   a        2 behind       -             -
default/b         -                 sidecar   a        rejected       -             rejected routes of revision 42: VirtualService default/a: no
default/c         -                 sidecar   a        disconnected   -             disconnected for 12 s
";
        assert_eq!(printed(&status(), Output::Table), expected);
    }

    #[test]
    fn scripts_get_names_and_types() {
        let value: Value = serde_json::from_str(&printed(&status(), Output::Json)).unwrap();
        let first = &value["proxies"][0];
        let second = &value["proxies"][1];
        assert_eq!(
            (&value["revision"], &first["name"], &first["config"]),
            (&json!(42), &json!("ingress"), &json!("synced"))
        );
        assert_eq!((&second["config"], &second["revisionsBehind"]), (&json!("behind"), &json!(2)));
        assert_eq!(second["types"][1]["acknowledged"], 40);
    }

    #[test]
    fn without_proxies_the_next_step_is_printed() {
        assert!(printed(&ProxiesResponse::default(), Output::Table).contains("meshstore proxy sidecar --help"));
    }
}
