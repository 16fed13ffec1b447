//! `meshstore doctor` on a host before it joins, after it has joined, after its removal, and without its server.

use crate::run::host::{Host, User};

const CONFIDENTIAL: &str = "
apiVersion: v1
kind: Secret
metadata: {name: password}
stringData: {password: hunter2}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: billing, annotations: {note: hunter2}}
spec:
  hosts: [billing]
  http:
  - match: [{headers: {x-admin: {exact: hunter2}}, queryParams: {key: {exact: hunter2}}}]
    headers: {request: {set: {authorization: Bearer hunter2, x-partner: hunter2}}}
    rewrite: {uri: '/?key=hunter2'}
    route: [{destination: {host: billing}}]
";

#[tokio::test(flavor = "multi_thread")]
async fn each_fault_is_found_and_the_bundle_has_no_secret() {
    let Some([mut server, mut host]) = Host::several(User::Nobody) else { return };
    let assert_has = |output: &str, expected: &str| assert!(output.contains(expected), "{expected}:\n{output}");
    assert_has(&host.run("meshstore doctor").await.unwrap(), "the ports of a server are free");

    server.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012");
    let add = "meshstore host add vm --service-accounts web --advertise 10.0.0.1:15012";
    let join = harness::eventually("the host is added", || async { server.run(add).await.ok() }).await;
    assert_has(&server.run("meshstore doctor").await.unwrap(), "the host vm has no valid certificate");
    assert_has(&server.run("cd / && meshstore doctor").await.unwrap(), "cannot listen on port 15012");
    host.join(&join).await;
    assert_has(&host.run("meshstore doctor").await.unwrap(), "10.0.0.1:15012 accepts mutual TLS");

    server.apply(CONFIDENTIAL).await;
    let bundle = server.run("meshstore doctor --bundle report.json > /dev/null && cat report.json").await.unwrap();
    assert_has(&bundle, "not highly available");
    assert_has(&bundle, "x-partner");
    assert!(!bundle.contains("hunter2") && !bundle.contains("PRIVATE KEY"), "{bundle}");

    server.run("meshstore host remove vm").await.unwrap();
    assert_has(&host.run("! meshstore doctor").await.unwrap(), "mutual TLS with 10.0.0.1:15012 fails");
    server.terminate("server").await;
    assert_has(&host.run("! meshstore doctor").await.unwrap(), "cannot connect to 10.0.0.1:15012");
    assert_has(&server.run("! meshstore doctor --server unknown.invalid").await.unwrap(), "cannot resolve the server");
}
