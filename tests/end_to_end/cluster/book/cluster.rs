//! The book's commands for a cluster on up to four hosts.

use base64::prelude::{BASE64_STANDARD, Engine};
use harness::{Process, eventually};
use serde_json::Value;
use types::Release;

use super::{
    commands::{Commands, matches_except_secrets},
    testbed::{Testbed, stop, wait_for_exit},
};
use crate::cluster::corrupt_check::rewrite;

/// The command that starts a member after it has joined.
const JOINED: &str = "meshstore server --data-dir default.meshstore --initial-cluster-state existing";
const REPORT: &str = "meshstore cluster members";

/// The cluster's hosts, and the servers that run on them.
struct Hosts<'a> {
    testbed: &'a Testbed,
    servers: [Option<Process>; 4],
}

impl Hosts<'_> {
    async fn serve(&mut self, host: usize, command: &str) {
        self.servers[host - 1] = Some(self.testbed.serve(host, command).await);
    }

    fn server(&mut self, host: usize) -> Process {
        self.servers[host - 1].take().unwrap()
    }

    /// Kills the server and deletes its disk.
    fn lose(&mut self, host: usize) {
        drop(self.server(host));
        self.testbed.wipe(host);
    }

    /// Runs the printed join command on a host, and starts the member.
    async fn join(&mut self, host: usize, printed: &str) {
        let line = printed.lines().last().unwrap();
        assert!(line.starts_with("meshstore cluster join "), "{printed}");
        self.testbed.retry(host, line).await;
        self.serve(host, JOINED).await;
    }
}

pub(super) async fn follow(book: &mut Commands) {
    let testbed = Testbed::new();
    let exports = Exports::of(book);
    exports.on(&testbed);
    let mut hosts = Hosts { testbed: &testbed, servers: [const { None }; 4] };
    bootstrap_cluster(book, &mut hosts).await;
    add_members(book, &mut hosts).await;
    replace_member(book, &mut hosts).await;
    detect_corruption(book, &mut hosts).await;

    testbed.retry(1, &book.next("meshstore cluster remove d")).await;
    assert_ne!(wait_for_exit(hosts.server(4)).await, Some(0), "the removed server must fail");
    voters(&testbed, 3).await;

    rolling_upgrade(book, &mut hosts).await;
    testbed.run_ok(1, &book.next("meshstore store snapshot save backup.db")).await;
    assert!(!testbed.run_ok(1, &book.next("meshstore store snapshot status backup.db")).await.is_empty());
    force_new_cluster(book, &mut hosts).await;
    restore_snapshot(book, &mut hosts).await;
    drop(hosts);
    static_bootstrap(book, &exports).await;
}

/// The `export` commands for all shells.
struct Exports {
    servers: [String; 2],
    administrators: [String; 3],
}

impl Exports {
    fn of(book: &mut Commands) -> Self {
        Self { servers: book.all("export ETCD_"), administrators: book.all("export ") }
    }

    /// Sets the variables on each host, with its own address.
    fn on(&self, testbed: &Testbed) {
        for host in 1..=4 {
            let own = |export: &String| export.replace("10.0.0.1", &format!("10.0.0.{host}"));
            let exports = self.servers.iter().map(own).chain(self.administrators.iter().cloned());
            exports.for_each(|export| testbed.export(host, &export));
        }
    }
}

/// Waits until the cluster has `count` healthy voters.
async fn voters(testbed: &Testbed, count: usize) {
    let all_healthy = || async {
        let report: Value = serde_json::from_str(&testbed.run(1, &format!("{REPORT} -o json")).await.ok()?).ok()?;
        let healthy = report["members"].as_array()?.iter().filter(|member| member["health"] == "healthy").count();
        (report["voters"] == count && report["votersHealthy"] == count && healthy == count).then_some(())
    };
    eventually(&format!("{count} voters"), all_healthy).await;
}

async fn put(testbed: &Testbed, key: &str, value: &str) {
    testbed.retry(1, &format!("meshstore put {key} '{value}'")).await;
}

