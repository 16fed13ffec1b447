//! The book's cluster of three servers with the mesh's certificates, its contexts, and its backup and restore.
//!
//! These hosts have no systemd, so the tests start the servers themselves, instead of `--start`.

use std::net::Ipv4Addr;

use harness::eventually;

use super::testbed::Testbed;
use crate::book::{blocks, page};

const FIRST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const SECOND: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
const THIRD: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 3);
/// An operator's machine, or a host with a gateway.
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);
const SERVER: &str = "meshstore server --data-dir data";
const MEMBERS: &str = "meshstore cluster members";
const ETCDCTL: &str = r#"eval "$(meshstore context env)" && etcdctl"#;

/// All commands of a page before a heading.
fn commands<const COUNT: usize>(name: &str, heading: &str) -> [String; COUNT] {
    let page = page(name);
    let scripts = blocks(page.split_once(heading).unwrap().0).filter(|(language, _)| *language == "sh");
    let lines = scripts.flat_map(|(_, script)| script.lines()).map(|line| line.replace("--start", "--data-dir data"));
    lines.collect::<Vec<_>>().try_into().unwrap()
}

impl Testbed {
    pub(super) async fn succeeds(&self, host: Ipv4Addr, command: &str) -> String {
        self.run(host, command).await.unwrap_or_else(|error| panic!("{command}: {error}"))
    }

    async fn fails(&self, host: Ipv4Addr, command: &str, expected: &str) {
        let error = self.run(host, command).await.expect_err(command);
        assert!(error.contains(expected), "{command}: {error}");
    }

    pub(super) async fn prints(&self, host: Ipv4Addr, command: &str, expected: &str) -> String {
        self.retry(host, command, |printed| printed.contains(expected)).await
    }

    async fn logs(&self, name: &str, expected: &str) -> String {
        eventually(expected, || async {
            self.log(name).lines().find(|line| line.contains(expected)).map(str::to_owned)
        })
        .await
    }

