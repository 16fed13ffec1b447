//! Authorization of the gRPC methods of the control plane port, and of a client port with the mesh's certificates.
//!
//! - The table is checked before a request's body is read. A method without an entry is not served.
//! - It is about callers of the mesh's own trust domain. Those of other clusters reach only `federation`'s services for peers.
//! - A service may decide further, such as which namespaces an editor changes.
//! - A login may see only some namespaces. So each method for viewers must filter its response by [`Caller::namespaces`](crate::Caller::namespaces).

use tls::PeerInfo;
use tonic::Status;
use types::{SYSTEM_NAMESPACE, SpiffeId, UserRole};

use crate::peer::{self, require_user};

/// The callers of a method. Administrators may call every method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Callers {
    /// Also without a certificate. The request carries a join token or a peering token, which the service checks.
    Unauthenticated,
    Workloads,
    WorkloadsAndHosts,
    WorkloadsAndMembers,
    /// Users with at least this role.
    Users(UserRole),
    /// Only the members, since the response is not filtered by a user's role.
    Members,
    /// All users, and the members, which collect each other's telemetry.
    UsersAndMembers,
}

use Callers::{Members, Unauthenticated, Users, UsersAndMembers, Workloads, WorkloadsAndHosts, WorkloadsAndMembers};
use UserRole::{Administrator, Editor, Viewer};

/// Services, their methods, and the callers of these.
const METHODS: &[(&str, &[&str], Callers)] = &[
    ("istio.v1.auth.IstioCertificateService", &["CreateCertificate"], Unauthenticated),
    ("meshstore.member.v1.Membership", &["Join"], Unauthenticated),
    ("meshstore.federation.v1.PeeringTokens", &["Accept"], Unauthenticated),
    ("envoy.service.accesslog.v3.AccessLogService", &["StreamAccessLogs"], Workloads),
    (
        "envoy.service.discovery.v3.AggregatedDiscoveryService",
        &["DeltaAggregatedResources", "StreamAggregatedResources"],
        Workloads,
    ),
    ("opentelemetry.proto.collector.trace.v1.TraceService", &["Export"], Workloads),
    ("meshstore.ca.v1.JwtSvids", &["CreateJwtSvid", "GetBundle"], Workloads),
    ("meshstore.mesh.v1.Observe", &["Report", "LogRequests"], Workloads),
    (
        "meshstore.mesh.v1.Workloads",
        &["Register", "RegistrationEntries", "Probes", "Standby", "AwaitProxies", "AwaitTermination"],
        Workloads,
    ),
    ("envoy.service.auth.v3.Authorization", &["Check"], Workloads),
    ("envoy.service.ratelimit.v3.RateLimitService", &["ShouldRateLimit"], Workloads),
    ("meshstore.authz.v1.AuthzCache", &["Lookup", "Update"], Workloads),
    ("meshstore.ratelimit.v1.RateLimits", &["ReportUsage"], Workloads),
    ("meshstore.ratelimit.v1.RateLimits", &["LeaseTokens"], WorkloadsAndMembers),
    ("meshstore.ratelimit.v1.RateLimits", &["GetUsage"], Users(Viewer)),
    ("meshstore.mesh.v1.Workloads", &["Servers"], WorkloadsAndHosts),
    (
        "meshstore.mesh.v1.Observe",
        &["Proxies", "Traffic", "Services", "Tap", "RecordedRequests", "Trace", "Objectives"],
        UsersAndMembers,
    ),
    ("meshstore.mesh.v1.Observe", &["Calls", "ListSegments", "GetSegment"], Members),
    ("meshstore.mesh.v1.Observe", &["SignIn", "Rollouts", "Alerts"], Users(Viewer)),
    ("meshstore.mesh.v1.Observe", &["CreateSilence", "DeleteSilence"], Users(Administrator)),
    ("meshstore.mesh.v1.Explain", &["Explain", "SuggestPolicies"], Users(Viewer)),
    ("meshstore.mesh.v1.Explain", &["Plan"], Users(Editor)),
    ("meshstore.federation.v1.Federation", &["ListPeers"], Users(Viewer)),
    ("meshstore.mesh.v1.Mesh", &["Apply", "Delete", "Rollback", "UpdateRollout"], Users(Editor)),
    ("meshstore.mesh.v1.Mesh", &["Get", "History", "Diff"], Users(Viewer)),
    (
        "meshstore.federation.v1.Federation",
        &["DescribeCluster", "GeneratePeeringToken", "Join", "ListLagging", "Verify"],
        Users(Administrator),
    ),
    ("meshstore.mesh.v1.Hosts", &["ListHosts", "DrainHost", "RemoveHost"], Users(Administrator)),
    ("meshstore.member.v1.Membership", &["CreateMemberToken", "Backup"], Users(Administrator)),
    ("meshstore.member.v1.Membership", &["ListAddresses"], Users(Viewer)),
    (
        "meshstore.ca.v1.CertificateAuthority",
        &[
            "CreateJoinToken",
            "ListJoinTokens",
            "DeleteJoinToken",
            "CreateCredential",
            "IssueCertificate",
            "Revoke",
            "ListIssued",
            "RotateCa",
            "CreateCaCsr",
            "PlugInCa",
            "ListCas",
            "Prove",
        ],
        Users(Administrator),
    ),
];

