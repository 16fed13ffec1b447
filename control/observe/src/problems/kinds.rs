//! The kinds of problems. The table in the book and the alerting rules for Prometheus are generated from this one.

use crate::states::Severity;

/// A kind of problem, and the timing of its alert.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Kind {
    /// The label `alertname`.
    pub(crate) name: &'static str,
    pub(crate) severity: Severity,
    /// How long the problem must last before its alert fires, as Prometheus' `for`. `None` if it has no alert.
    pub(crate) for_seconds: Option<u64>,
    /// How long it must be known to be over before the alert resolves, as Prometheus' `keep_firing_for`.
    pub(crate) keep_firing_seconds: u64,
    /// When the mesh has this problem.
    pub(crate) condition: &'static str,
    pub(crate) next_step: &'static str,
}

/// The labels that may name the subject of a problem.
pub(crate) const SUBJECT_LABELS: [&str; 14] = [
    "namespace",
    "service",
    "peer",
    "gateway",
    "host",
    "member",
    "alarm",
    "secret",
    "backend",
    "objective",
    "version",
    "revision",
    "rule",
    "resource",
];

macro_rules! kinds {
    ($($kind:ident: $name:literal, $severity:ident, $for:expr, $keep:literal, $condition:literal, $next_step:literal;)*) => {
        $(pub(crate) const $kind: &Kind = &Kind {
            name: $name,
            severity: Severity::$severity,
            for_seconds: $for,
            keep_firing_seconds: $keep,
            condition: $condition,
            next_step: $next_step,
        };)*
        /// All kinds of problems, in the order in which they are listed.
        pub(crate) const ALL: &[&Kind] = &[$($kind),*];
    };
}

