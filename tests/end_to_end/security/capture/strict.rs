//! A new mesh requires mutual TLS, by a policy that is written once.

use harness::eventually;

use super::get;
use crate::run::host::{Host, User};

const MODES: &str =
    "meshstore mesh get peerauthentications -A -o yaml > policies && grep -c STRICT policies || test -e policies";

#[tokio::test(flavor = "multi_thread")]
async fn a_new_mesh_rejects_plaintext_until_its_policy_is_deleted() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 -- python3 web.py").await;
    host.expect("meshstore run --service shop -- curl --silent http://web:8080/", "python, called by shop").await;
    let plain = get("http://127.0.0.1:8080/");
    assert_eq!(host.run(&plain).await.unwrap(), "closed\n");

    host.write("other.yaml", "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: other, namespace: istio-system}, spec: {rules: [{}]}}");
    let pruned = host.run("meshstore mesh apply -f other.yaml --prune --all 2>&1").await.unwrap();
    assert!(pruned.contains("keeps PeerAuthentication istio-system/default"), "{pruned}");
    host.expect(MODES, "1").await;

    host.run("meshstore mesh delete peerauthentication default -n istio-system").await.unwrap();
    host.expect(&plain, "python, called by anonymous").await;
    host.terminate("server").await;
    let again = host.run("meshstore cluster bootstrap --mtls strict 2>&1").await.unwrap();
    assert!(again.contains("--mtls has no effect"), "{again}");
    host.start("server", "meshstore server");
    host.expect(MODES, "0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bootstrap_that_is_killed_never_leaves_a_permissive_mesh() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    // Kill the bootstrap later and later. Each attempt resumes the interrupted one, and gets further.
    let attempts =
        "for ms in $(seq 20 10 9000); do timeout -s KILL ${ms}e-3 meshstore cluster bootstrap && exit; done; exit 1";
    host.run(attempts).await.unwrap();
    host.start("server", "meshstore server");
    eventually("the server", || async { host.run("meshstore mesh status").await.ok() }).await;
    assert_eq!(host.run(MODES).await.unwrap(), "1\n");
}
