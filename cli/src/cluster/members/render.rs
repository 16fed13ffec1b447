//! Prints the members as a table, JSON or YAML.

use std::io::Write;

use client::StatusResponse;
use observe::MemberRole;
use serde::Serialize;

use super::{ClusterStatus, MemberReport, MemberStatus, Unreachable};
use crate::{
    addresses::is_loopback,
    cluster::display_name,
    document::Output,
    failure::Failure,
    output::{size, table},
};

/// A member with a larger lag is reported as lagging.
const LAG_MAX: u64 = 10_000;

pub(super) fn print(cluster: &ClusterStatus, output: Output, out: &mut dyn Write) -> Result<(), Failure> {
    output.print(&document(cluster), out, |out| {
        writeln!(out, "{}", summary(cluster))?;
        let mut header = vec!["NAME", "ROLE", "HEALTH", "LAG", "VERSION", "DB SIZE", "ROUND TRIP"];
        if output == Output::Wide {
            header.extend(["ID", "TERM", "INDEX", "PEER URLS", "CLIENT URLS"]);
        }
        let rows: Vec<_> = cluster.members.iter().map(|report| row(cluster, report, header.len())).collect();
        table::columns(&header, &rows, out)?;
        cluster.members.iter().filter_map(advice).try_for_each(|line| writeln!(out, "{}", types::printable(&line)))
    })
}

/// What to do about a member that proxies or this command cannot reach.
fn advice(report: &MemberReport) -> Option<String> {
    let member = &report.member;
    let name = display_name(member);
    if let Some(error) = report.control_plane_port_error() {
        return Some(format!("Proxies cannot use {name}: {error}"));
    }
    let on_loopback = |urls: &[String]| !urls.is_empty() && urls.iter().all(|url| is_loopback(url));
    (report.response.is_err() && on_loopback(&member.client_urls) && !on_loopback(&member.peer_urls)).then(|| {
        format!("Cannot check {name} from here: its client URL is on loopback. Run this command on its host, or see docs/operations/cluster.md")
    })
}

/// One line: the healthy voters, and how many failures the cluster can still tolerate.
fn summary(cluster: &ClusterStatus) -> String {
    let (voters, healthy) = cluster.voters();
    let quorum = voters / 2 + 1;
    let unusable = cluster
        .members
        .iter()
        .filter(|report| !report.member.is_learner && report.control_plane_port_error().is_some());
    let unusable: Vec<_> = unusable.map(|report| display_name(&report.member)).collect();
    let has_errors = cluster.members.iter().filter_map(MemberReport::status).any(|status| !status.errors.is_empty());
    let tolerance = match healthy.checked_sub(quorum) {
        None if cluster.has_quorum() => "the cluster has a quorum, but this host cannot check the others".to_owned(),
        None => format!("NO QUORUM: {quorum} must be healthy"),
        Some(_) if !unusable.is_empty() => format!("but proxies cannot fail over to {}", unusable.join(", ")),
        Some(_) if has_errors => "but the store reports errors".to_owned(),
        Some(0) if voters == 1 => "no fault tolerance with a single member".to_owned(),
        Some(0) => "no more may fail".to_owned(),
        Some(tolerance) => format!("{tolerance} more may fail"),
    };
    let caveat = if cluster.unconfirmed { " (member list not confirmed by a quorum)" } else { "" };
    let of = if voters == 1 { "voter is healthy" } else { "voters are healthy" };
    let version = cluster.version().map_or_else(String::new, |version| format!(" (version {version})"));
    format!("cluster {:x}{version}{caveat}: {healthy} of {voters} {of}, {tolerance}", cluster.id)
}

fn row(cluster: &ClusterStatus, report: &MemberReport, columns: usize) -> Vec<String> {
    let status = report.status();
    let known = |value: fn(&StatusResponse) -> String| status.map_or_else(dash, value);
    let latency = report.response.as_ref().ok().map(|response| response.latency);
    let cells = [
        display_name(&report.member),
        role(cluster, report).to_string(),
        health(cluster, report),
        lag(cluster, report).map_or_else(dash, |lag| lag.to_string()),
        version(cluster, report).unwrap_or_else(dash),
        known(|status| size(status.db_size_bytes)),
        latency.map_or_else(dash, types::rounded_duration),
        format!("{:x}", report.member.id),
        known(|status| status.raft_term.to_string()),
        known(|status| status.raft_index.to_string()),
        report.member.peer_urls.join(","),
        report.member.client_urls.join(","),
    ];
    cells.into_iter().take(columns).collect()
}

