//! A workload reaches neither the keys nor the loopback of its host, and other users do not get its identity.

use harness::eventually;

use super::{AS_SERVICE, PEER, get, host_and_external_client, start_sidecar};
use crate::run::host::{Host, USERS, User};

/// Prints each path by which it can read a secret of the directory in which it runs.
const SECRET_SCAN: &str = r#"
search() {
    for secret in credentials default.meshstore host state token extra; do
        grep -rls . "$1/$secret"
    done
}
search .
search "$PWD"
for process in /proc/[0-9]*; do
    # Other tests have processes, too. Their programs of root are open to ours, and hide other directories.
    cmp -s "$process/cwd/marker" marker || continue
    search "$process/cwd"
    search "$process/root$PWD"
done
echo searched"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_reads_no_key_and_no_token() {
    for user in USERS {
        let Some(mut host) = Host::new(user) else { return };
        host.start("server", "meshstore server");
        let add = "meshstore host add vm --service-accounts web";
        host.join(&eventually("a join token", || async { host.run(add).await.ok() }).await).await;
        host.write("secret_scan.sh", SECRET_SCAN);
        host.run("pwd > marker && echo secret > extra && meshstore cluster token create default/shop --labels app=shop > token")
            .await
            .unwrap();
        assert!(host.run("sh secret_scan.sh").await.unwrap().contains("credentials/admin.key"), "outside the mesh");
        let run = "meshstore run --service shop --trust-bundle credentials/ca.crt --token-file token --state-dir state --hide extra";
        assert_eq!(host.run(&format!("{run} -- sh secret_scan.sh")).await.unwrap(), "searched\n", "{user:?}");
        if user == User::Nobody {
            let unmount = "umount credentials; unshare -Urm sh -c 'umount credentials; mount --bind . /mnt; cat /mnt/credentials/* credentials/*'";
            host.write("unmount.sh", unmount);
            let printed = host.run("meshstore run --service shop -- sh unmount.sh 2>&1; true").await.unwrap();
            assert!(printed.contains("umount") && !printed.contains("BEGIN"), "{printed}");
        }
        let inside =
            host.run("cd credentials && meshstore run --credentials . --service shop -- true").await.unwrap_err();
        assert!(inside.contains("is hidden from it"), "{inside}");
    }
}

/// An administrator opens one port of the host's loopback.
const ENTRY: &str = "{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: local},
 spec: {hosts: [local.test], ports: [{number: 8001, name: http, protocol: HTTP}], resolution: STATIC, endpoints: [{address: 127.0.0.1}]}}";

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_does_not_reach_the_loopback_of_its_host() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.write("peer.py", PEER);
    host.start("local", "python3 peer.py 127.0.0.1 8001");
    host.expect(&get("http://127.0.0.1:8001/"), "127.0.0.1").await;
    host.write(
        "attempts.sh",
        "for host in 127.0.0.1 127.0.0.2 localhost 0.0.0.0 [::ffff:127.0.0.1] [::ffff:0.0.0.0] [::1] [::]; do
            for way in '' --proxytunnel; do
                curl --silent --globoff --proxy 127.0.0.1:4 $way --output /dev/null --write-out '%{http_code}\\n' http://$host:8001/
            done
            curl --silent --globoff --header \"Host: $host:8001\" --write-out '%{http_code}\\n' http://127.0.0.1:4/
        done
        echo done",
    );
    // Port 4 is that of the proxy's listener.
    let printed = host.run("meshstore run --service shop -- sh attempts.sh").await.unwrap();
    assert!(!printed.contains("200") && printed.matches("000").count() == 24, "{printed}");
    host.apply(ENTRY).await;
    host.expect("meshstore run --service shop -- curl --silent http://local.test:8001/", "127.0.0.1").await;
    // An editor may name a host whose DNS records it controls. RFC 6761 puts this one on loopback.
    host.apply(&ENTRY.replace("STATIC", "DNS").replace("127.0.0.1", "trick.localhost")).await;
    // The host has no endpoint then, so the connection is refused: curl exits with 7.
    host.expect("meshstore run --service shop -- curl --silent http://local.test:8001/; echo $?", "7").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_user_cannot_use_the_identity_of_an_outbound_port() {
    let Some([mut host, _outside]) = host_and_external_client().await else { return };
    host.serve("web", "--port 8080 -- python3 web.py").await;
    start_sidecar(
        &mut host,
        "shop",
        "--http-outbound 15001 --tcp-outbound 127.0.0.1:15002=web:8080 --outbound-user 1234",
    )
    .await;
    for call in [get("--proxy 127.0.0.1:15001 http://web:8080/"), get("http://127.0.0.1:15002/")] {
        let call = format!("sh -c '{call}' | cut -d , -f 1");
        host.expect(&call, "python").await;
        host.expect(&format!("setpriv --reuid 1234 --regid 1234 --clear-groups {call}"), "python").await;
        assert_eq!(host.run(&format!("{AS_SERVICE} {call}")).await.unwrap(), "closed\n", "{call}");
    }
    assert!(host.log("shop").contains("--outbound-user"), "{}", host.log("shop"));
    let as_the_proxy = get("--proxy 127.0.0.1:15001 http://127.0.0.1:15002/");
    assert_eq!(host.run(&as_the_proxy).await.unwrap(), "closed\n", "an --outbound-user could impersonate root");
}

