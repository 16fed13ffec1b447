use std::time::Duration;

use ca::{CaLogCommand, KeyStore, Time};
use proto::etcdserverpb::{
    AlarmRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest, RequestOp, TxnRequest, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, request_op::Request as Op,
};
use tokio_stream::StreamExt;
use tonic::{Code, Status};
use types::TrustDomain;

use crate::{config::Config, member::Member};

fn put(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), lease, ..PutRequest::default() }
}

fn txn(put: PutRequest) -> TxnRequest {
    TxnRequest { success: vec![RequestOp { request: Some(Op::RequestPut(put)) }], ..TxnRequest::default() }
}

#[tokio::test]
async fn clients_cannot_use_the_lease_of_a_workload() {
    let dir = tempfile::tempdir().expect("a directory");
    let member =
        Member::start(Config { data_dir: dir.path().join("data"), ..Config::default() }).await.expect("starts");
    let keys = KeyStore::new(dir.path().join("ca"), dir.path().join("kek"));
    let ca_init = keys.create(&TrustDomain::parse("cluster.local").expect("a name"), Time::now()).expect("new");
    member.ca_proposer().propose(CaLogCommand::CaInit(ca_init)).await.expect("a leader").expect("the first");

    let mut mesh_keys = KvClient::new(member.control_plane_routes());
    let mut mesh = LeaseClient::new(member.control_plane_routes());
    let mut keys = KvClient::new(member.routes());
    let mut leases = LeaseClient::new(member.routes());
    for id in [1, 2] {
        mesh.lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.expect("new");
    }
    mesh_keys.put(put("/mesh/workloads/a", 1)).await.expect("the control plane may");
    keys.put(put("own", 2)).await.expect("a lease of its own");

    let mut renew = async |id| {
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
        let mut responses = leases.lease_keep_alive(requests).await?.into_inner();
        responses.next().await.expect("a response").map(|response| response.ttl)
    };
    assert_eq!(renew(2).await.expect("its own"), 600);
    let renewed = renew(1).await.map(drop);
    let time_to_live = |id| LeaseTimeToLiveRequest { id, keys: true };
    leases.lease_time_to_live(time_to_live(2)).await.expect("its own");
    let rejected: [(&str, Result<(), Status>); 7] = [
        ("renew", renewed),
        ("revoke", leases.lease_revoke(LeaseRevokeRequest { id: 1 }).await.map(drop)),
        ("time to live", leases.lease_time_to_live(time_to_live(1)).await.map(drop)),
        ("attach", keys.put(put("other", 1)).await.map(drop)),
        ("attach in a transaction", keys.txn(txn(put("other", 1))).await.map(drop)),
        ("write", keys.put(put("/mesh/workloads/b", 0)).await.map(drop)),
        (
            "delete",
            keys.delete_range(DeleteRangeRequest { key: "/mesh/workloads/a".into(), ..Default::default() })
                .await
                .map(drop),
        ),
    ];
    for (what, outcome) in rejected {
        assert_eq!(outcome.expect_err(what).code(), Code::PermissionDenied, "{what}");
    }
    leases.lease_revoke(LeaseRevokeRequest { id: 2 }).await.expect("its own");
    mesh.lease_revoke(LeaseRevokeRequest { id: 1 }).await.expect("the control plane may");
    tokio::time::timeout(Duration::from_secs(30), member.shutdown()).await.expect("in time").expect("stops");
}

#[tokio::test]
async fn clients_of_a_mesh_disarm_alarms_but_raise_none() {
    use proto::etcdserverpb::{
        AlarmRequest, AlarmType, alarm_request::AlarmAction, maintenance_client::MaintenanceClient,
    };

    let dir = tempfile::tempdir().expect("a directory");
    let member = small_member(dir.path(), None).await;
    let mut client = MaintenanceClient::new(member.routes());
    let request =
        |action: AlarmAction| AlarmRequest { action: action.into(), member_id: 1, alarm: AlarmType::Corrupt.into() };
    assert_eq!(
        client.alarm(request(AlarmAction::Activate)).await.expect_err("reserved").code(),
        Code::PermissionDenied
    );
    client.alarm(request(AlarmAction::Deactivate)).await.expect("any client may");
    tokio::time::timeout(Duration::from_secs(30), member.shutdown()).await.expect("in time").expect("stops");
}

