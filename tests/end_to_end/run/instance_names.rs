//! The name of an instance, `INSTANCE.SERVICE`, while it stops, is replaced or has yet to start, and the addresses
//! behind it.

use harness::{Requirement, eventually, skip};
use types::virtual_ip;

use super::{
    host::{Host, User},
    transparency::two_hosts,
};

const NGINX: &str = "daemon off; pid nginx.pid; error_log stderr; events {}
http { access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  upstream web { server one.web:8080; server two.web:8080 backup; }
  server { listen 8000; location / { proxy_pass http://web; } } }";

const NAMES: &str = "meshstore mesh get instancenames -o name | sed 's,.*/,,' | xargs";

/// Prints whether a new application resolves the name.
fn resolves(name: &str) -> String {
    format!("meshstore run --service shop -- sh -c 'getent hosts {name} >/dev/null && echo yes || echo no'")
}

#[tokio::test(flavor = "multi_thread")]
async fn nginx_starts_while_its_upstream_is_stopped_and_reaches_it_later() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    if let Err(error) = host.run("/usr/sbin/nginx -v").await {
        return skip(Requirement::NGINX, &error);
    }
    host.start("server", "meshstore server");
    host.serve("web", "--name one --port 8080 -- python3 web.py").await;
    host.write("index.html", "the backup");
    host.start("two", "meshstore run --service web --name two --port 8080 -- python3 -m http.server 8080");
    host.registered("two").await;
    host.terminate("web").await;
    host.terminate("server").await;
    host.start("server", "meshstore server");

    host.write("nginx.conf", NGINX);
    host.serve("front", "--port 8000 -- /usr/sbin/nginx -e stderr -p . -c nginx.conf").await;
    let call = "meshstore run --service shop -- curl --silent http://front:8000/";
    host.expect(call, "the backup").await;
    host.serve("web", "--name one --port 8080 -- python3 web.py").await;
    host.expect(call, "python, called by front").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_lasts_until_it_is_evicted_or_its_service_is_deleted() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server --limit stopped-instance-names-max=1");
    host.serve("web", "--port 8080 -- python3 web.py").await;
    host.apply("{apiVersion: meshstore.io/v1, kind: InstanceName, metadata: {name: applied.web}}").await;
    for name in ["one", "two", "three"] {
        host.start(name, &format!("meshstore run --service web --name {name} --port 8080 -- python3 web.py"));
        host.registered(name).await;
        if name != "three" {
            host.terminate(name).await;
        }
    }
    host.expect(NAMES, "applied.web three.web two.web").await;
    for (name, expected) in [("applied.web", "yes"), ("two.web", "yes"), ("one.web", "no")] {
        host.expect(&resolves(name), expected).await;
    }

    let peers = "{apiVersion: v1, kind: Service, metadata: {name: peers},
     spec: {clusterIP: None, selector: {app: web}, ports: [{port: 8080}]}}";
    host.apply(peers).await;
    host.expect(NAMES, "applied.web three.peers three.web two.web").await;
    host.terminate("three").await;
    host.expect(&resolves("three.peers"), "yes").await;
    // The headless Service itself has the running instances only.
    host.expect("meshstore run --service shop -- getent hosts peers | wc -l", "1").await;
    // Applying a copy of the `InstanceName` resources must not make them outlive their Service.
    host.run("meshstore mesh get instancenames -o yaml | meshstore mesh apply -f -").await.unwrap();
    host.run("meshstore mesh delete service peers").await.unwrap();
    host.expect(NAMES, "applied.web three.web two.web").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_retries_its_name_without_a_backoff() {
    /// The attempts to wait for. With an exponential backoff, the replacement would exit before making this many.
    const ATTEMPTS: usize = 16;
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--name one --port 8080 -- python3 web.py").await;
    host.write("index.html", "the replacement");
    let replacement = "meshstore run --service web --name one --port 8080 -- python3 -m http.server 8080";
    host.start("next", &format!("env MESHSTORE_LOG_LEVEL=warn,meshstore_agent::register=debug {replacement}"));
    let has_retried = || async { (host.log("next").matches("still in use").count() >= ATTEMPTS).then_some(()) };
    eventually("many attempts", has_retried).await;
    host.terminate("web").await;
    host.expect("meshstore run --service shop -- curl --silent http://one.web:8080/", "the replacement").await;
}

/// An application may call an address that another one has resolved, as a client of Redis Sentinel does.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_from_another_application_stays_in_the_mesh() {
    let Some([mut first, mut second]) = two_hosts(User::Root).await else { return };
    first.serve("web", "--name one --port 8080 -- python3 web.py").await;
    // What passes through to a virtual IP arrives here, as it would at a default gateway.
    second.run("ip route add local 240.0.0.0/4 dev lo").await.unwrap();
    second.write("index.html", "outside");
    second.start("outside", "python3 -m http.server 8080");
    second.expect("curl --silent http://240.1.2.3:8080/", "outside").await;
    second.expect("meshstore run --service shop -- getent hosts one.web | cut -d ' ' -f 1", "10.0.0.1").await;
    let host = "web.default.svc.cluster.local";
    let virtual_ips = [virtual_ip::of(host), virtual_ip::of(&virtual_ip::instance_key("one", host))];
    let addresses: Vec<_> = virtual_ips.iter().map(ToString::to_string).chain(["10.0.0.1".to_owned()]).collect();
    // Without preloaded hosts, a sidecar uses on-demand xDS as in a large mesh.
    for preloaded in [50, 0] {
        let run = format!("meshstore run --service shop --limit preloaded-hosts-max={preloaded} --");
        let call = async |address: &str| second.run(&format!("{run} curl -sS http://{address}:8080/")).await;
        for address in &addresses {
            assert_eq!(call(address).await.as_deref(), Ok("python, called by shop"), "{address}, {preloaded}");
        }
        assert_eq!(call("10.0.0.2").await.as_deref(), Ok("outside"));
        let unknown = call("240.1.2.3").await.unwrap_err();
        assert!(unknown.contains("(7)"), "{unknown}");
    }
}

/// Calls two destinations and looks up a third at its start. Calls these and two more after the file `down` appears.
const CALLS: &str = r#"call() { for to; do curl --fail --silent --output /dev/null $to:8080; echo "$to=$?"; done; }
getent hosts looked-up >/dev/null
echo first $(call web 10.0.0.2)
until [ -e down ]; do sleep 0.1; done
echo later $(call web looked-up 10.0.0.2 10.1.0.9 10.0.0.9)"#;

#[tokio::test(flavor = "multi_thread")]
async fn what_was_called_before_the_mesh_grew_works_without_the_control_plane() {
    let Some([mut first, mut second]) = two_hosts(User::Root).await else { return };
    first.serve("web", "--port 8080 -- python3 web.py").await;
    first.serve("looked-up", "--port 8080 -- python3 web.py").await;
    second.run("ip address add 10.0.0.9/32 dev lo && ip address add 10.1.0.9/32 dev lo").await.unwrap();
    second.start("outside", "python3 -m http.server 8080");
    second.expect("curl --silent --output /dev/null --write-out '%{http_code}' 10.0.0.2:8080", "200").await;
    second.write("calls.sh", CALLS);
    let flags = "--limit preloaded-hosts-max=2 --state-dir state";
    second.start("client", &format!("meshstore run --service shop {flags} -- sh calls.sh"));
    second.printed("client", "first web=0 10.0.0.2=0").await;

    let tables = r"http_proxy/\(10.0.0.2\|\(web\|looked-up\).default.svc.cluster.local\)";
    let subscribed =
        format!("test -s state/configuration.pb && grep -ao '{tables}' state/configuration.pb | sort -u | wc -l");
    second.expect(&subscribed, "0").await;
    first.apply("{apiVersion: v1, kind: Service, metadata: {name: other}, spec: {ports: [{port: 80}]}}").await;
    second.expect(&subscribed, "3").await;
    first.terminate("server").await;
    second.write("down", "");
    second.printed("client", "later").await;
    // Only a new address next to those of workloads may be an instance's.
    let log = second.log("client");
    assert!(log.contains("later web=0 looked-up=0 10.0.0.2=0 10.1.0.9=0 10.0.0.9=7"), "{log}");
}