// Health covers the last minute, so the `for` of errors and latency is longer than that. One burst of errors then fires
// no alert.
kinds! {
    NO_QUORUM: "MeshNoQuorum", Critical, Some(15), 10,
        "No member that responds has a leader.",
        "Start the other members, and check that they reach each other on port 2380. Proxies keep their configuration meanwhile.";
    KUBERNETES_STALE: "MeshKubernetesWatchesStale", Critical, Some(30), 10,
        "For 15 seconds, a member has not reached the Kubernetes API server, or has not been able to watch a kind.",
        "Check the API server, the servers' RBAC, and the network policies of that pod. The mesh misses changes unless another member syncs.";
    GATEWAY_WITHOUT_PROXY: "MeshGatewayWithoutProxy", Critical, Some(30), 10,
        "No connected proxy serves a Gateway.",
        "Start a gateway proxy with the labels that the Gateway selects, or delete the Gateway.";
    LISTENER_DOWN: "MeshGatewayListenerDown", Critical, Some(60), 10,
        "A listener of a Gateway accepts no connections, for example because its Secret is missing.",
        "'meshstore mesh analyze' names the field. For an ACME certificate, see 'meshstore mesh get acmecertificates'.";
    SECRET_EXPIRED: "MeshSecretCertificateExpired", Critical, Some(0), 0,
        "A certificate of the chain in a Secret has expired.",
        "Apply the Secret with a new certificate, or check its ACME issuer.";
    TRAFFIC_STOPPED: "MeshTrafficStopped", Critical, Some(60), 10,
        "Clients outside the mesh have called a gateway or service steadily for a quarter of an hour, but not in the last minute. It ends after an hour.",
        "Check the DNS records, load balancers and firewalls between the clients and the mesh.";
    HOST_UNHEALTHY: "MeshHostUnhealthy", Critical, Some(75), 30,
        "The network of a host is slow, or several services are unhealthy only on that host.",
        "Check the host for packet loss and overload. Move its traffic away with 'meshstore host drain', or 'kubectl drain' for a node.";
    NO_ENDPOINTS: "MeshServiceWithoutEndpoints", Critical, Some(15), 30,
        "A service is called but has no endpoints, or all its proxies are disconnected.",
        "Start an instance. 'meshstore mesh status' says why a running one gets no requests.";
    PROVIDER_FAILING: "MeshProviderFailing", Critical, Some(75), 30,
        "Proxies reject calls, because an authorizer, an identity provider, a rate limit service or a script fails.",
        "Check that provider, and its address and CA in the resource that the problem names.";
    SERVICE_FAILING: "MeshServiceFailing", Critical, Some(75), 30,
        "A service is the cause of an incident, and more than 10 % of its requests fail, hang or are denied.",
        "See the calls with 'meshstore mesh requests --failed', and recent changes with 'meshstore mesh history'.";
    MEMBER_DOWN: "MeshMemberDown", Critical, Some(30), 10,
        "A member of the Raft group does not respond, or has no leader.",
        "Start it, and check its ports 2380 and 15012. If it is lost, run 'meshstore cluster replace' with its name.";
    STORE_ALARM: "MeshStoreAlarm", Critical, Some(0), 10,
        "The store has the alarm NOSPACE or CORRUPT.",
        "'meshstore cluster members' shows each member, and docs/operations/storage.md says how to recover.";
    STORE_LOST: "MeshStoreDataLost", Critical, Some(0), 0,
        "The mesh was rebuilt after the loss of all volumes, without the keys of applications. The store refuses their calls.",
        "Restore a backup, or run 'meshstore store accept-loss' in a server's pod. See docs/operations/kubernetes.md.";
    DISK_FULL: "MeshDiskNearlyFull", Critical, Some(0), 10,
        "Only the reserve is left on the disk of a member.",
        "Free space on that disk. The member stops once its reserve is used up.";
    SLO_FAST_BURN: "MeshSLOFastBurn", Critical, Some(0), 30,
        "An SLO is in a fast burn.",
        "'meshstore mesh slo' shows the burn rates, and 'meshstore mesh requests' the bad requests.";
    CONFIG_UNREADABLE: "MeshConfigUnreadable", Critical, Some(15), 0,
        "A stored resource cannot be decoded.",
        "Apply each such resource again, or delete it.";
    PROTECTION_UNENFORCED: "MeshProtectionNotEnforced", Critical, Some(15), 0,
        "A stored resource may be meant to guard access, but the mesh does not enforce it, and cannot tell what to close.",
        "Correct, replace or delete that resource. 'meshstore mesh analyze' shows more.";
    PROXY_CERTIFICATE: "MeshProxyCertificateExpiring", Critical, Some(15), 30,
        "Proxies have not renewed an expiring certificate. Envoys are not checked.",
        "Read the log of such a proxy, and run 'meshstore doctor' on its host.";
    CA_CERTIFICATE: "MeshCACertificateExpiring", Critical, Some(0), 30,
        "The certificate of the active CA or its root is expiring.",
        "Replace it with 'meshstore identity rotate', or fix its automatic renewal.";
    BACKUP_OVERDUE: "MeshBackupTooOld", Critical, Some(60), 30,
        "The newest scheduled backup is older than two intervals.",
        "Check the bucket, its credentials and the passphrase file. Meanwhile, run 'meshstore backup'.";
    PEER_UNREACHABLE: "MeshPeerUnreachable", Critical, Some(30), 10,
        "The peering stream to a federated cluster is down.",
        "Check that cluster, and the network path to its control plane port.";
    STATE_DAMAGED: "MeshStateDamaged", Warning, Some(0), 10,
        "A member has repaired its damaged state, or the states of members differ and no majority decides.",
        "Check the disk and the memory of that member. docs/operations/storage.md says how to clear the alert.";
    CA_RENEWAL_FAILING: "MeshCARenewalFailing", Warning, Some(30), 30,
        "The automatic renewal of the plugged-in CA is due, and its last attempt has failed.",
        "Check the issuer or the command. The server keeps trying, and 'meshstore identity rotate --status' shows the time left.";
    BACKUP_FAILING: "MeshBackupFailing", Warning, Some(300), 30,
        "The last attempt of a scheduled backup has failed.",
        "Check the bucket, its credentials and the passphrase file. The server keeps trying.";
    SERVICE_DEGRADED: "MeshServiceDegraded", Warning, Some(120), 30,
        "A service is the cause of an incident, and is slow, has fewer errors, or responds with 4xx far more often than usual.",
        "See the calls with 'meshstore mesh requests', and recent changes with 'meshstore mesh history'.";
    HANDSHAKES_FAILING: "MeshHandshakesFailing", Warning, Some(120), 30,
        "Most TLS handshakes of a gateway fail, and at least 10 in a minute.",
        "Check the names, the chain and the dates of its certificate, and whether it requires client certificates.";
    PROXY_DISCONNECTED: "MeshProxyDisconnected", Warning, Some(120), 30,
        "Proxies of a host have vanished without stopping, and nothing has replaced them. It ends after ten minutes.",
        "Restart them, or check that their host reaches the servers with 'meshstore doctor'.";
    POD_UNPROTECTED: "MeshPodUnprotected", Critical, Some(60), 30,
        "Pods have the label of node mode, but no proxy. They cannot start, or they accept plaintext and enforce no policy.",
        "Check that their nodes have a node agent, and read their condition meshstore.io/InMesh. The value none of the label exempts a pod.";
    PROXY_UNHEALTHY: "MeshProxyUnhealthy", Warning, Some(300), 30,
        "Proxies report a problem, such as a port in use or a failing health check. A sidecar has a minute to start.",
        "'meshstore mesh status' shows each proxy, and docs/troubleshooting/proxies.md explains the messages.";
    ENDPOINT_UNHEALTHY: "MeshEndpointUnhealthy", Warning, Some(300), 30,
        "Callers cannot reach an endpoint of a service, or have ejected it.",
        "Check that instance, and that the firewall lets its callers reach its address.";
    CONFIG_REJECTED: "MeshConfigRejected", Warning, Some(15), 30,
        "Proxies reject (NACK) their configuration.",
        "Correct the resource, or undo the change with 'meshstore mesh rollback'.";
    ROUTE_CLOSED: "MeshRouteClosed", Warning, Some(120), 30,
        "A route is closed, because a reference is missing or a setting cannot be enforced.",
        "Correct the field that the problem names. 'meshstore mesh analyze' shows more.";
    ISTIO_RESOURCE_REJECTED: "MeshIstioResourceRejected", Warning, Some(120), 30,
        "The mesh cannot apply a resource in a namespace of Istio. Its own callers do not follow that resource.",
        "Replace what the mesh does not support, before the namespace or its callers move. 'meshstore mesh analyze' shows more.";
    PROTECTION_WITHOUT_TARGET: "MeshProtectionWithoutTarget", Critical, Some(120), 30,
        "None of the targets of a policy or of a protecting RouteSettings exists.",
        "If the target was renamed, it is unprotected now: correct targetRefs. Otherwise delete the resource.";
    SECRET_EXPIRING: "MeshSecretCertificateExpiring", Warning, Some(0), 0,
        "A certificate of the chain in a Secret is expiring.",
        "Apply the Secret with a new certificate, or check its ACME issuer.";
    SLO_SLOW_BURN: "MeshSLOSlowBurn", Warning, Some(0), 30,
        "An SLO is in a slow burn.",
        "'meshstore mesh slo' shows the burn rates, and 'meshstore mesh requests' the bad requests.";
    ROLLOUT_ROLLED_BACK: "MeshRolloutRolledBack", Warning, Some(0), 0,
        "A rollout is rolled back.",
        "Fix the new version and run 'meshstore mesh rollout retry', or delete the Rollout.";
    STORE_NEARLY_FULL: "MeshStoreNearlyFull", Warning, Some(300), 30,
        "The database of a member has used 80 % of its quota.",
        "Compact the store, or raise --quota-backend-bytes. See docs/operations/storage.md.";
    TASK_DOWN: "MeshTaskDown", Warning, Some(30), 30,
        "A task of a member has crashed, and is not running again.",
        "Read the log of that member, and report the bug with 'meshstore doctor --bundle'.";
    CALLER_SHED: "MeshCallerShed", Warning, Some(60), 30,
        "In the last five minutes, a member has refused or ended calls, because their caller was at its budget.",
        "Check why that caller makes so many calls at once, or does not read. Otherwise raise --limit caller-bytes-max or caller-calls-max.";
    PEER_UNHEALTHY: "MeshPeerUnhealthy", Warning, Some(120), 30,
        "A federated cluster has another problem, such as an unreachable east-west gateway.",
        "'meshstore federation status' shows its state and its gateways.";
    BACKEND_FAILING: "MeshTelemetryBackendFailing", Warning, Some(60), 30,
        "Deliveries to a telemetry backend or to a receiver of alerts fail.",
        "Check the backend, and the address and credentials in its resource.";
    TELEMETRY_DROPPED: "MeshTelemetryDropped", Warning, Some(0), 240,
        "In the last minute, the queue of a backend has overflowed, or the backend has rejected data.",
        "Check the backend, or lower the sampling rate.";
    CALLS_UNHEALTHY: "MeshCallsUnhealthy", Warning, None, 0,
        "Some calls fail or are slow, but no declared service is unhealthy. Any workload can cause this, so it has no alert.",
        "See the calls with 'meshstore mesh graph' and 'meshstore mesh requests'.";
    TOO_MANY: "MeshTooManyAlerts", Warning, Some(0), 30,
        "There are more than 50 problems of one kind. The others are not listed or sent.",
        "Look for what the listed ones have in common.";
    CONFIG_ROLLED_BACK: "MeshConfigRolledBack", Info, Some(0), 0,
        "A user has rolled the configuration back in the last ten minutes.",
        "Make the same change in your manifests, so that the next apply does not undo it.";
}