/// Connects to `db` through the outbound port of its first argument, and prints `open` if `db` responds.
const CONNECT: &str = "import socket, sys
connection = socket.create_connection(('127.0.0.1', int(sys.argv[1])))
connection.sendall(b'listen\\n')
assert connection.recv(1) == b'!'
print('open', flush=True)
";

#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_serves_no_other_user() {
    let Some([mut host, _outside]) = host_and_external_client().await else { return };
    let envoy = format!("--envoy {}", harness::tools().join("envoy").display());
    host.write("connect.py", CONNECT);
    host.start("app", "python3 transparency.py serve");
    host.apply(
        "{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{name: tcp, port: 7001}]}}",
    )
    .await;
    start_sidecar(&mut host, "db", &format!("--inbound tcp=10.0.0.1:9001:7001:tcp {envoy}")).await;
    start_sidecar(&mut host, "shop", &format!("--tcp-outbound 127.0.0.1:9002=db:7001 {envoy}")).await;
    let call = "timeout 2 python3 connect.py 9002 2>/dev/null | grep open || echo closed";
    host.expect(call, "open").await;
    assert_eq!(host.run(&format!("{AS_SERVICE} {call}")).await.unwrap(), "closed\n");
    assert!(host.log("shop").contains("--outbound-user"), "{}", host.log("shop"));
    let as_root = format!("timeout 5 meshstore proxy sidecar --http-outbound 15001 --outbound-user 1234 {envoy}");
    let refusal = host.run(&format!("{as_root} 2>&1; true")).await.unwrap();
    assert!(refusal.contains("loopback as root"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_cannot_claim_the_address_of_a_server_that_another_namespace_calls() {
    let Some([mut host, mut outside]) = host_and_external_client().await else { return };
    outside.start("db", "python3 peer.py 0.0.0.0 8001");
    host.expect(&get("http://10.0.0.2:8001/"), "10.0.0.1").await;
    host.start("web", "meshstore run -n team --service web --port 8002 -- python3 peer.py 0.0.0.0 8002");
    host.start(
        "liar",
        "meshstore run -n team --service liar --port 8001 --address 10.0.0.2 -- python3 peer.py 0.0.0.0 8001",
    );
    host.expect("meshstore mesh get workloadentries -n team | grep -c 10.0.0.", "2").await;
    let calls = format!("{}; echo; {}", get("http://web.team:8002/"), get("http://10.0.0.2:8001/"));
    host.expect(&format!("meshstore run --service shop -- sh -c '{calls}'"), "10.0.0.1\n10.0.0.1").await;
}
