//! The names and labels that a workload may use, and its errors when it cannot join.

use std::{
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
};

use harness::{Mesh, Process, eventually, free_port, meshstore};

/// A sidecar that registers an app on a port of its own.
struct Sidecar {
    process: Process,
    _app: TcpListener,
}

impl Sidecar {
    /// `service_account`: in namespace `default`; also the name of the state directory, unless `flags` give another.
    fn start(mesh: &Mesh, log: &str, service_account: &str, token: &Path, flags: &[&str]) -> Self {
        let (app, inbound, admin): (_, SocketAddr, _) =
            (TcpListener::bind("127.0.0.1:0").unwrap(), free_port(), free_port());
        let app_port = app.local_addr().unwrap().port();
        let defaults = [
            ("server", mesh.address().to_string()),
            ("trust-bundle", mesh.trust_bundle().to_str().unwrap().to_owned()),
            ("token-file", token.to_str().unwrap().to_owned()),
            ("service-account", service_account.to_owned()),
            ("inbound", format!("http={inbound}:{app_port}")),
            ("admin", admin.to_string()),
            ("state-dir", mesh.path(&format!("{log}-state"))),
        ];
        let given = |flag: &str| flags.contains(&format!("--{flag}").as_str());
        let defaults = defaults.into_iter().filter(|(flag, _)| !given(flag));
        let defaults = defaults.flat_map(|(flag, value)| [format!("--{flag}"), value]);
        let args = ["proxy", "sidecar"].map(str::to_owned).into_iter().chain(defaults);
        let args = args.chain(flags.iter().map(|flag| (*flag).to_owned()));
        let dir = PathBuf::from(mesh.path(""));
        Self { process: Process::start(log, meshstore(), args, &dir), _app: app }
    }

    /// Waits until its log has this text.
    async fn wait_for_log(&self, text: &str) {
        eventually(text, || async { self.process.log().contains(text).then_some(()) }).await;
    }

    /// Waits until it exits with a failure, which its last lines explain.
    async fn fails(mut self) -> String {
        let process = std::cell::RefCell::new(&mut self.process);
        let status = eventually("the sidecar exits", || async { process.borrow_mut().exit_status() }).await;
        assert!(!status.success());
        self.process.log()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_gets_the_identity_of_its_token() {
    let mesh = Mesh::start(&["orders"]).await;
    let token = mesh.create_token("default/stock", &[]).await;
    let log = Sidecar::start(&mesh, "spoofing", "stock", &token, &["--labels", "app=orders"]).fails().await;
    assert!(log.contains("meshstore cluster token create default/stock --labels app=orders"), "{log}");
    // The certificate remains, and an unrestricted label needs no binding.
    let flags = ["--labels", "app=stock,version=v1", "--state-dir", &mesh.path("spoofing-state")];
    let honest = Sidecar::start(&mesh, "honest", "stock", &token, &flags);
    honest.wait_for_log("workload registered").await;

    let token = mesh.create_token("default/stock", &["--labels", "app=orders,tier=gold"]).await;
    let gold = Sidecar::start(&mesh, "gold", "stock", &token, &["--name", "gold", "--labels", "app=orders,tier=gold"]);
    gold.wait_for_log("workload registered").await;

    // Another proxy cannot use the directory of a running one, nor that of another service account.
    let token = mesh.create_token("default/shop", &[]).await;
    let flags = ["--state-dir", &mesh.path("gold-state")];
    let log = Sidecar::start(&mesh, "same-state-dir", "shop", &token, &flags).fails().await;
    assert!(log.contains("another proxy uses") && log.contains("give this one another --name"), "{log}");
    drop(gold);
    let log = Sidecar::start(&mesh, "other-service-account", "shop", &token, &flags).fails().await;
    assert!(log.contains("/sa/stock, and this proxy is ") && log.contains("its own --state-dir"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_token_makes_the_proxy_exit() {
    let mesh = Mesh::start(&[]).await;
    let token = mesh.create_token("default/orders", &[]).await;
    let log = Sidecar::start(&mesh, "shop", "shop", &token, &[]).fails().await;
    assert!(log.contains("this join token is for spiffe://cluster.local/ns/default/sa/orders"), "{log}");
    let orders = Sidecar::start(&mesh, "orders", "orders", &token, &["--name", "orders-v1"]);
    orders.wait_for_log("workload registered").await;

    let log = Sidecar::start(&mesh, "again", "orders", &token, &[]).fails().await;
    let file = token.display();
    let expected = format!(
        "the token in {file} was used, has expired or was revoked; make another: meshstore cluster token create default/orders > {file}"
    );
    assert!(log.contains(&expected), "{log}");

    // Of two workloads with the same name, the first one keeps it.
    let other = mesh.create_token("default/orders", &[]).await;
    let start_copy = || Sidecar::start(&mesh, "copy", "orders", &other, &["--name", "orders-v1"]);
    let error = "the name default/orders-v1.orders belongs to the workload at 127.0.0.1:";
    for _ in 0..3 {
        let mut copy = start_copy();
        copy.wait_for_log(error).await;
        copy.process.terminate();
        assert!(copy.process.wait().success(), "a sidecar that is not registered stops in the same way");
    }
    let copy = start_copy();
    eventually("the status names the problem", || async {
        mesh.mesh(&["status"]).await.ok()?.contains(&format!("not registered: {error}")).then_some(())
    })
    .await;
    drop(orders);
    copy.wait_for_log("workload registered").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workload_names_are_scoped_to_their_service_account() {
    let mesh = Mesh::start(&["client", "web"]).await;
    let start = |service_account: &str| {
        Sidecar::start(
            &mesh,
            service_account,
            service_account,
            &mesh.token_file(service_account),
            &["--name", "web-v1"],
        )
    };
    let client = start("client");
    client.wait_for_log("workload registered").await;
    let web = start("web");
    web.wait_for_log("workload registered").await;
    let entries = mesh.mesh(&["get", "workloadentries"]).await.unwrap();
    assert!(entries.contains("web-v1.client") && entries.contains("web-v1.web"), "{entries}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_sidecar_needs_a_new_token() {
    let mesh = Mesh::start(&["orders"]).await;
    let token = mesh.token_file("orders");
    let orders = Sidecar::start(&mesh, "orders", "orders", &token, &[]);
    orders.wait_for_log("workload registered").await;
    let admin = ["identity", "revoke"];
    mesh.command(admin[0], &[admin[1], "default/orders", "--reason", "host was stolen"]).await.unwrap();
    let log = orders.fails().await;
    assert!(log.contains("the certificate of this proxy was revoked, so it needs a new join token"), "{log}");
    assert!(log.contains("make another: meshstore cluster token create default/orders"), "{log}");

    // While a proxy is stopped, it is not notified of its revocation.
    let state = mesh.path("orders-state");
    let flags = ["--state-dir", &*state];
    let token = mesh.create_token("default/orders", &[]).await;
    let mut orders = Sidecar::start(&mesh, "again", "orders", &token, &flags);
    orders.wait_for_log("workload registered").await;
    orders.process.terminate();
    orders.process.wait();
    mesh.command(admin[0], &[admin[1], "default/orders", "--reason", "again"]).await.unwrap();
    let token = mesh.create_token("default/orders", &[]).await;
    let orders = Sidecar::start(&mesh, "third", "orders", &token, &flags);
    orders.wait_for_log("workload registered").await;
}