/// The value of a key on one host's member, and the response's revision.
async fn get_value(testbed: &Testbed, host: usize, key: &str) -> (String, i64) {
    let reported =
        testbed.retry(host, &format!("meshstore get {key} -w json --endpoints https://10.0.0.{host}:2379")).await;
    let response: Value = serde_json::from_str(&reported).unwrap();
    let value = BASE64_STANDARD.decode(response["kvs"][0]["value"].as_str().unwrap()).unwrap();
    (String::from_utf8(value).unwrap(), response["header"]["revision"].as_i64().unwrap())
}

async fn bootstrap_cluster(book: &mut Commands, hosts: &mut Hosts<'_>) {
    let testbed = hosts.testbed;
    let printed = testbed.run_ok(1, &book.next("meshstore cluster bootstrap")).await;
    hosts.serve(1, &book.next("meshstore server")).await;
    let (join, line) = (
        testbed.with_real_addresses(&book.next("meshstore cluster join")),
        testbed.with_real_addresses(printed.lines().last().unwrap()),
    );
    assert!(matches_except_secrets(&line, &join), "{line} is not like {join}");
    assert_eq!(book.next("meshstore server"), JOINED);
    hosts.join(2, &printed).await;
    voters(testbed, 2).await;
    put(testbed, "kept", "as it was written").await;
}

async fn add_members(book: &mut Commands, hosts: &mut Hosts<'_>) {
    let testbed = hosts.testbed;
    let line = testbed.retry(1, &book.next("meshstore cluster add c")).await;
    hosts.join(3, &line).await;
    voters(testbed, 3).await;
    let line = testbed.retry(1, &book.next("meshstore cluster add d --learner")).await;
    hosts.join(4, &line).await;
    testbed.retry(1, &book.next("meshstore cluster promote d")).await;
    voters(testbed, 4).await;
    let created = testbed.retry(1, &book.next("meshstore cluster credential create alice")).await;
    assert!(created.contains("credentials-alice/admin.crt"), "{created}");
    testbed.retry(1, "meshstore mesh status --credentials credentials-alice").await;
    let report = testbed.run_ok(1, &book.next(REPORT)).await;
    assert!(report.contains("member-2"), "{report}");

    testbed.retry(1, &book.next("meshstore cluster transfer c")).await;
    eventually("c is the leader", || async { (leader(testbed).await == "c").then_some(()) }).await;
}

/// The name of the leader.
async fn leader(testbed: &Testbed) -> String {
    let leader_name = |line: &str| {
        let mut cells = line.split_whitespace();
        cells.next().filter(|_| cells.next() == Some("leader")).map(str::to_owned)
    };
    eventually("a leader", || async { testbed.run(1, REPORT).await.ok()?.lines().find_map(leader_name) }).await
}

async fn replace_member(book: &mut Commands, hosts: &mut Hosts<'_>) {
    hosts.lose(2);
    let printed = hosts.testbed.retry(1, &book.next("meshstore cluster replace member-2")).await;
    hosts.join(2, &printed).await;
    voters(hosts.testbed, 4).await;
    assert_eq!(get_value(hosts.testbed, 2, "kept").await.0, "as it was written");
}

/// A member whose data differs.
async fn detect_corruption(book: &mut Commands, hosts: &mut Hosts<'_>) {
    let testbed = hosts.testbed;
    stop(hosts.server(3)).await;
    rewrite(&testbed.dir(3).join("default.meshstore"), b"as it was written", b"as it was altered");
    hosts.serve(3, JOINED).await;
    testbed.retry_until(1, &book.next(REPORT), "has repaired it").await;
    testbed.run_ok(3, &book.next("rm -r")).await;

    // The steps for a mismatch without a majority.
    hosts.lose(3);
    let printed = testbed.retry(1, &book.next("meshstore cluster replace c")).await;
    hosts.join(3, &printed).await;
    testbed.retry(1, &book.next("meshstore store alarm disarm")).await;
    voters(testbed, 4).await;
    assert_eq!(get_value(testbed, 3, "kept").await.0, "as it was written");
}

