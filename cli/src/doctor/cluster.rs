//! The checks of a whole cluster: members, versions, proxies, endpoints and expiry dates.

use std::collections::{BTreeMap, BTreeSet};

use ca::Time;
use client::{
    Client, ClientError,
    mesh::{ObservedMember, ObservedProxy, ProxiesResponse},
};
use proto::{
    ca::{TrustedCa, trusted_ca::Phase},
    mesh::JoinedHost,
};
use proxy::ServerAddress;

use super::{CheckResult, servers};
use crate::{
    expiry,
    failure::Failure,
    mesh::{AdminFlags, failed, overview, proxy_name},
};

const DAY_SECONDS: i64 = 24 * 60 * 60;
/// A company needs weeks to sign the next intermediate CA.
const CA_WARNING_SECONDS: i64 = 30 * DAY_SECONDS;
/// A host's certificate gets this close to its expiry only if no proxy runs there.
const HOST_WARNING_SECONDS: i64 = 7 * DAY_SECONDS;

/// All findings about the cluster that `client` is connected to.
pub(super) async fn check(admin: &AdminFlags, client: &Client) -> Vec<CheckResult> {
    let status = client.mesh_proxies().await;
    let known = status.as_ref().map(|status| status.members.as_slice()).unwrap_or_default();
    let mut results =
        control_plane_ports(admin, known).await.unwrap_or_else(|failure| vec![CheckResult::failed("servers", failure)]);
    match status {
        Ok(status) => {
            let (quorum, incidents, certificates) =
                tokio::join!(quorum(client), incidents(client), certificates(client));
            results.extend(quorum);
            // The status omits a member that has been down for a minute.
            let total = client.member_addresses().await.map_or(0, |all| all.len());
            results.extend(members(&status.members, total));
            results.extend(store_errors(&status.members));
            results.push(versions(&status));
            results.extend(proxies(&status.proxies));
            results.extend(endpoints(&status.proxies));
            results.extend(incidents);
            results.extend(certificates);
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

/// A linearizable read succeeds only with a quorum.
async fn quorum(client: &Client) -> Vec<CheckResult> {
    let overview = match overview(client).await {
        Ok(overview) => overview,
        Err(failure) => {
            let fix = "start the members that 'meshstore cluster members' shows as unreachable";
            return vec![CheckResult::error("store", format!("cannot read the configuration: {}", failure.text), fix)];
        }
    };
    let unreadable = overview.unreadable.iter().map(|resource| {
        CheckResult::error(
            "store",
            &resource.message,
            "apply the resource again, or delete it; 'meshstore mesh status' names it",
        )
    });
    CheckResult::ok("store", format!("it has a quorum, at revision {}", overview.revision)).unless(unreadable)
}

fn members(members: &[ObservedMember], total: usize) -> Vec<CheckResult> {
    let is_on_one_host = members.iter().all(is_loopback);
    let mut problems = Vec::new();
    for member @ ObservedMember { name, problem, .. } in members {
        if is_loopback(member) && !is_on_one_host {
            let message = format!("proxies cannot fail over to {name}: its control plane port is on loopback");
            problems.push(CheckResult::error("members", message, "restart it with --listen-mesh-addr 0.0.0.0:15012"));
        } else if !problem.is_empty() {
            let fix = format!(
                "start it, and check its ports 2380 and 15012. If it is lost: meshstore cluster replace {name}"
            );
            problems.push(CheckResult::error("members", format!("{name} {problem}"), fix));
        }
    }
    let voters = members.iter().filter(|member| member.role != "learner").count();
    if members.len() < total {
        let message = format!("only {} of {total} members serve proxies", members.len());
        let fix = "'meshstore cluster members' names the others. Start them, and open port 2380 between all members";
        problems.push(CheckResult::error("members", message, fix));
    } else if voters < 3 {
        let message = format!("the control plane is not highly available: that needs 3 voters, and it has {voters}");
        let fix = "add members: meshstore cluster add NAME";
        problems.push(CheckResult::warning("members", message, fix));
    }
    CheckResult::ok("members", format!("{voters} voters respond")).unless(problems)
}

/// Every member reports each alarm of the cluster, so equal errors are one finding.
fn store_errors(members: &[ObservedMember]) -> impl Iterator<Item = CheckResult> {
    let mut reporters = BTreeMap::<_, Vec<_>>::new();
    for member in members {
        for error in &member.store_errors {
            reporters.entry(error.trim().trim_start_matches("etcdserver: ")).or_default().push(member.name.clone());
        }
    }
    reporters.into_iter().map(|(error, names)| {
        let fix = "'meshstore cluster members' shows each member; docs/operations/storage.md says how to recover";
        CheckResult::error("store", format!("{error}, as reported by {}", first_few(&names)), fix)
    })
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

fn proxies(proxies: &[ObservedProxy]) -> Vec<CheckResult> {
    let running: Vec<_> = proxies.iter().filter(|proxy| !proxy.stopping).collect();
    let problems = running.iter().flat_map(|proxy| {
        observe::proxy_problems(proxy).into_iter().map(|problem| {
            let fix =
                "read the proxy's log, and run 'meshstore doctor' on its host; see docs/troubleshooting/proxies.md";
            CheckResult::warning("proxies", format!("{}: {problem}", name_of(proxy)), fix)
        })
    });
    CheckResult::ok("proxies", format!("{} connected, none with a problem", running.len())).unless(problems)
}

/// Reachability as the callers' proxies see it. This host may be on the other side of a firewall.
fn endpoints(proxies: &[ObservedProxy]) -> Vec<CheckResult> {
    let mut callers = BTreeMap::<_, BTreeSet<String>>::new();
    for proxy in proxies {
        for endpoint in &proxy.unhealthy {
            callers.entry((&endpoint.service, &endpoint.address, &endpoint.reason)).or_default().insert(name_of(proxy));
        }
    }
    let problems = callers.into_iter().map(|((service, address, reason), callers)| {
        let message = format!("{address} of {service}: {reason}, as seen by {}", first_few(&Vec::from_iter(callers)));
        CheckResult::warning(
            "endpoints",
            message,
            format!("check that workload, and that the firewall lets its callers reach {address}"),
        )
    });
    CheckResult::ok("endpoints", "no proxy reports an unreachable or ejected endpoint").unless(problems)
}

/// The incidents of `mesh top`. They also show an endpoint behind a firewall, after its callers have exited.
async fn incidents(client: &Client) -> Vec<CheckResult> {
    let services = match client.mesh_services(proto::mesh::ObserveRequest::default()).await {
        Ok(services) => services,
        Err(error) => return vec![CheckResult::failed("traffic", failed(error))],
    };
    let fix = "see the failed calls by 'meshstore mesh requests'; with the flag UF, check the firewall";
    let problems = services.incidents.iter().map(|incident| CheckResult::warning("traffic", &incident.summary, fix));
    CheckResult::ok("traffic", "no incident in the last minute").unless(problems)
}

async fn certificates(client: &Client) -> Vec<CheckResult> {
    match tokio::try_join!(client.trusted_cas(), client.list_hosts()) {
        Ok((cas, hosts)) => expiry_dates(&cas, &hosts, Time::now().to_wire()),
        Err(ClientError::Denied { .. }) => {
            vec![CheckResult::skipped("expiry", "only administrators may list CAs and hosts")]
        }
        Err(error) => vec![CheckResult::failed("expiry", failed(error))],
    }
}

/// `now`: Unix time in seconds.
fn expiry_dates(cas: &[TrustedCa], hosts: &[JoinedHost], now: i64) -> Vec<CheckResult> {
    let of_ca = cas.iter().filter(|ca| ca.phase() == Phase::Active).map(|ca| {
        let message = format!("the CA expires in {} days", (ca.not_after - now).max(0) / DAY_SECONDS);
        if ca.not_after - now > CA_WARNING_SECONDS {
            return CheckResult::ok("expiry", message);
        }
        CheckResult::error("expiry", message, "replace it: meshstore identity rotate --help")
    });
    let expiring = hosts.iter().filter(|host| host.expires_at - now < HOST_WARNING_SECONDS);
    let of_hosts = expiring.map(|JoinedHost { name, expires_at, .. }| {
        if *expires_at <= now {
            let fix = format!("join it by 'meshstore host add {name}', or remove it by 'meshstore host remove {name}'");
            return CheckResult::warning("expiry", format!("the host {name} has no valid certificate"), fix);
        }
        let message = format!("the certificate of the host {name} expires at {}", expiry::display(*expires_at));
        CheckResult::warning("expiry", message, "run any workload or 'meshstore doctor' there, which renews it")
    });
    of_ca.chain(of_hosts).collect()
}

fn name_of(proxy: &ObservedProxy) -> String {
    proxy.state.as_ref().map(|state| proxy_name(&state.id)).unwrap_or_default()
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
    fn a_member_that_has_long_been_down_is_an_error() {
        assert_eq!(
            severities(&members(&["a:1", "b:1", "c:1"].map(|address| member("m", address)), 5)),
            [Severity::Error]
        );
    }

    #[test]
    fn an_unfinished_upgrade_names_the_members_of_each_version() {
        let upgraded = ObservedMember { version: "0.4.0".to_owned(), ..member("b", "b:1") };
        let result =
            versions(&ProxiesResponse { members: vec![member("a", "a:1"), upgraded], ..ProxiesResponse::default() });
        assert!(result.severity == Severity::Warning && result.message.contains("0.4.0 (member b)"), "{result:?}");
    }

    #[test]
    fn only_the_active_ca_and_expiring_hosts_are_reported() {
        let ca = |phase: Phase, days| TrustedCa {
            phase: phase.into(),
            not_after: days * DAY_SECONDS,
            ..TrustedCa::default()
        };
        let hosts = [0, 3, 29].map(|days| JoinedHost { expires_at: days * DAY_SECONDS, ..JoinedHost::default() });
        let results = expiry_dates(&[ca(Phase::Old, 1), ca(Phase::Active, 300)], &hosts, 1);
        assert_eq!(severities(&results), [Severity::Ok, Severity::Warning, Severity::Warning]);
        assert_eq!(severities(&expiry_dates(&[ca(Phase::Active, 20)], &[], 1)), [Severity::Error]);
    }
}
