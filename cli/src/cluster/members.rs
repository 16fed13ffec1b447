//! `cluster members`, also called `cluster status`: the members and their health.
//!
//! - All members are queried at the same time, so that an unreachable one delays no other.
//! - The member list is a linearizable read. Without a quorum, it is a serializable read from any member.

mod render;

use std::{
    io,
    time::{Duration, Instant},
};

use client::{Client, ClientError, MemberInfo, StatusResponse, Versions};
use futures_util::future::join_all;
use tokio::{net::TcpStream, time::timeout};

use super::{display_name, output};
use crate::{
    addresses::{Host, is_loopback},
    etcd::Context,
    failure::Failure,
};

/// Timeout for a linearizable member list. It is long enough for several elections.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for a connection to a control plane port.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A member and its status.
#[derive(Debug)]
struct MemberReport {
    member: MemberInfo,
    /// The member's response, or why there is none.
    response: Result<MemberStatus, Unreachable>,
}

/// Why a member has no status.
#[derive(Debug, thiserror::Error)]
enum Unreachable {
    /// The member has not published its client URLs yet.
    #[error("has not started yet")]
    NotStarted,
    #[error("another member responds at its client URLs")]
    WrongMember,
    #[error("{0}")]
    Failed(String),
}

/// A member's own status.
#[derive(Debug)]
struct MemberStatus {
    status: StatusResponse,
    /// The round trip time.
    latency: Duration,
    /// The member's meshstore versions. `None` if the member is an etcd.
    versions: Option<Versions>,
    control_plane_port: Result<(), ControlPlanePortError>,
}

/// Why proxies cannot fail over to a member, and how to fix it.
#[derive(Debug, thiserror::Error)]
enum ControlPlanePortError {
    #[error("its control plane port {0} is on loopback. Restart it with --listen-mesh-addr 0.0.0.0:15012")]
    Loopback(String),
    #[error(
        "its control plane port {0} does not respond. Check the firewall, --listen-mesh-addr and --advertise-mesh-addr"
    )]
    NoResponse(String),
}

/// All members and their status.
#[derive(Debug)]
struct ClusterStatus {
    id: u64,
    /// The member list is a serializable read, because there is no quorum.
    unconfirmed: bool,
    members: Vec<MemberReport>,
}

impl ClusterStatus {
    /// The leader, by the members with the latest term. One of them may have lost contact with it, and report none.
    fn leader(&self) -> Option<u64> {
        let statuses = self.members.iter().filter_map(MemberReport::status);
        let latest = statuses.max_by_key(|status| (status.raft_term, status.leader))?;
        Some(latest.leader).filter(|leader| *leader != 0)
    }

    /// The last log entry that any member knows.
    fn last_index(&self) -> u64 {
        self.members.iter().filter_map(MemberReport::status).map(|status| status.raft_index).max().unwrap_or(0)
    }

    /// The highest cluster version that a member reports.
    fn version(&self) -> Option<&str> {
        let at =
            self.members.iter().filter_map(MemberReport::versions).map(|versions| versions.cluster_version.as_str());
        at.max_by_key(|version| version.split('.').map(|number| number.parse::<u64>().ok()).collect::<Vec<_>>())
    }

    /// The release of a member, as other members know it.
    fn release_of(&self, member: u64) -> Option<&str> {
        self.members
            .iter()
            .filter_map(MemberReport::versions)
            .find_map(|versions| versions.members.get(&member))
            .map(String::as_str)
    }

    /// The number of voters, and how many of them respond and follow the leader.
    fn voters(&self) -> (usize, usize) {
        let voters = || self.members.iter().filter(|report| !report.member.is_learner);
        (
            voters().count(),
            voters().filter(|report| report.response.is_ok() && !self.disagrees_on_leader(report)).count(),
        )
    }

    /// Whether a member disagrees with the others about the leader.
    fn disagrees_on_leader(&self, report: &MemberReport) -> bool {
        let followed = report.status().map(|status| status.leader);
        self.leader().is_some_and(|leader| followed.is_some_and(|followed| followed != leader))
    }

    /// Whether the cluster has a quorum. A linearizable read proves one, even if this host cannot reach the other
    /// members.
    fn has_quorum(&self) -> bool {
        let (voters, healthy) = self.voters();
        !self.unconfirmed || (healthy > voters / 2 && self.leader().is_some())
    }
}

impl MemberReport {
    fn control_plane_port_error(&self) -> Option<&ControlPlanePortError> {
        self.response.as_ref().ok()?.control_plane_port.as_ref().err()
    }

    fn status(&self) -> Option<&StatusResponse> {
        self.response.as_ref().ok().map(|response| &response.status)
    }

    fn versions(&self) -> Option<&Versions> {
        self.response.as_ref().ok()?.versions.as_ref()
    }
}

/// Prints the members. Fails if the cluster has no quorum.
pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let cluster = query(context).await?;
    render::print(&cluster, output(context), &mut io::stdout().lock())?;
    if cluster.has_quorum() {
        return Ok(());
    }
    let failure = Failure::error("the cluster has no quorum, and cannot write");
    Err(failure.hint(
        "start the members that are down; if they are lost permanently, see docs/operations/disaster-recovery.md",
    ))
}

async fn query(context: &Context) -> Result<ClusterStatus, Failure> {
    let client = context.client()?;
    let (list, unconfirmed) = match timeout(QUORUM_TIMEOUT, client.member_list()).await {
        Ok(Ok(list)) => (list, false),
        _ => (client.member_list_serializable().await?, true),
    };
    let is_one_host = is_one_host(&list.members);
    let query = async |member: MemberInfo| {
        let response = match context.connection.client_of(member.client_urls.clone()) {
            _ if member.client_urls.is_empty() => Err(Unreachable::NotStarted),
            Ok(client) => query_member(&client, member.id, is_one_host).await,
            Err(failure) => Err(Unreachable::Failed(failure.to_string())),
        };
        MemberReport { member, response }
    };
    let mut members = list.members;
    members.sort_by_cached_key(display_name);
    let members = join_all(members.into_iter().map(query)).await;
    Ok(ClusterStatus { id: list.header.cluster_id, unconfirmed, members })
}

/// The first request opens the connection, the second measures the round trip.
async fn query_member(client: &Client, member: u64, is_one_host: bool) -> Result<MemberStatus, Unreachable> {
    let failed = |error: ClientError| Unreachable::Failed(error.to_string());
    let versions = client.versions().await.map_err(failed)?;
    let started = Instant::now();
    let status = client.status().await.map_err(failed)?;
    // Several members may have published the same address by mistake, such as localhost.
    if status.header.member_id != member {
        return Err(Unreachable::WrongMember);
    }
    let latency = started.elapsed();
    let control_plane_port = match versions.as_ref().and_then(|versions| versions.mesh_address.clone()) {
        Some(address) => check_control_plane_port(address, is_one_host).await,
        None => Ok(()),
    };
    Ok(MemberStatus { status, latency, versions, control_plane_port })
}

async fn check_control_plane_port(address: String, is_one_host: bool) -> Result<(), ControlPlanePortError> {
    if is_loopback(&address) {
        return if is_one_host { Ok(()) } else { Err(ControlPlanePortError::Loopback(address)) };
    }
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(ControlPlanePortError::NoResponse(address)),
    }
}

fn is_one_host(members: &[MemberInfo]) -> bool {
    let urls = members.iter().filter_map(|member| member.peer_urls.first());
    let mut hosts: Vec<_> = urls.filter(|url| !is_loopback(url)).map(|url| Host::of(url)).collect();
    hosts.dedup();
    hosts.len() <= 1
}
