//! The names that an application can resolve while a `Sidecar` resource scopes it.

use super::host::{Host, User};

const SCOPE: &str = "
{apiVersion: v1, kind: Service, metadata: {name: alias}, spec: {type: ExternalName, externalName: web.default.svc.cluster.local, ports: [{port: 7001}]}}
---
{apiVersion: networking.istio.io/v1, kind: Sidecar, metadata: {name: all}, spec: {egress: [{hosts: [./alias.default.svc.cluster.local]}]}}
";

#[tokio::test(flavor = "multi_thread")]
async fn a_scoped_application_resolves_its_imports_and_its_own_instance() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.write("index.html", "web");
    host.serve("web", "--port 7001 -- python3 -m http.server 7001").await;
    host.apply(SCOPE).await;
    let program =
        "curl -sS alias:7001; for name in db-0.db db; do getent ahosts $name >/dev/null && echo ,$name; done; true";
    host.expect(&format!("meshstore run --service db --name db-0 --port 7002 -- sh -c '{program}'"), "web,db-0.db")
        .await;
}
