//! Calls every gRPC method without a user, with an invalid token, as a user, and as `root`.

use bytes::Bytes;
use net::RawCodec;
use prost::Message;
use proto::{
    etcdserverpb::{RequestOp, request_op::Request as Union},
    v3electionpb, v3lockpb,
};
use tonic::{client::Grpc, codegen::http::uri::PathAndQuery};
use types::access::{Callers, METHODS, StoreRule, callers};

use super::*;

/// The paths of the store's methods, with their rules.
fn rules() -> Vec<(String, StoreRule)> {
    let mut rules = Vec::new();
    for (service, methods, callers) in METHODS.iter().filter(|(service, ..)| !service.starts_with("grpc.")) {
        if let Callers::Store(rule) = callers {
            rules.extend(methods.iter().map(|method| (format!("/{service}/{method}"), *rule)));
        }
    }
    rules.sort_by(|one, other| one.0.cmp(&other.0));
    rules
}

/// The first response to a call. A call that takes longer was accepted.
async fn call(server: &Server, credential: &TestCredential, path: &str, message: Bytes) -> Result<Bytes, Status> {
    let mut client = Grpc::new(server.member.routes());
    client.ready().await.expect("in process");
    let request = credential.with(tokio_stream::iter([Ok(message)]));
    let response = async {
        let mut responses =
            client.streaming(request, PathAndQuery::try_from(path).expect("a path"), RawCodec).await?.into_inner();
        match responses.next().await {
            Some(response) => response,
            // As in etcd, the stream of an observer without permission closes without a status.
            None if path.ends_with("/Observe") => Err(Status::unknown(DENIED.1)),
            None => Ok(Bytes::new()),
        }
    };
    tokio::time::timeout(Duration::from_secs(2), response).await.unwrap_or(Ok(Bytes::new()))
}

/// Why access was denied, if it was. A watch says so in its response; locks and elections use no code.
fn denial(path: &str, outcome: &Result<Bytes, Status>) -> Option<&'static str> {
    let known = [USER_EMPTY, DENIED, INVALID_TOKEN].into_iter();
    let known = |is: &dyn Fn((Code, &str)) -> bool| known.clone().find(|one| is(*one)).map(|(_, message)| message);
    match outcome {
        Err(status) if path.starts_with("/v3") => known(&|(_, message)| message == status.message()),
        Err(status) => known(&|(code, message)| (code, message) == (status.code(), status.message())),
        Ok(response) if path.ends_with("/Watch") => {
            let output = pb::WatchResponse::decode(response.clone()).expect("a response").cancel_reason;
            known(&|one| reason(one) == output)
        }
        Ok(_) => None,
    }
}

/// A request of the method about a key, or about the lease of that key.
fn request_for(path: &str, key: &str, lease: i64) -> Bytes {
    let key = || Bytes::copy_from_slice(key.as_bytes());
    let leader = || Some(v3electionpb::LeaderKey { name: key(), key: key(), rev: 1, lease });
    let encoded = match path.rsplit('/').next().expect("a method") {
        "Range" | "RangeStream" => pb::RangeRequest { key: key(), ..Default::default() }.encode_to_vec(),
        "Put" => pb::PutRequest { key: key(), ..Default::default() }.encode_to_vec(),
        "DeleteRange" => pb::DeleteRangeRequest { key: key(), ..Default::default() }.encode_to_vec(),
        "Txn" => {
            let put = Union::RequestPut(pb::PutRequest { key: key(), ..Default::default() });
            let nest = |op| pb::TxnRequest { failure: vec![RequestOp { request: Some(op) }], ..Default::default() };
            nest(Union::RequestTxn(nest(put))).encode_to_vec()
        }
        "LeaseRevoke" => pb::LeaseRevokeRequest { id: lease }.encode_to_vec(),
        "LeaseKeepAlive" => pb::LeaseKeepAliveRequest { id: lease }.encode_to_vec(),
        "LeaseTimeToLive" => pb::LeaseTimeToLiveRequest { id: lease, keys: true }.encode_to_vec(),
        "LeaseLeases" => pb::LeaseLeasesRequest {}.encode_to_vec(),
        "Watch" => {
            let create = pb::WatchCreateRequest { key: key(), ..Default::default() };
            pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }.encode_to_vec()
        }
        "Lock" => v3lockpb::LockRequest { name: key(), lease }.encode_to_vec(),
        "Unlock" => v3lockpb::UnlockRequest { key: key() }.encode_to_vec(),
        "Campaign" => v3electionpb::CampaignRequest { name: key(), lease, value: key() }.encode_to_vec(),
        "Leader" | "Observe" => v3electionpb::LeaderRequest { name: key() }.encode_to_vec(),
        "Proclaim" => v3electionpb::ProclaimRequest { leader: leader(), value: key() }.encode_to_vec(),
        "Resign" => v3electionpb::ResignRequest { leader: leader() }.encode_to_vec(),
        other => panic!("{other} is about keys, and there is no example of it"),
    };
    encoded.into()
}

