//! Unmodified etcd clients use the store by their mesh identity.

use super::host::{Host, User, exited};
use crate::book::{blocks, page};

const URL: &str = "http://store.meshstore-system:2379";
const ETCDCTL: &str = "etcdctl --endpoints store.meshstore-system:2379";
const COUNT_ENDPOINTS: &str = "meshstore mesh get workloadentries -n meshstore-system | grep -c 'store-.*[.]server'";

fn in_mesh(service: &str, command: &str) -> String {
    format!("meshstore run --service {service} -- {command}")
}

fn etcdctl(service: &str, arguments: &str) -> String {
    in_mesh(service, &format!("{ETCDCTL} {arguments}"))
}

/// Lets a service account write below `/NAME/`.
fn grant(name: &str, limits: &str) -> String {
    format!(
        "{{apiVersion: meshstore.io/v1, kind: StoreGrant, metadata: {{name: {name}, namespace: istio-system}}, \
         spec: {{prefix: /{name}/, writers: [default/{name}], limits: {{{limits}}}}}}}"
    )
}

async fn wait_for_server(host: &Host) {
    host.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
}

async fn one_server_with(grant: &str) -> Option<Host> {
    let mut host = Host::new(User::Nobody)?;
    host.start("server", "meshstore server");
    wait_for_server(&host).await;
    host.apply(grant).await;
    host.expect(COUNT_ENDPOINTS, "1").await;
    Some(host)
}