/// A member with a mesh and a quota of 4 MiB.
async fn small_member(dir: &std::path::Path, auto_compaction: Option<store::AutoCompaction>) -> Member {
    let store = store::Limits { quota_backend_bytes: 4 << 20, auto_compaction, ..store::Limits::default() };
    let member =
        Member::start(Config { data_dir: dir.join("data"), store, ..Config::default() }).await.expect("starts");
    let keys = KeyStore::new(dir.join("ca"), dir.join("kek"));
    let ca_init = keys.create(&TrustDomain::parse("cluster.local").expect("a name"), Time::now()).expect("new");
    member.ca_proposer().propose(CaLogCommand::CaInit(ca_init)).await.expect("a leader").expect("the first");
    member
}

/// 256 KiB that cannot be compressed.
fn large_put() -> PutRequest {
    PutRequest { value: (0..256 << 10).map(|_| rand::random::<u8>()).collect(), ..put("/mesh/workloads/a", 0) }
}

async fn alarms(member: &Member) -> usize {
    let mut client = MaintenanceClient::new(member.routes());
    client.alarm(AlarmRequest::default()).await.expect("listed").into_inner().alarms.len()
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let polled = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), polled).await.expect("in time");
}

#[tokio::test]
async fn a_store_that_a_client_has_filled_stops_clients_but_not_the_mesh() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = small_member(dir.path(), None).await;
    let mut client = KvClient::new(member.routes());
    while client.put(PutRequest { key: "a".into(), ..large_put() }).await.is_ok() {}
    assert_eq!(client.put(put("b", 0)).await.expect_err("NOSPACE").code(), Code::ResourceExhausted);
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let lease = LeaseClient::new(member.control_plane_routes()).lease_grant(grant).await.expect("exempt").into_inner();
    KvClient::new(member.control_plane_routes()).txn(txn(put("/mesh/workloads/b", lease.id))).await.expect("exempt");
    assert_eq!(alarms(&member).await, 1);
    assert!(!dir.path().join("data/nospace-clears-itself").exists());
}

#[tokio::test]
async fn the_history_of_the_mesh_is_compacted_early_and_its_alarm_clears_itself() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = small_member(dir.path(), Some(store::AutoCompaction::WhenHalfFull(Duration::from_hours(2)))).await;
    let mut mesh = KvClient::new(member.control_plane_routes());
    let mut client = KvClient::new(member.routes());
    // The puts must be faster than the compaction.
    let large = large_put();
    while client.put(put("a", 0)).await.is_ok() {
        mesh.put(large.clone()).await.expect("the mesh is never rejected");
    }
    until(async || alarms(&member).await == 0).await;
    client.put(put("a", 0)).await.expect("there is space again");
}

#[tokio::test]
async fn a_mesh_compacts_its_history_when_half_the_quota_is_used() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = small_member(dir.path(), Some(store::AutoCompaction::WhenHalfFull(Duration::from_millis(50)))).await;
    let mut mesh = KvClient::new(member.control_plane_routes());
    let first = mesh.put(large_put()).await.expect("stored").into_inner().header.expect("a header").revision;
    let oldest = proto::etcdserverpb::RangeRequest { key: "a".into(), revision: first, ..Default::default() };
    for _ in 0..4 {
        mesh.put(large_put()).await.expect("stored");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    mesh.range(oldest.clone()).await.expect("there is space for all history");
    for _ in 0..6 {
        mesh.put(large_put()).await.expect("stored");
    }
    until(async || mesh.range(oldest.clone()).await.is_err()).await;
}
