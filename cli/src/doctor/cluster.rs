//! The checks of a whole cluster: how it is set up, and whether the control plane lists problems.
//!
//! A single member, mixed versions or an unused host do no harm now, so they are advice here and no problems of the
//! mesh.

use std::{cmp::Reverse, collections::BTreeMap};

use ca::Time;
use client::{
    Client, ClientError,
    mesh::{ObservedMember, ProxiesResponse},
};
use net::ServerAddress;
use observe::{MemberRole, Severity as ProblemSeverity, parse_state};
use proto::mesh::JoinedHost;
use tokio::time::timeout;

use super::{CHECK_TIMEOUT, CheckResult, servers};
use crate::{
    expiry,
    failure::Failure,
    mesh::{AdminFlags, failed, problem_message, proxy_name},
};

const DAY_SECONDS: i64 = 24 * 60 * 60;
/// A host's certificate that expires within this time gets a warning. It gets this close to its expiry only if no proxy
/// runs on the host.
const HOST_WARNING_SECONDS: i64 = 7 * DAY_SECONDS;

/// All findings about the cluster that `client` is connected to.
pub(super) async fn check(admin: &AdminFlags, client: &Client) -> Vec<CheckResult> {
    let status = client.mesh_proxies().await;
    let known = status.as_ref().map_or_default(|status| status.members.as_slice());
    let mut results =
        control_plane_ports(admin, known).await.unwrap_or_else(|failure| vec![CheckResult::failed("servers", failure)]);
    match status {
        Ok(status) => {
            let (problems, hosts) = tokio::join!(problems(client), hosts(client));
            results.push(problems);
            // The status omits a member that has been down for a minute.
            let total = client.member_addresses().await.map_or(status.members.len(), |all| all.len());
            results.extend(members(&status.members, total));
            results.push(versions(&status));
            results.push(keys(&status.members));
            results.extend(hosts);
        }
        Err(error) => results.push(CheckResult::failed("cluster", failed(error))),
    }
    results
}

async fn control_plane_ports(admin: &AdminFlags, members: &[ObservedMember]) -> Result<Vec<CheckResult>, Failure> {
    if admin.kubernetes().is_some() {
        return Ok(vec![CheckResult::skipped("servers", "this host reaches them through the Kubernetes API server")]);
    }
    let advertised = members.iter().filter(|member| !is_loopback(member)).map(|member| member.address.clone());
    let addresses = admin.servers()?.iter().map(ToString::to_string).chain(advertised).collect();
    Ok(servers::check(&addresses, &admin.credentials()?).await)
}

fn is_loopback(member: &ObservedMember) -> bool {
    member.address.parse().is_ok_and(|address: ServerAddress| address.is_loopback())
}

/// One finding for all problems of the mesh. The most severe problem decides the exit code.
async fn problems(client: &Client) -> CheckResult {
    let problems = match client.mesh_alerts().await {
        Ok(alerts) => alerts.problems,
        Err(error) => return CheckResult::failed("mesh", failed(error)),
    };
    let rated = problems.iter().map(|problem| (parse_state::<ProblemSeverity>(&problem.severity), problem));
    let Some((severity, worst)) = rated.min_by_key(|(severity, _)| Reverse(*severity)) else {
        return CheckResult::ok("mesh", "members, proxies, certificates and traffic have no problem");
    };
    let message = match problems.len() - 1 {
        0 => problem_message(worst),
        others => format!("{} 'meshstore mesh alerts' lists {others} more.", problem_message(worst)),
    };
    let fix = &worst.next_step;
    match severity {
        ProblemSeverity::Critical => CheckResult::error("mesh", message, fix),
        ProblemSeverity::Warning => CheckResult::warning("mesh", message, fix),
        ProblemSeverity::Info => CheckResult::ok("mesh", message),
    }
}

fn members(members: &[ObservedMember], total: usize) -> Vec<CheckResult> {
    let is_on_one_host = members.iter().all(is_loopback);
    let mut findings = Vec::new();
    for ObservedMember { name, .. } in members.iter().filter(|member| is_loopback(member) && !is_on_one_host) {
        let message = format!("proxies cannot fail over to {name}: its control plane port is on loopback");
        findings.push(CheckResult::error("members", message, "restart it with --listen-mesh-addr 0.0.0.0:15012"));
    }
    let learners = members.iter().filter(|member| parse_state::<MemberRole>(&member.role) == MemberRole::Learner);
    let voters = total.saturating_sub(learners.count());
    if voters < 3 {
        let message = format!("the control plane is not highly available: that needs 3 voters, and it has {voters}");
        findings.push(CheckResult::warning("members", message, "add members: meshstore cluster add NAME"));
    }
    CheckResult::ok("members", format!("the cluster is set up with {voters} voters")).unless(findings)
}

/// Whether a copy of a data directory gives the CA's keys. That is the default, so it is a warning only if some members
/// have an external key-encryption key.
fn keys(members: &[ObservedMember]) -> CheckResult {
    let responding = members.iter().filter(|member| !member.version.is_empty());
    let (external, local): (Vec<_>, Vec<_>) = responding.partition(|member| member.has_external_kek);
    if local.is_empty() {
        let message = "each member that responds encrypts the CA's keys with a key from outside its data directory";
        return CheckResult::ok("keys", message);
    }
    if external.is_empty() {
        let message = "without --kek-file, a copy of a server's data directory gives the CA's keys: protect its disks \
                       and their snapshots, or see docs/tasks/key-encryption.md";
        return CheckResult::ok("keys", message);
    }
    let names: Vec<_> = local.iter().map(|member| member.name.clone()).collect();
    let message = format!("a copy of the data directory of {} gives the CA's keys", first_few(&names));
    CheckResult::warning("keys", message, "restart each of these members with --kek-file, as the others have it")
}

