//! No request fails while endpoints, configuration and proxies change.

use harness::eventually;
use rustix::process::Signal;

use super::host::{Host, User, kill, signal};

/// Changes the routes of the callers of `web`, and its own listener. The number is the first argument.
const CHANGE: &str = "meshstore mesh apply -f - <<END
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: web},
 spec: {hosts: [web], http: [{timeout: 1$1m, route: [{destination: {host: web}}]}]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: web},
 spec: {action: DENY, rules: [{from: [{source: {namespaces: [other-$1]}}]}]}}
END";

const STRICT: &str =
    "{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: all}, spec: {mtls: {mode: STRICT}}}";

async fn stop_load(host: &mut Host) {
    host.served("load").await;
    host.write("stop", "");
    assert!(host.process("load").wait().success(), "{}", host.log("load"));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_survive_quick_changes_and_the_removal_of_an_endpoint() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 -- python3 web.py").await;
    host.start("load", "meshstore run --service shop -- python3 load.py web:8080");
    host.served("load").await;
    host.write("change.sh", CHANGE);
    host.run("for number in $(seq 30); do sh change.sh $number || exit; done").await.unwrap();
    host.start("next", "meshstore run --service web --version next --port 8080 -- python3 web.py");
    host.registered("web-next").await;
    host.terminate("web").await;
    stop_load(&mut host).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_service_is_captured_and_its_proxy_upgraded() {
    let Some([mut first, mut second]) = Host::several(User::Root) else { return };
    first.run("ip route add default via 10.0.0.2").await.unwrap();
    first.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012 --mtls permissive");
    first.serve("orders", "--port 8080 -- python3 web.py").await;
    second
        .join(&first.run("meshstore host add vm --service-accounts web --server 10.0.0.1:15012").await.unwrap())
        .await;
    second.run("ip route add default via 10.0.0.1 && chmod o+rx .").await.unwrap();
    let as_service = "setpriv --reuid nobody --regid nogroup --clear-groups";
    second.start("web", &format!("{as_service} python3 web.py"));
    second.start(
        "sidecar",
        "meshstore proxy sidecar --service-account web --labels app=web --capture 8080 --capture-user nobody",
    );

    let call_orders = format!("{as_service} curl --silent --max-time 5 http://orders:8080/");
    first
        .expect("meshstore run --service shop -- curl --silent --max-time 5 http://web:8080/", "python, called by shop")
        .await;
    second.expect(&call_orders, "python, called by web").await;
    second.run("curl --silent --proxy 127.0.0.1:15001 http://orders:8080/").await.expect_err("another user is not web");

    // This client has no proxy that would retry a request.
    first.start("load", "python3 load.py 10.0.0.2:8080");
    first.served("load").await;
    let entries = "meshstore mesh get workloadentries -o json | grep resourceVersion";
    let registered = first.run(entries).await.unwrap();
    second.run("mv meshstore good && cp /bin/false meshstore").await.unwrap();
    let mut proxy = second.process("sidecar").id();
    signal(proxy, Signal::USR2);
    eventually("a failed upgrade", || async { second.log("sidecar").contains("hot restart failed").then_some(()) })
        .await;
    second.run("mv good meshstore").await.unwrap();
    for upgrade in 0..2 {
        signal(proxy, Signal::USR2);
        let child = || async { second.log("sidecar").split("pid=").nth(upgrade + 1)?.lines().next()?.parse().ok() };
        proxy = eventually("the hot restart's child", child).await;
        first.served("load").await;
    }
    assert!(second.process("sidecar").wait().success());
    stop_load(&mut first).await;
    assert_eq!(first.run(entries).await.unwrap(), registered, "the workload was never deregistered");
    assert_eq!(second.run(&call_orders).await.unwrap(), "python, called by web");

    first.apply(STRICT).await;
    let plain = "curl --silent http://10.0.0.2:8080/ || echo refused";
    first.expect(plain, "refused").await;
    kill(proxy);
    second.expect("nft list tables | grep -vc meshstore-guard || true", "0").await;
    assert_eq!(first.run(plain).await.unwrap(), "refused\n", "the rules fail closed after a hot restart, too");
    second.run("meshstore proxy cleanup $(nft list tables | cut -d . -f 3)").await.unwrap();
    first.expect(plain, "python, called by anonymous").await;
}