/// The steps of a rolling upgrade, the leader last. `make test-upgrade` also changes the binary.
async fn rolling_upgrade(book: &mut Commands, hosts: &mut Hosts<'_>) {
    let testbed = hosts.testbed;
    let first = book.next("meshstore server");
    let report = book.next(REPORT);
    let leader = leader(testbed).await;
    let mut order = [("a", 1, first.as_str()), ("member-2", 2, JOINED), ("c", 3, JOINED)];
    order.sort_by_key(|(name, ..)| *name == leader);
    for (_, host, command) in order {
        stop(hosts.server(host)).await;
        hosts.serve(host, command).await;
        testbed.retry_until(1, &report, "3 of 3 voters are healthy").await;
        voters(testbed, 3).await;
    }
    let probed = testbed.retry(1, &book.next("meshstore cluster probe")).await;
    assert!(probed.contains(&format!("(cluster version {})", Release::CURRENT)), "{probed}");
}

/// Two of three members are lost.
async fn force_new_cluster(book: &mut Commands, hosts: &mut Hosts<'_>) {
    let testbed = hosts.testbed;
    put(testbed, "late", "1").await;
    let (_, before) = get_value(testbed, 1, "late").await;
    hosts.lose(2);
    hosts.lose(3);
    testbed.run_ok(1, &book.next("meshstore store snapshot save rescue.db")).await;
    stop(hosts.server(1)).await;
    hosts.serve(1, &book.next("meshstore server")).await;
    testbed.retry_until(1, &book.next(REPORT), "1 of 1 voter is healthy").await;
    let (value, after) = get_value(testbed, 1, "late").await;
    assert!(value == "1" && after >= before, "{value} at revision {after}, before {before}");
    let line = testbed.retry(1, &book.next("meshstore cluster add c")).await;
    hosts.join(3, &line).await;
    voters(testbed, 2).await;
    assert_eq!(get_value(testbed, 3, "late").await.0, "1");
}

/// The last member is lost too; a snapshot is left.
async fn restore_snapshot(book: &mut Commands, hosts: &mut Hosts<'_>) {
    let testbed = hosts.testbed;
    let (_, before) = get_value(testbed, 1, "late").await;
    hosts.lose(3);
    drop(hosts.server(1));
    testbed.run_ok(1, &book.next("meshstore store snapshot restore rescue.db")).await;
    testbed.run_ok(1, &book.next("cp -R")).await;
    let printed = testbed.run_ok(1, &book.next("meshstore cluster bootstrap")).await;
    hosts.serve(1, &book.next("meshstore server")).await;
    hosts.join(2, &printed).await;
    voters(testbed, 2).await;
    for (host, key) in [(1, "kept"), (1, "late"), (2, "kept"), (2, "late")] {
        let (_, revision) = get_value(testbed, host, key).await;
        assert!(revision > before, "a revision that clients may have seen is used again");
    }
}

/// A cluster formed by etcd's flags.
async fn static_bootstrap(book: &mut Commands, exports: &Exports) {
    let testbed = Testbed::new();
    exports.on(&testbed);
    let command = book.next("meshstore server --name a");
    let mut servers = Vec::new();
    for (host, name) in [(1, "a"), (2, "b"), (3, "c")] {
        let own = command.replacen("--name a", &format!("--name {name}"), 1);
        let own = own.replacen("https://10.0.0.1", &format!("https://10.0.0.{host}"), 1);
        servers.push(testbed.serve(host, &own).await);
    }
    voters(&testbed, 3).await;
    let printed = testbed.retry(1, &book.next("meshstore store member add d")).await;
    for variable in printed.lines().filter(|line| line.starts_with("ETCD_")) {
        testbed.export(4, &format!("export {variable}"));
    }
    servers.push(testbed.serve(4, &book.next("meshstore server")).await);
    voters(&testbed, 4).await;
}