fn versions(status: &ProxiesResponse) -> CheckResult {
    let mut by_version = BTreeMap::<&str, Vec<String>>::new();
    for member in status.members.iter().filter(|member| member.problem.is_empty()) {
        by_version.entry(&member.version).or_default().push(format!("member {}", member.name));
    }
    for state in status.proxies.iter().filter(|proxy| !proxy.stopping).filter_map(|proxy| proxy.state.as_ref()) {
        if let Some(version) = state.client_version.strip_prefix("meshstore-proxy/") {
            by_version.entry(version).or_default().push(format!("proxy {}", proxy_name(&state.id)));
        }
    }
    by_version.entry(env!("CARGO_PKG_VERSION")).or_default().push("this command".to_owned());
    if by_version.len() == 1 {
        return CheckResult::ok("versions", concat!("all run ", env!("CARGO_PKG_VERSION")));
    }
    let groups: Vec<_> =
        by_version.iter().map(|(version, names)| format!("{version} ({})", first_few(names))).collect();
    let fix =
        "finish the upgrade: restart the servers one by one, then run 'meshstore proxy reload --all' on each host";
    CheckResult::warning("versions", format!("the versions differ: {}", groups.join(", ")), fix)
}

async fn hosts(client: &Client) -> Vec<CheckResult> {
    match timeout(CHECK_TIMEOUT, client.list_hosts()).await {
        Ok(Ok(hosts)) => expiring_hosts(&hosts, Time::now().to_wire()),
        Ok(Err(ClientError::Denied { .. })) => {
            vec![CheckResult::skipped("expiry", "only administrators may list hosts")]
        }
        Ok(Err(error)) => vec![CheckResult::failed("expiry", failed(error))],
        Err(_) => vec![CheckResult::skipped("expiry", "the list of hosts needs a quorum")],
    }
}

/// Checks for hosts whose certificates expire soon. `now` is Unix time in seconds.
fn expiring_hosts(hosts: &[JoinedHost], now: i64) -> Vec<CheckResult> {
    let expiring = hosts.iter().filter(|host| host.expires_at - now < HOST_WARNING_SECONDS);
    let findings = expiring.map(|JoinedHost { name, expires_at, .. }| {
        if *expires_at <= now {
            let fix = format!("join it by 'meshstore host add {name}', or remove it by 'meshstore host remove {name}'");
            return CheckResult::warning("expiry", format!("the host {name} has no valid certificate"), fix);
        }
        let message = format!("the certificate of the host {name} expires at {}", expiry::display(*expires_at));
        CheckResult::warning("expiry", message, "run any workload or 'meshstore doctor' there, which renews it")
    });
    CheckResult::ok("expiry", "no certificate of a host is expiring").unless(findings)
}

/// Formats `a, b, c and 7 more`.
fn first_few(names: &[String]) -> String {
    match names.split_at_checked(3) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Severity, *};

    fn member(name: &str, address: &str) -> ObservedMember {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        ObservedMember { name: name.to_owned(), address: address.to_owned(), version, ..ObservedMember::default() }
    }

    fn severities(results: &[CheckResult]) -> Vec<Severity> {
        results.iter().map(|result| result.severity).collect()
    }

    #[test]
    fn a_control_plane_port_on_loopback_is_an_error_unless_all_members_share_a_host() {
        let cluster = |addresses: [&str; 3]| severities(&members(&addresses.map(|address| member("m", address)), 3));
        assert_eq!(cluster(["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"]), [Severity::Ok]);
        assert_eq!(cluster(["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]), [Severity::Ok]);
        assert_eq!(cluster(["10.0.0.1:1", "127.0.0.1:1", "127.0.0.1:1"]), [Severity::Error; 2]);
    }

    #[test]
    fn an_unfinished_upgrade_names_the_members_of_each_version() {
        let upgraded = ObservedMember { version: "99.0.0".to_owned(), ..member("b", "b:1") };
        let result =
            versions(&ProxiesResponse { members: vec![member("a", "a:1"), upgraded], ..ProxiesResponse::default() });
        assert!(result.severity == Severity::Warning && result.message.contains("99.0.0 (member b)"), "{result:?}");
    }

    #[test]
    fn a_member_that_lacks_the_external_key_of_the_others_is_named() {
        let local = member("a", "a:1");
        let external = ObservedMember { has_external_kek: true, ..member("b", "b:1") };
        let result = keys(&[local.clone(), external.clone()]);
        assert!(result.severity == Severity::Warning && result.message.contains("directory of a gives"), "{result:?}");
        assert!(keys(&[local]).message.starts_with("without --kek-file"));
        assert_eq!(keys(&[external, ObservedMember::default()]).severity, Severity::Ok);
    }

    #[test]
    fn only_expiring_hosts_are_reported() {
        let hosts = [0, 3, 29].map(|days| JoinedHost { expires_at: days * DAY_SECONDS, ..JoinedHost::default() });
        assert_eq!(severities(&expiring_hosts(&hosts, 1)), [Severity::Warning; 2]);
    }
}