/// The member's version: its own report, else what other members know, else etcd's.
fn version(cluster: &ClusterStatus, report: &MemberReport) -> Option<String> {
    let own = report.versions().map(|versions| versions.version.clone());
    let known_to_others =
        || cluster.release_of(report.member.id).filter(|_| report.response.is_ok()).map(str::to_owned);
    own.or_else(known_to_others).or_else(|| report.status().map(|status| format!("etcd {}", status.version)))
}

fn dash() -> String {
    "-".to_owned()
}

fn role(cluster: &ClusterStatus, report: &MemberReport) -> MemberRole {
    match () {
        () if report.member.is_learner => MemberRole::Learner,
        () if cluster.leader() == Some(report.member.id) => MemberRole::Leader,
        () => MemberRole::Follower,
    }
}

/// Log entries that the member has not applied yet.
fn lag(cluster: &ClusterStatus, report: &MemberReport) -> Option<u64> {
    report.status().map(|status| cluster.last_index().saturating_sub(status.raft_applied_index))
}

fn health(cluster: &ClusterStatus, report: &MemberReport) -> String {
    match &report.response {
        Err(Unreachable::Failed(_)) => "unreachable".to_owned(),
        Err(reason) => reason.to_string(),
        Ok(MemberStatus { status, .. }) if !status.errors.is_empty() => {
            status.errors.iter().map(|error| member_error(cluster, error)).collect::<Vec<_>>().join(", ")
        }
        Ok(_) if cluster.disagrees_on_leader(report) => "does not follow the leader".to_owned(),
        Ok(_) if lag(cluster, report).is_some_and(|lag| lag > LAG_MAX) => "lagging".to_owned(),
        Ok(MemberStatus { control_plane_port: Err(_), .. }) => "control plane port unreachable".to_owned(),
        Ok(_) => "healthy".to_owned(),
    }
}

/// An error that a member reports. An alarm gets the name of its member.
fn member_error(cluster: &ClusterStatus, error: &str) -> String {
    let error = error.trim().trim_start_matches("etcdserver: ");
    let named = || {
        let (id, kind) = error.strip_prefix("memberID:")?.split_once(" alarm:")?;
        let id = id.parse::<u64>().ok()?;
        let report = cluster.members.iter().find(|report| report.member.id == id)?;
        Some(format!("alarm {kind} at {}", display_name(&report.member)))
    };
    named().unwrap_or_else(|| error.to_owned())
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ClusterDocument<'a> {
    cluster: String,
    version: Option<&'a str>,
    leader: Option<String>,
    voters: usize,
    voters_healthy: usize,
    quorum: bool,
    confirmed: bool,
    members: Vec<MemberDocument<'a>>,
}

fn document(cluster: &ClusterStatus) -> ClusterDocument<'_> {
    let members: Vec<_> = cluster.members.iter().map(|report| member(cluster, report)).collect();
    let (voters, healthy) = cluster.voters();
    ClusterDocument {
        cluster: format!("{:x}", cluster.id),
        version: cluster.version(),
        leader: cluster.leader().map(|leader| format!("{leader:x}")),
        voters,
        voters_healthy: healthy,
        quorum: cluster.has_quorum(),
        confirmed: !cluster.unconfirmed,
        members,
    }
}

#[derive(Serialize)]
struct MemberDocument<'a> {
    id: String,
    name: &'a str,
    role: MemberRole,
    health: String,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "clientURLs")]
    client_urls: &'a [String],
    #[serde(flatten)]
    status: Option<StatusDocument<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The fields of a member that responds.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusDocument<'a> {
    mesh_address: Option<&'a String>,
    lag: Option<u64>,
    version: Option<String>,
    etcd_version: &'a str,
    db_size: i64,
    db_size_in_use: i64,
    round_trip_ms: f64,
    term: u64,
    index: u64,
    applied: u64,
}

