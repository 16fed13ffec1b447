//! Applications in Go, Node, Java and Python, and a database, on two hosts. No protocol is declared.

use super::host::{Host, User};
use harness::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn applications_of_all_kinds_call_each_other_across_hosts() {
    let Some([mut first, mut second]) = Host::several(User::Root) else { return };
    first.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012");
    let add = "meshstore host add second --service-accounts go,java";
    let join = eventually("a join token", || async { first.run(add).await.ok() }).await;
    second.join(&join).await;
    let again = first.run(&format!("{} --host-dir other", join.trim())).await.unwrap_err();
    assert!(again.contains("the join token was used"), "{again}");
    let rejection = second.run("meshstore run --service bank -- true").await.unwrap_err();
    assert!(rejection.contains("no HostGrant lets the host second run"), "{rejection}");

    let cache = format!("{}/go", env!("CARGO_TARGET_TMPDIR"));
    second.run(&format!("CGO_ENABLED=0 GOCACHE={cache} go build hop.go")).await.unwrap();
    first.serve("python", "--port 8080 -- python3 web.py").await;
    second.start("java", "meshstore run --service java --port 8080 -- java Hop.java http://python:8080/");
    first.serve("node", "--port 8080 -- node hop.mjs http://java.default:8080/").await;
    second.start("go", "meshstore run --service go --port 8080 -- ./hop http://node:8080/");
    first.registered("java").await;
    first.registered("go").await;
    first
        .expect("meshstore run --service shop -- curl --silent http://go:8080/", "go node java python, called by java")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn psql_reaches_postgres() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    let programs = "$(dirname $(ls /usr/lib/postgresql/*/bin/initdb /usr/bin/initdb 2>/dev/null | tail -n 1))";
    host.run(&format!("{programs}/initdb --no-sync --auth trust db")).await.unwrap();
    host.run("echo 'host all all all trust' >> db/pg_hba.conf").await.unwrap();
    host.serve("db", &format!("--port 5432 -- {programs}/postgres -D db -h 0.0.0.0 -k ''")).await;
    host.expect("meshstore run --service shop -- psql -h db -tAc 'select 6 * 7' postgres", "42").await;
    host.terminate("db").await;
}