/// The kind with this `alertname`.
pub(crate) fn named(name: &str) -> Option<&'static Kind> {
    ALL.iter().copied().find(|kind| kind.name == name)
}

#[cfg(test)]
mod tests {
    use std::{env, fs};

    use super::*;

    /// Compares the lines of a file from `start` to the next empty line with `expected`.
    fn assert_generated(path: &str, start: &str, expected: &[String]) {
        let path = format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"));
        let committed = fs::read_to_string(&path).unwrap();
        let (head, rest) = committed.split_once(start).unwrap();
        let tail = rest.find("\n\n").map_or("\n", |end| &rest[end..]);
        let generated = format!("{head}{start}{}{tail}", expected.join("\n"));
        if env::var_os("UPDATE_DOCS").is_some() {
            return fs::write(path, generated).unwrap();
        }
        assert!(committed == generated, "{path} is out of date. Run: UPDATE_DOCS=1 make test TEST=problems::kinds");
    }

    #[test]
    fn the_book_has_each_kind() {
        let row = |Kind { name, severity, for_seconds, keep_firing_seconds, condition, .. }: &Kind| match for_seconds {
            Some(seconds) => format!("| `{name}` | {severity} | {condition} | {seconds} s | {keep_firing_seconds} s |"),
            None => format!("| `{name}` | {severity} | {condition} | – | – |"),
        };
        let rows: Vec<_> = ALL.iter().copied().map(row).collect();
        assert_generated("docs/reference/alerts.md", "|---|---|---|---|---|\n", &rows);
    }

    #[test]
    fn prometheus_has_a_rule_for_each_alert() {
        let labels = SUBJECT_LABELS.join(", ");
        let mut lines = vec![
            "  - record: problem:meshstore_problem:max".to_owned(),
            format!("    expr: max by (problem, cluster, {labels}) (meshstore_problem)"),
        ];
        // Without a quorum, a Kubernetes Service may have no ready member to scrape. So that rule reads each member's
        // own metrics.
        for kind in ALL.iter().filter(|kind| **kind != NO_QUORUM) {
            let Kind { name, severity, for_seconds: Some(for_seconds), condition, next_step, .. } = kind else {
                continue;
            };
            lines.extend([
                format!("  - alert: {name}"),
                format!("    expr: max without (problem) (problem:meshstore_problem:max{{problem={name:?}}}) == 1"),
                format!("    for: {for_seconds}s"),
                format!("    keep_firing_for: {}s", kind.keep_firing_seconds),
                format!("    labels: {{severity: {severity}}}"),
                format!("    annotations: {{summary: {condition:?}, description: {next_step:?}}}"),
            ]);
        }
        assert_generated("deploy/prometheus/rules.yaml", "- name: meshstore\n  rules:\n", &lines);
    }
}