fn member<'a>(cluster: &ClusterStatus, report: &'a MemberReport) -> MemberDocument<'a> {
    let status = report.response.as_ref().ok().map(|MemberStatus { status, latency, .. }| StatusDocument {
        mesh_address: report.versions().and_then(|versions| versions.mesh_address.as_ref()),
        lag: lag(cluster, report),
        version: version(cluster, report),
        etcd_version: &status.version,
        db_size: status.db_size_bytes,
        db_size_in_use: status.db_size_in_use_bytes,
        round_trip_ms: latency.as_secs_f64() * 1000.0,
        term: status.raft_term,
        index: status.raft_index,
        applied: status.raft_applied_index,
    });
    MemberDocument {
        id: format!("{:x}", report.member.id),
        name: &report.member.name,
        role: role(cluster, report),
        health: health(cluster, report),
        peer_urls: &report.member.peer_urls,
        client_urls: &report.member.client_urls,
        status,
        error: report.response.as_ref().err().map(ToString::to_string),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use std::collections::BTreeMap;

    use client::{Header, MemberInfo, Versions};
    use serde_json::{Value, json};
    use types::Revision;

    use super::{summary as summary_of, *};

    fn versions(version: &str, cluster_version: &str) -> Versions {
        let members = BTreeMap::from([(4, "0.3".to_owned())]);
        Versions {
            version: version.to_owned(),
            cluster_version: cluster_version.to_owned(),
            members,
            mesh_address: None,
        }
    }

    fn report(id: u64, name: &str, applied: Option<u64>) -> MemberReport {
        let status = |raft_applied_index| StatusResponse {
            header: Header { cluster_id: 0xc, member_id: id, raft_term: 3 },
            revision: Revision::new(5).unwrap(),
            version: "3.6.0".to_owned(),
            db_size_bytes: 20_480,
            db_size_in_use_bytes: 10_000,
            db_size_quota_bytes: 0,
            leader: 1,
            raft_index: 50,
            raft_term: 3,
            raft_applied_index,
            errors: vec![],
            is_learner: false,
        };
        let versions = versions("0.4.0", "0.3");
        let response = applied.map(|applied| MemberStatus {
            status: status(applied),
            latency: Duration::from_micros(1_250),
            versions: Some(versions),
            control_plane_port: Ok(()),
        });
        MemberReport {
            member: MemberInfo {
                id,
                name: name.to_owned(),
                peer_urls: vec![format!("https://{name}:2380")],
                client_urls: vec![format!("http://{name}:2379")],
                is_learner: false,
            },
            response: response.ok_or_else(|| Unreachable::Failed("connection refused".to_owned())),
        }
    }

    fn printed(cluster: &ClusterStatus, output: Output) -> String {
        let mut out = Vec::new();
        print(cluster, output, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn members_are_printed_with_a_summary() {
        let members = vec![report(1, "a", Some(50)), report(2, "b", Some(47)), report(3, "c", None)];
        let cluster = ClusterStatus { id: 0xc, unconfirmed: false, members };
        assert_eq!(
            printed(&cluster, Output::Table),
            "cluster c (version 0.3): 2 of 3 voters are healthy, no more may fail\n\
             NAME   ROLE       HEALTH        LAG   VERSION   DB SIZE   ROUND TRIP\n\
             a      leader     healthy       0     0.4.0     20 kB     1.2 ms\n\
             b      follower   healthy       3     0.4.0     20 kB     1.2 ms\n\
             c      follower   unreachable   -     -         -         -\n"
        );
        assert!(printed(&cluster, Output::Wide).contains("https://b:2380"));
        let value: Value = serde_json::from_str(&printed(&cluster, Output::Json)).unwrap();
        assert_eq!((&value["leader"], &value["members"][1]["lag"]), (&json!("1"), &json!(3)));
        assert!(printed(&cluster, Output::Yaml).contains("votersHealthy: 2"));
    }

    #[test]
    fn a_member_that_does_not_follow_the_leader_is_not_healthy() {
        for leader_and_term in [(3, 2), (0, 3)] {
            let mut members: Vec<_> =
                [(1, "a"), (2, "b"), (3, "c")].map(|(id, name)| report(id, name, Some(50))).into();
            let stale_status = &mut members[2].response.as_mut().unwrap().status;
            (stale_status.leader, stale_status.raft_term) = leader_and_term;
            let text = printed(&ClusterStatus { id: 0xc, unconfirmed: false, members }, Output::Table);
            assert!(text.contains("2 of 3 voters are healthy, no more may fail"), "{text}");
            assert!(text.contains("c      follower   does not follow the leader"), "{text}");
        }
    }

    #[test]
    fn an_alarm_is_printed_with_the_name_of_its_member() {
        let mut members = vec![report(1, "a", Some(50)), report(77, "b", Some(50)), report(3, "c", None)];
        let errors = ["memberID:77 alarm:CORRUPT ", "memberID:8 alarm:NOSPACE ", "etcdserver: no leader"];
        members[0].response.as_mut().unwrap().status.errors = errors.map(str::to_owned).into();
        members[2].response = Err(Unreachable::WrongMember);
        let cluster = ClusterStatus { id: 0xc, unconfirmed: false, members };
        let expected = "alarm CORRUPT at b, memberID:8 alarm:NOSPACE, no leader";
        assert_eq!(health(&cluster, &cluster.members[0]), expected);
        assert_eq!(health(&cluster, &cluster.members[2]), "another member responds at its client URLs");
    }

    #[test]
    fn each_member_shows_its_own_version() {
        let mut members = vec![report(1, "a", Some(50)), report(2, "b", Some(50))];
        let response = members[0].response.as_mut().unwrap();
        response.versions = Some(versions("0.10.1", "0.9"));
        members[1].response.as_mut().unwrap().versions = None;
        let mut cluster = ClusterStatus { id: 0xc, unconfirmed: false, members };
        let text = printed(&cluster, Output::Table);
        assert!(
            text.contains("cluster c (version 0.9): ") && text.contains(" 0.10.1 ") && text.contains(" etcd 3.6.0 "),
            "{text}"
        );
        cluster.members.push(report(3, "c", Some(50)));
        cluster.members.push(report(4, "d", Some(50)));
        cluster.members[3].response.as_mut().unwrap().versions = None;
        assert_eq!(version(&cluster, &cluster.members[3]).as_deref(), Some("0.3"), "other members know it");
        cluster.members[2].response.as_mut().unwrap().versions.as_mut().unwrap().cluster_version = "0.10".to_owned();
        assert_eq!(cluster.version(), Some("0.10"), "a member may report an older one");
    }

    #[test]
    fn a_confirmed_member_list_proves_a_quorum() {
        let mut members = vec![report(1, "a", Some(50)), report(2, "b", None), report(3, "c", None)];
        members[1].member.client_urls = vec!["http://localhost:2379".to_owned()];
        let text = printed(&ClusterStatus { id: 0xc, unconfirmed: false, members }, Output::Table);
        assert!(text.contains("the cluster has a quorum") && !text.contains("may fail"), "{text}");
        assert!(text.contains("Cannot check b") && !text.contains("Cannot check c"), "{text}");
    }

    #[test]
    fn the_summary_shows_the_fault_tolerance() {
        let summary = |healthy: usize, all: usize| {
            let members = (0..all).map(|at| report(at as u64 + 1, "x", (at < healthy).then_some(50))).collect();
            summary_of(&ClusterStatus { id: 0xc, unconfirmed: healthy <= all / 2, members })
        };
        assert!(summary(1, 1).ends_with("no fault tolerance with a single member"));
        assert!(summary(3, 3).ends_with("1 more may fail"));
        assert!(summary(2, 3).ends_with("no more may fail"));
        assert!(summary(1, 3).ends_with("NO QUORUM: 2 must be healthy"));
        assert!(summary(5, 5).ends_with("2 more may fail"));
    }
}