/// Checks that the peer may call the gRPC method `/SERVICE/METHOD`.
///
/// # Errors
/// `Unimplemented` for an unknown method, `Unauthenticated` without a certificate, otherwise `PermissionDenied`.
pub fn authorize(path: &str, peer: &PeerInfo) -> Result<(), Status> {
    let (service, method) = path.strip_prefix('/').and_then(|path| path.split_once('/')).unwrap_or_default();
    let row = METHODS.iter().find(|(name, methods, _)| *name == service && methods.contains(&method));
    let (.., callers) =
        row.ok_or_else(|| Status::unimplemented("the control plane port does not serve this method"))?;
    let id = || peer::identity(Some(peer));
    match callers {
        Unauthenticated => Ok(()),
        WorkloadsAndHosts if id()?.host().is_some() => Ok(()),
        Members | UsersAndMembers | WorkloadsAndMembers if id()?.has_service_account(SYSTEM_NAMESPACE, "server") => {
            Ok(())
        }
        Workloads | WorkloadsAndHosts | WorkloadsAndMembers => require_workload(&id()?),
        Members => require_user(&id()?, Administrator),
        UsersAndMembers => require_user(&id()?, Viewer),
        Users(min_role) => require_user(&id()?, *min_role),
    }
}

/// Checks that the peer may request this gRPC method or HTTP path of a client port that has its certificate from the mesh's CA.
/// The dashboard's paths are not checked here: they have their own sign-in.
///
/// # Errors
/// `Unauthenticated` without a certificate, otherwise `PermissionDenied`.
pub fn authorize_client_port(path: &str, peer: &PeerInfo) -> Result<(), Status> {
    let min_role = match path {
        "/health"
        | "/livez"
        | "/readyz"
        | "/version"
        | "/.well-known/spiffe/bundle"
        | "/grpc.health.v1.Health/Check" => return Ok(()),
        _ if path.starts_with("/livez/") || path.starts_with("/readyz/") => return Ok(()),
        "/metrics"
        | "/etcdserverpb.Cluster/MemberList"
        | "/etcdserverpb.Maintenance/Status"
        | "/meshstore.upgrade.v1.Upgrade/Versions" => Viewer,
        _ => Administrator,
    };
    require_user(&peer::identity(Some(peer))?, min_role)
}

fn require_workload(id: &SpiffeId) -> Result<(), Status> {
    if id.is_administrator() || (id.service_account().is_some() && !id.is_reserved()) {
        return Ok(());
    }
    Err(Status::permission_denied(format!("{id} is not a workload, and only their proxies may do this")))
}