#[tokio::test]
async fn every_method_enforces_its_rule() {
    const FOREIGN: (&str, i64) = ("secret", 1);
    const OWN: (&str, i64) = ("b1", 2);
    let server = Server::start().await;
    let root = server.as_user("root").await;
    let user = server.as_user("user").await;
    let bad = TestCredential::Token("bad.1".into());
    let denied_with = |known: (Code, &'static str)| Some(known.1);
    for (path, rule) in rules().iter().filter(|(path, _)| !path.ends_with("/AuthDisable")) {
        if matches!(call(&server, &root, path, Bytes::new()).await, Err(status) if status.code() == Code::Unimplemented)
        {
            continue; // there is nothing behind the rule yet
        }
        for (key, id) in [FOREIGN, OWN] {
            // An earlier call may have revoked the lease.
            let grant = pb::LeaseGrantRequest { ttl: 600, id };
            let _known = server.lease().lease_grant(root.with(grant)).await;
            server.put(&root, key, id).await.expect("root");
        }
        let foreign = match rule {
            // An empty user name causes the same error as a missing login.
            StoreRule::Root if path.ends_with("/UserAdd") => {
                pb::AuthUserAddRequest { name: "new".into(), ..Default::default() }.encode_to_vec().into()
            }
            StoreRule::Public | StoreRule::User | StoreRule::Root => Bytes::new(),
            StoreRule::Keys | StoreRule::KeysOfEachMessage => request_for(path, FOREIGN.0, FOREIGN.1),
        };
        let as_credential = async |credential: &TestCredential, message: Bytes| {
            denial(path, &call(&server, credential, path, message).await)
        };
        let public = *rule == StoreRule::Public;
        let expected = |known| if public { None } else { denied_with(known) };
        assert_eq!(
            as_credential(&TestCredential::Anonymous, foreign.clone()).await,
            expected(USER_EMPTY),
            "{path} anonymously"
        );
        assert_eq!(as_credential(&bad, foreign.clone()).await, expected(INVALID_TOKEN), "{path} with a bad token");
        // Users can read only their own user and roles. An empty name belongs to another user.
        let others = path.ends_with("/UserGet") || path.ends_with("/RoleGet");
        let for_user = match rule {
            StoreRule::Public => None,
            StoreRule::User => denied_with(DENIED).filter(|_| others),
            StoreRule::Keys | StoreRule::KeysOfEachMessage | StoreRule::Root => denied_with(DENIED),
        };
        assert_eq!(as_credential(&user, foreign.clone()).await, for_user, "{path} as a user");
        if matches!(rule, StoreRule::Keys | StoreRule::KeysOfEachMessage) && !path.ends_with("/LeaseLeases") {
            let own = request_for(path, OWN.0, OWN.1);
            assert_eq!(as_credential(&user, own).await, None, "{path} as a user with the permission");
        }
        assert_eq!(as_credential(&root, foreign).await, None, "{path} as root");
    }
    let disable = "/etcdserverpb.Auth/AuthDisable";
    for (credential, expected) in
        [(TestCredential::Anonymous, denied_with(USER_EMPTY)), (user, denied_with(DENIED)), (root, None)]
    {
        let outcome = call(&server, &credential, disable, Bytes::new()).await;
        assert_eq!(denial(disable, &outcome), expected, "{credential:?}");
    }
    server.stop().await;
}

#[test]
fn maintenance_and_membership_are_never_public() {
    let public: Vec<_> =
        rules().into_iter().filter(|(_, rule)| *rule == StoreRule::Public).map(|(path, _)| path).collect();
    assert_eq!(public, ["/etcdserverpb.Auth/AuthStatus", "/etcdserverpb.Auth/Authenticate"]);
    let users =
        ["/etcdserverpb.Cluster/MemberList", "/etcdserverpb.Maintenance/Alarm", "/etcdserverpb.Maintenance/Status"];
    for (path, rule) in &rules() {
        let guarded = path.contains(".Maintenance/") || path.contains(".Cluster/");
        assert!(
            !guarded || *rule == StoreRule::Root || (*rule == StoreRule::User && users.contains(&path.as_str())),
            "{path}"
        );
    }
}

#[test]
fn every_method_of_etcd_has_a_rule() {
    for service in prost_reflect::DescriptorPool::decode(proto::ETCD_DESCRIPTORS).unwrap().services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            assert!(matches!(callers(&path), Some(Callers::Store(_))), "{path}");
        }
    }
}

