//! Upgrades a mesh under load from the binary that `MESHSTORE_PREVIOUS_RELEASE` names, as `docs/operations/upgrade.md`
//! says.

use harness::{eventually, meshstore, previous_release};
use types::Release;

use super::host::{Host, User};

const AS_SERVICE: &str = "setpriv --reuid nobody --regid nogroup --clear-groups";

const INGRESS: &str = "{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: public},
 spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 8000, name: http, protocol: HTTP}, hosts: ['*']}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: public},
 spec: {hosts: ['*'], gateways: [public], http: [{route: [{destination: {host: captured}}]}]}}";

/// The clients of the host that begins with the previous release, and of the one that begins with this release.
const OLD_CLIENTS: [&str; 2] = ["old-to-new", "sidecar-to-old"];
const NEW_CLIENTS: [&str; 3] = ["new-to-old", "new-to-sidecar", "to-gateway"];

struct Mesh {
    servers: [Host; 3],
    old: Host,
    new: Host,
}

impl Mesh {
    /// Repeats an administrator's command until it succeeds.
    async fn admin(&self, command: &str) -> String {
        eventually(command, || async { self.servers[0].run(&format!("meshstore {command}")).await.ok() }).await
    }

    /// Starts a server, and waits until it serves proxies and the cluster accepts a write.
    async fn start_server(&mut self, at: usize, more_flags: &str) {
        let flags = "--data-dir data --initial-cluster-state existing --listen-mesh-addr 0.0.0.0:15012";
        self.servers[at].start("server", &format!("meshstore server {flags} {more_flags}"));
        self.servers[at].printed("server", "control plane port is open").await;
        self.admin("put key value").await;
    }

    async fn start_cluster(&mut self) {
        let flags = "--data-dir data --credentials-dir credentials --initial-advertise-peer-urls https://10.0.0.1:2380";
        self.admin(&format!("cluster bootstrap --name server-0 {flags}")).await;
        self.start_server(0, "").await;
        for at in 1..3 {
            let added = self.admin(&format!("cluster add server-{at} --server 10.0.0.1:15012")).await;
            let join = added.lines().find(|line| line.contains("cluster join")).unwrap();
            self.servers[at].run(&format!("{join} --data-dir data")).await.unwrap();
            self.start_server(at, "").await;
        }
    }

    async fn start_workloads(&mut self) {
        let grant =
            "--service-accounts old,new,captured,shop,gateway --labels istio=ingressgateway --server 10.0.0.1:15012";
        self.old.join(&self.admin(&format!("host add old {grant}")).await).await;
        self.new.join(&self.admin(&format!("host add new {grant}")).await).await;
        let Self { servers: [admin, ..], old, new } = self;
        old.run("ip route add default via 10.0.0.1 && chmod o+rx .").await.unwrap();
        old.start("service", &format!("{AS_SERVICE} python3 web.py"));
        let capture = "--service-account captured --labels app=captured --capture 8080 --capture-user nobody";
        old.start("sidecar", &format!("meshstore proxy sidecar {capture}"));
        old.start("old", "meshstore run --service old --port 8080 --proxy-ports 20000 -- python3 web.py");
        new.start("new", "meshstore run --service new --port 8080 -- python3 web.py");
        admin.apply(INGRESS).await;
        old.start(
            "gateway",
            "meshstore proxy gateway --service-account gateway --labels istio=ingressgateway --admin 127.0.0.1:14000",
        );
        new.expect("curl --silent http://10.0.0.4:8000/", "python, called by gateway").await;
        for service in ["old", "new"] {
            old.expect(&format!("{AS_SERVICE} curl --silent http://{service}:8080/"), "python, called by captured")
                .await;
        }

        old.start("old-to-new", "meshstore run --service shop -- python3 load.py new:8080");
        old.start("sidecar-to-old", &format!("{AS_SERVICE} python3 load.py old:8080"));
        new.start("new-to-old", "meshstore run --service shop -- python3 load.py old:8080");
        new.start("new-to-sidecar", "meshstore run --service shop -- python3 load.py captured:8080");
        new.start("to-gateway", "python3 load.py 10.0.0.4:8000");
    }

    /// Waits until each client has made progress, without a failed request.
    async fn served(&self) {
        for (host, clients) in [(&self.old, &OLD_CLIENTS[..]), (&self.new, &NEW_CLIENTS[..])] {
            for client in clients {
                host.served(client).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of the previous release in MESHSTORE_PREVIOUS_RELEASE"]
async fn a_mesh_is_upgraded_from_the_previous_release_without_a_failed_request() {
    let previous = previous_release();
    let [a, b, c, old, new] = Host::several(User::Root).expect("network namespaces, which need root");
    for host in [&a, &b, &c, &old] {
        host.upgrade(previous);
    }
    let mut mesh = Mesh { servers: [a, b, c], old, new };
    mesh.start_cluster().await;
    mesh.start_workloads().await;
    mesh.served().await;

    for at in 0..3 {
        mesh.servers[at].upgrade(meshstore());
        if at == 0 {
            // The command has this release, and all servers still have the previous one.
            assert!(mesh.admin("mesh status").await.contains("gateway"));
            assert!(mesh.admin("mesh graph").await.contains("captured"));
        }
        mesh.servers[at].terminate("server").await;
        // Each member adopts an external key-encryption key with its upgrade.
        mesh.servers[at].run("test -e data/ca.kek && openssl rand -base64 32 > kek").await.unwrap();
        mesh.start_server(at, "--kek-file kek").await;
        assert_eq!(mesh.servers[at].run("find data -name ca.kek -o -name 'root.key*'").await.unwrap().trim(), "");
        mesh.served().await;
    }
    let version = format!("cluster version {}", Release::CURRENT);
    mesh.servers[0].expect(&format!("meshstore cluster probe | grep -o '{version}'"), &version).await;

    // The old proxies get certificates, endpoints and routes from the new servers.
    mesh.old.start("next", "meshstore run --service old --version next --port 8080 -- python3 web.py");
    mesh.servers[0].registered("old-next").await;
    mesh.old.terminate("old").await;
    mesh.servers[0].write("changed.yaml", &INGRESS.replace("{route:", "{timeout: 5m, route:"));
    mesh.admin("mesh apply --wait -f changed.yaml").await;
    mesh.served().await;

    // The sidecar, the gateway, the service and its client `old-to-new`.
    mesh.old.upgrade(meshstore());
    let reloaded = mesh.old.run("meshstore proxy reload --all -o json").await.unwrap();
    assert_eq!(reloaded.matches("newVersion").count(), 4, "{reloaded}");
    mesh.served().await;

    // A reload also rolls a proxy back, whichever release has started it.
    for host in [&mesh.old, &mesh.new] {
        host.upgrade(previous);
        host.run("meshstore proxy reload --all").await.unwrap();
        mesh.served().await;
    }
}