    /// Runs `bootstrap` or `restore`, and the printed join commands on `others`. Each server is named by its address.
    pub(super) async fn form_cluster(&mut self, command: &str, others: &[Ipv4Addr]) {
        let joins = self.succeeds(FIRST, command).await;
        self.start("10.0.0.1", FIRST, SERVER);
        self.prints(FIRST, MEMBERS, "1 of 1").await;
        for (host, join) in others.iter().zip(joins.lines()) {
            self.succeeds(*host, &format!("{join} --data-dir data")).await;
            self.start(&host.to_string(), *host, SERVER);
            self.prints(*host, "curl -sfk https://localhost:2379/readyz", "ok").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_servers_need_one_command_each_and_one_context() {
    let Some(mut testbed) = Testbed::build(&[FIRST, SECOND, THIRD, CLIENT]) else { return };
    let [bootstrap, members] = commands("operations/cluster.md", "## Add a member");
    testbed.fails(SECOND, &bootstrap, "not an address of this host").await;
    testbed.form_cluster(&bootstrap, &[SECOND, THIRD]).await;
    testbed.prints(FIRST, &members, "3 of 3 voters are healthy, 1 more may fail").await;

    let [create, of_alice @ ..] = commands::<7>("operations/contexts.md", "## The file");
    testbed.succeeds(FIRST, &create).await;
    testbed.copy(FIRST, "alice.yaml", CLIENT);
    for command in &of_alice {
        testbed.succeeds(CLIENT, command).await;
    }
    contexts_are_private_and_never_mixed(&testbed).await;
    roles_restrict_the_client_port(&mut testbed).await;
    only_the_dashboard_is_forwarded(&mut testbed).await;

    testbed.kill("10.0.0.3");
    testbed.start("10.0.0.3", THIRD, &format!("{SERVER} --listen-mesh-addr 127.0.0.1:15012"));
    testbed.prints(CLIENT, MEMBERS, "3 of 3 voters are healthy, but proxies cannot fail over to member-3").await;

    testbed.set_link_down(FIRST);
    testbed.prints(CLIENT, "meshstore put key value", "OK").await;
    testbed.prints(CLIENT, "meshstore cluster add d", "cluster join 10.0.0.2:15012,10.0.0.1:15012").await;

    // Without a quorum, the restarted member gets no new certificate.
    testbed.kill("10.0.0.3");
    testbed.kill("10.0.0.2");
    testbed.restart("10.0.0.2");
    testbed.prints(CLIENT, "meshstore store snapshot save rescue.db --server 10.0.0.2", "saved").await;
}

async fn contexts_are_private_and_never_mixed(testbed: &Testbed) {
    let modes =
        testbed.succeeds(CLIENT, "stat -c %a alice.yaml home/config.d home/config.d/production/admin.key").await;
    assert_eq!(modes, "600\n700\n600\n");
    for (command, expected) in [
        ("context import alice.yaml --name production", "already exists"),
        ("context import alice.yaml --name ../outside", "not a valid context name"),
        ("mesh status --server 10.0.0.77", "needs the administrator's certificate"),
        ("--context typo mesh status", "typo"),
        ("--context typo put key value", "there is no context typo"),
        ("run --context production --service thief -- cat home/config.d/production/admin.key", "cat: "),
    ] {
        testbed.fails(CLIENT, &format!("meshstore {command}"), expected).await;
    }
    // Another mesh with the same name must not replace the only key of this one.
    testbed.succeeds(CLIENT, "meshstore cluster bootstrap --advertise 10.0.0.9 --context production").await;
    testbed.succeeds(CLIENT, "MESHSTORE_CONTEXT=production meshstore mesh status").await;
    testbed.succeeds(CLIENT, "meshstore context delete production-2 && meshstore context use production").await;
    assert_eq!(testbed.succeeds(CLIENT, "ls home/config.d").await, "production\n");
}

async fn roles_restrict_the_client_port(testbed: &mut Testbed) {
    let files = |user| {
        format!(
            "--cacert credentials-{user}/ca.crt --cert credentials-{user}/admin.crt --key credentials-{user}/admin.key"
        )
    };
    testbed
        .succeeds(
            CLIENT,
            "meshstore cluster credential create bob && meshstore cluster credential create eve --role viewer",
        )
        .await;
    testbed.succeeds(CLIENT, "meshstore identity issue default/web --out web").await;
    let workload = "--cacert credentials-bob/ca.crt --cert web/tls.crt --key web/tls.key".to_owned();
    let url = "https://10.0.0.2:2379";
    for (tls, is_user, is_administrator) in [
        (files("bob"), true, true),
        (files("eve"), true, false),
        (workload, false, false),
        ("--cacert credentials-bob/ca.crt".to_owned(), false, false),
    ] {
        for (command, is_allowed) in [
            (format!("curl -sf --http1.1 {url}/health"), true),
            (format!("curl -sf {url}/metrics"), is_user),
            (format!("{MEMBERS} --endpoints {url}"), is_user),
            (format!("meshstore put key value --endpoints {url}"), is_administrator),
            (format!(r#"curl -sf {url}/v3/kv/range -d '{{"key": "a2V5"}}'"#), is_administrator),
        ] {
            let outcome = testbed.run(CLIENT, &format!("{command} {tls}")).await;
            assert_eq!(outcome.is_ok(), is_allowed, "{command} {tls}: {outcome:?}");
        }
    }
    testbed.write(CLIENT, "watch.json", r#"{"create_request": {"key": "a2V5"}}"#);
    testbed.start("watch", CLIENT, &format!("curl -sSN {url}/v3/watch -d @watch.json {}", files("bob")));
    testbed.logs("watch", "created").await;
    testbed.succeeds(CLIENT, "meshstore identity revoke meshstore-system/admin-bob --reason left").await;
    testbed.logs("watch", "curl: (").await;
    testbed.fails(CLIENT, &format!("curl -sS {url}/health {}", files("bob")), "curl: (").await;
}

async fn only_the_dashboard_is_forwarded(testbed: &mut Testbed) {
    let local = "http://127.0.0.1:8080";
    testbed.start("dashboard", CLIENT, "meshstore dashboard --no-open --port 8080");
    let link = testbed.logs("dashboard", local).await;
    let token = link.split_once("#token=").unwrap().1;
    let sign_in = format!(
        r#"/v1/session -c cookies -H 'origin: {local}' -H 'content-type: application/json' -d '{{"token": "{token}"}}'"#
    );
    for (request, status) in [
        ("/v1/mesh/graph", "401"),
        (&sign_in, "200"),
        ("/v1/mesh/graph -b cookies", "200"),
        ("/v1/mesh/graph -b cookies -H 'origin: http://evil.example'", "403"),
        ("/dashboard/ -H 'host: evil.example:8080'", "403"),
        ("/v3/kv/range -b cookies -d {}", "403"),
        ("/v1/../v3/kv/range --path-as-is -b cookies -d {}", "404"),
    ] {
        let command = format!("curl -s -o /dev/null -w '%{{http_code}}' {local}{request}");
        assert_eq!(testbed.succeeds(CLIENT, &command).await, status, "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_credential_escapes_revocation_by_a_restore() {
    let Some(mut testbed) = Testbed::build(&[FIRST]) else { return };
    let [passphrase, backup, _, _, restore] = commands("operations/backup.md", "## Save a snapshot");
    testbed.form_cluster("meshstore cluster bootstrap --advertise 10.0.0.1 --data-dir data", &[]).await;
    let create = |user: &str| format!("meshstore cluster credential create {user}");
    let by = |user: &str, command: &str| format!("meshstore {command} --credentials credentials-{user}");
    for command in [create("renewed"), passphrase, backup, by("renewed", "identity renew"), create("later")] {
        testbed.succeeds(FIRST, &command).await;
    }
    testbed.kill("10.0.0.1");
    testbed.succeeds(FIRST, "rm -r data").await;
    testbed.form_cluster(&restore, &[]).await;

    testbed.succeeds(FIRST, &by("renewed", "host list")).await;
    testbed.fails(FIRST, &by("later", "host list"), "newer than the backup").await;
    let files =
        "--cacert credentials-later/ca.crt --cert credentials-later/admin.crt --key credentials-later/admin.key";
    testbed.fails(FIRST, &format!("meshstore put key value {files}"), "newer than the backup").await;
    testbed.succeeds(FIRST, "meshstore identity revoke meshstore-system/admin-renewed --reason stolen").await;
    testbed
        .retry(FIRST, &format!("{} || echo rejected", by("renewed", "host list")), |output| output.contains("rejected"))
        .await;
    testbed.succeeds(FIRST, &format!("{} --data-dir data", create("recovered"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_reconnects_after_a_restore_in_the_middle_of_a_ca_rotation() {
    let Some(mut testbed) = Testbed::build(&[FIRST, SECOND, CLIENT]) else { return };
    let [passphrase, backup, verify, scheduled, restore] = commands("operations/backup.md", "## Save a snapshot");
    testbed
        .form_cluster("meshstore cluster bootstrap --advertise 10.0.0.1 --data-dir data --trust-domain prod", &[])
        .await;
    let add = "meshstore host add edge --service-accounts gateway --labels istio=edge";
    testbed.succeeds(FIRST, "meshstore host add edge --service-accounts web").await;
    testbed.fails(FIRST, add, "- service account web\n  + label istio=edge\n  + service account gateway").await;
    testbed.succeeds(FIRST, &format!("{add} --replace")).await;
    testbed.succeeds(CLIENT, &testbed.succeeds(FIRST, add).await).await;
    testbed.start("gateway", CLIENT, "meshstore proxy gateway --service-account gateway --labels istio=edge");
    gateway_receives(&testbed, "first").await;

    // The gateway is down, so it renews its certificate only after the backup.
    testbed.kill("gateway");
    testbed
        .succeeds(FIRST, "meshstore identity rotate --follow 0 && meshstore identity rotate --activate-now --follow 0")
        .await;
    let old_backups = format!(
        "first=$({}); for day in $(seq 10 29); do touch ${{first%-*}}-200001${{day}}T000000Z.backup; done",
        scheduled.trim()
    );
    for command in [&passphrase, &backup, &verify, &old_backups, &scheduled] {
        testbed.succeeds(FIRST, command).await;
    }
    assert_eq!(testbed.succeeds(FIRST, "ls -A backups").await.lines().count(), 14);
    testbed.prints(FIRST, "meshstore mesh history", "took a backup").await;
    testbed.restart("gateway");
    testbed.retry(FIRST, "meshstore identity rotate --status -o wide", |status| !status.contains("sa/gateway")).await;
    gateway_receives(&testbed, "lost").await;

    testbed.kill("10.0.0.1");
    testbed.fails(FIRST, &restore, "is not empty").await;
    testbed.succeeds(FIRST, "rm -r data home; head -c -1 mesh.backup > cut.backup; echo guess > wrong").await;
    testbed.fails(FIRST, &restore.replace("mesh.backup", "cut.backup"), "corrupt or incomplete").await;
    testbed.fails(FIRST, &restore.replace("file passphrase", "file wrong"), "passphrase is wrong").await;
    testbed.form_cluster(&restore, &[SECOND]).await;
    testbed.prints(CLIENT, "curl -s localhost:8000", "first").await;
    let status = testbed.succeeds(FIRST, "meshstore mesh status").await;
    assert!(status.matches("default/gateway").count() <= 1, "the old member is still listed: {status}");

    testbed.succeeds(FIRST, "meshstore identity rotate --remove-now --force --follow 0").await;
    testbed.prints(FIRST, &format!("{ETCDCTL} endpoint health 2>&1"), "10.0.0.2:2379 is healthy").await;
    gateway_receives(&testbed, "restored").await;

    // The CA log has only the gateway's certificate from the removed CA.
    let call = "curl -ks --cert stolen.pem https://10.0.0.1:2379/livez";
    testbed.succeeds(CLIENT, &format!("cp meshstore-proxy/*/identity.pem stolen.pem && {call}")).await;
    testbed.succeeds(FIRST, "meshstore host remove edge").await;
    testbed.retry(CLIENT, &format!("{call} || echo rejected"), |output| output.contains("rejected")).await;
}

/// Applies a route that responds with `text`, and waits until the gateway serves it.
async fn gateway_receives(testbed: &Testbed, text: &str) {
    let route = "
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  selector: {istio: edge}
  servers: [{port: {number: 8000, name: http, protocol: HTTP}, hosts: ['*']}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: edge}
spec:
  hosts: ['*']
  gateways: [edge]
  http: [{directResponse: {status: 200, body: {string: TEXT}}}]
";
    testbed.write(FIRST, "edge.yaml", &route.replace("TEXT", text));
    testbed.succeeds(FIRST, "meshstore mesh apply -f edge.yaml").await;
    testbed.prints(CLIENT, "curl -s localhost:8000", text).await;
}