#[tokio::test]
async fn identities_of_the_mesh_have_the_same_access_with_and_without_authentication() {
    use super::applications::{ADMIN, APP};
    for is_enabled in [false, true] {
        let server = Server::with(AuthConfig::default()).await;
        if is_enabled {
            server.enable().await;
        }
        server.store_grant("b", "ns/app", GrantLimits::default()).await;
        server.grant(&APP, 1).await;
        for (path, rule) in &rules() {
            let error_of = async |credential: TestCredential, message: Bytes| {
                call(&server, &credential, path, message)
                    .await
                    .err()
                    .map_or_default(|status| status.message().to_owned())
            };
            let without_grant = error_of(TestCredential::Mesh("ns", "other"), Bytes::new()).await;
            assert!(without_grant.contains("ns/other has no StoreGrant"), "{path}: {without_grant}");
            if matches!(rule, StoreRule::Public | StoreRule::User) {
                continue;
            }
            let as_viewer = error_of(TestCredential::Mesh("meshstore-system", "viewer-vera"), Bytes::new()).await;
            assert!(as_viewer.contains("is not an administrator"), "{path}: {as_viewer}");
            let denial_of = async |credential: TestCredential, message: Bytes| {
                denial(path, &call(&server, &credential, path, message).await)
            };
            if *rule == StoreRule::Root {
                assert_eq!(denial_of(APP, Bytes::new()).await, Some(DENIED.1), "{path}");
                // The first two would change the setting under test. An empty user name causes the same error as a
                // missing login.
                if !["/AuthEnable", "/AuthDisable", "/UserAdd"].iter().any(|method| path.ends_with(method)) {
                    assert_eq!(denial_of(ADMIN, Bytes::new()).await, None, "{path}");
                }
            } else if !path.contains(".Lease/") {
                assert_eq!(denial_of(APP, request_for(path, "/mesh/key", 1)).await, Some(DENIED.1), "{path}");
                assert_eq!(denial_of(APP, request_for(path, "b1", 1)).await, None, "{path}");
                assert_eq!(denial_of(ADMIN, request_for(path, "b2", 1)).await, None, "{path}");
            }
        }
        server.stop().await;
    }
}