async fn assert_fails(host: &Host, command: &str, expected: &str) {
    let error = host.run(command).await.expect_err(command);
    assert!(error.contains(expected), "{command}: {error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_clients_use_their_prefix_without_credentials() {
    let Some(host) = one_server_with(&grant("shop", "")).await else { return };
    let task = page("tasks/store.md");
    let blocks: Vec<_> = blocks(&task).map(|(_, text)| text).collect();
    let [yaml, apply, put, read, ..] = blocks[..] else { panic!("the page has too few code blocks") };
    host.write("grant.yaml", yaml);
    host.run(apply).await.unwrap();
    host.expect(put, "OK").await;
    let response = host.run(read).await.unwrap();
    assert!(response.contains("Ymx1ZQ=="), "it lacks \"blue\" in base64: {response}");
    assert_fails(&host, &etcdctl("shop", "get --prefix /mesh/"), "permission denied").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_reaches_only_its_prefix_with_and_without_auth() {
    let Some(host) = one_server_with(&grant("shop", "")).await else { return };
    // A gRPC frame with an empty message.
    host.write("frame", "\0\0\0\0\0");
    for setup in ["true", "etcdctl user add root:secret && etcdctl user grant-role root root && etcdctl auth enable"] {
        host.run(setup).await.unwrap();
        host.expect(&etcdctl("shop", "put /shop/a 1"), "OK").await;
        let members = host.run(&etcdctl("shop", "member list")).await.unwrap();
        assert!(members.contains(URL), "{members}");
        assert_fails(&host, &etcdctl("shop", "put /bank/a 1"), "permission denied").await;
        assert_fails(&host, &etcdctl("shop", "compact 2"), "PermissionDenied").await;
        assert_fails(&host, &etcdctl("other", "get /shop/a"), "has no StoreGrant").await;
    }
    for method in [
        "istio.v1.auth.IstioCertificateService/CreateCertificate",
        "envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources",
    ] {
        let curl = "curl -si --http2-prior-knowledge -H content-type:application/grpc --data-binary @frame";
        let response = host.run(&in_mesh("shop", &format!("{curl} {URL}/{method} || true"))).await.unwrap();
        // The services themselves would reject the empty message as an invalid argument, which is status 3.
        assert!(["grpc-status: 7", "grpc-status: 12"].iter().any(|status| response.contains(status)), "{response}");
    }
    let analysis = host.run("meshstore mesh analyze 2>&1").await.unwrap();
    assert!(!analysis.contains("meshstore-system"), "{analysis}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_when_its_grant_is_deleted_or_its_identity_is_revoked() {
    let Some(mut host) = one_server_with(&grant("shop", "")).await else { return };
    host.apply(&grant("web", "")).await;
    host.expect(&etcdctl("shop", "put /shop/a first"), "OK").await;
    host.start("shop", &etcdctl("shop", "watch --rev 1 /shop/a"));
    // After a revocation, etcdctl would reconnect forever. The key is `/web/a`.
    host.write("watch.json", r#"{"create_request":{"key":"L3dlYi9h"}}"#);
    host.start("web", &in_mesh("web", &format!("curl -sSN -d @watch.json {URL}/v3/watch")));
    host.printed("shop", "/shop/a\nfirst").await;
    host.printed("web", "\"created\"").await;

    host.run("meshstore mesh delete storegrant shop -n istio-system").await.unwrap();
    exited(host.pid("shop")).await;
    host.run("etcdctl put /web/a 1").await.unwrap();
    host.printed("web", "\"events\"").await;
    host.run("meshstore identity revoke default/web --reason test").await.unwrap();
    exited(host.pid("web")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_holds_while_the_leader_is_killed() {
    const SERVER: &str = "meshstore server --data-dir data --initial-cluster-state existing";
    let Some(mut hosts) = Host::several::<3>(User::Nobody) else { return };
    hosts[0].set_variable("MESHSTORE_CONFIG", "contexts");
    let joins = hosts[0]
        .run("meshstore cluster bootstrap --name member-1 --advertise 10.0.0.1 --data-dir data --context test")
        .await
        .unwrap();
    hosts[0].set_variable("MESHSTORE_CONTEXT", "test");
    hosts[0].start("server", SERVER);
    wait_for_server(&hosts[0]).await;
    hosts[0].apply(&grant("shop", "")).await;
    for (index, join) in (1_usize..).zip(joins.lines()) {
        hosts[index].run(&format!("{join} --data-dir data")).await.unwrap();
        hosts[index].start("server", SERVER);
        hosts[0].expect(COUNT_ENDPOINTS, &(index + 1).to_string()).await;
    }
    hosts[0].start("holder", &etcdctl("shop", "lock --ttl 10 /shop/lock"));
    hosts[0].printed("holder", "/shop/lock/").await;
    let get_holder = etcdctl("shop", "get --prefix --keys-only /shop/lock/");
    let holder = hosts[0].run(&get_holder).await.unwrap();
    // The holder's lease is shorter than this one. So it outlives this one only if the new leader gets its keep-alives.
    let lease = hosts[0].run(&etcdctl("shop", "lease grant 15 | cut -d ' ' -f 2")).await.unwrap();

    let row = hosts[0].run("meshstore cluster members | grep -w leader").await.unwrap();
    let leader = ["member-1", "member-2", "member-3"].iter().position(|name| row.contains(name)).unwrap();
    hosts[leader].process("server").kill();
    hosts[0].expect(COUNT_ENDPOINTS, "2").await;
    hosts[0].expect(&etcdctl("shop", &format!("lease timetolive {} | grep -o expired", lease.trim())), "expired").await;
    assert_eq!(hosts[0].run(&get_holder).await.unwrap(), holder);
    assert!(hosts[0].process("holder").exit_status().is_none(), "etcdctl has lost its session");

    hosts[leader].start("restarted", SERVER);
    hosts[0].expect(COUNT_ENDPOINTS, "3").await;
}

/// Writes on four connections as fast as it can. Prints each limit that it reaches, and its progress.
const FLOOD: &str = r"import base64, http.client, itertools, json, re, threading
def flood():
    connection = http.client.HTTPConnection('store.meshstore-system', 2379)
    reached = set()
    for count in itertools.count():
        key = base64.b64encode(b'/shop/%d' % (count % 100)).decode()
        connection.request('POST', '/v3/kv/put', json.dumps({'key': key, 'value': 'AAAA' * 5000}))
        for limit in set(re.findall(r'spec\.limits\.\w+', connection.getresponse().read().decode())) - reached:
            reached.add(limit)
            print(limit, flush=True)
        if count % 100 == 0:
            print('served', flush=True)
for _ in range(4):
    threading.Thread(target=flood).start()
";

#[tokio::test(flavor = "multi_thread")]
async fn the_mesh_works_while_an_application_writes_at_its_limits() {
    let Some(mut host) = one_server_with(&grant("shop", "bytes: 200000, writesPerSecond: 20")).await else { return };
    host.expect(&etcdctl("shop", "put /shop/a 1"), "OK").await;
    host.write("flood.py", FLOOD);
    host.start("flood", &in_mesh("shop", "python3 flood.py"));
    host.printed("flood", "spec.limits.writesPerSecond").await;
    host.printed("flood", "spec.limits.bytes").await;
    for name in ["a", "b", "c"] {
        host.apply(&grant(name, "")).await;
        // The CA signs a certificate for each new proxy.
        host.run(&etcdctl(name, &format!("put /{name}/key 1"))).await.unwrap();
    }
    host.served("flood").await;
}
