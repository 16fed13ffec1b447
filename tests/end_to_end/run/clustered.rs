//! Clustered software on three hosts, with its traffic under STRICT mutual TLS, through the loss of its leader.

use harness::{Requirement, eventually, skip};

use super::host::{Host, User};

/// Three hosts that may run `service_accounts` and `shop`. The first has the server.
async fn three_hosts(service_accounts: &str) -> Option<[Host; 3]> {
    let mut hosts = Host::several(User::Nobody)?;
    hosts[0].start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012");
    hosts[0].expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    for index in 1..3 {
        let add =
            format!("meshstore host add vm{index} --service-accounts {service_accounts},shop --server 10.0.0.1:15012");
        let join = hosts[0].run(&add).await.unwrap();
        hosts[index].join(&join).await;
    }
    Some(hosts)
}

fn headless(name: &str, ports: &[u16]) -> String {
    let ports: Vec<_> = ports.iter().map(|port| format!("{{name: tcp-{port}, port: {port}}}")).collect();
    let spec = format!("{{clusterIP: None, selector: {{app: {name}}}, ports: [{}]}}", ports.join(", "));
    format!("{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {spec}}}")
}

fn as_shop(command: &str) -> String {
    format!("meshstore run --service shop -- {command}")
}

/// The etcd members find each other by their instance names.
#[tokio::test(flavor = "multi_thread")]
async fn etcd_elects_another_leader() {
    let Some(mut hosts) = three_hosts("kv").await else { return };
    hosts[0].apply(&headless("kv", &[3379, 3380])).await;
    let url = |index: usize, port: u16| format!("http://kv-{index}.kv.default.svc.cluster.local:{port}");
    let members: Vec<_> = (0..3).map(|index| format!("kv-{index}={}", url(index, 3380))).collect();
    for (index, host) in hosts.iter_mut().enumerate() {
        host.install(&harness::tools().join("etcd"));
        let command = format!(
            "meshstore run --service kv --name kv-{index} --protocol tcp --port 3379 --port 3380 --health tcp:3380 -- ./etcd \
             --name kv-{index} --listen-peer-urls http://0.0.0.0:3380 --listen-client-urls http://0.0.0.0:3379 \
             --initial-advertise-peer-urls {} --advertise-client-urls {} --initial-cluster {}",
            url(index, 3380),
            url(index, 3379),
            members.join(","),
        );
        host.start("etcd", &command);
    }
    let etcdctl = |index, command: &str| as_shop(&format!("etcdctl --endpoints {} {command}", url(index, 3379)));
    hosts[0].expect(&etcdctl(1, "put before 1"), "OK").await;
    let find_leader = || async {
        for index in 0..3 {
            if hosts[0].run(&etcdctl(index, "endpoint status")).await.ok()?.contains(" true, false,") {
                return Some(index);
            }
        }
        None
    };
    let leader = eventually("a leader", find_leader).await;
    hosts[leader].terminate("etcd").await;
    hosts[0].expect(&etcdctl((leader + 1) % 3, "put after 2"), "OK").await;
    hosts[0].expect(&etcdctl((leader + 2) % 3, "get before --print-value-only"), "1").await;
}

/// The primary learns the addresses of its replicas from their connections, and Sentinel reports them to clients. It
/// knows the first primary by its name, and must not take that for a third server.
#[tokio::test(flavor = "multi_thread")]
async fn redis_sentinel_promotes_a_replica() {
    let Some(mut hosts) = three_hosts("redis,sentinel").await else { return };
    for host in &hosts {
        // The server and its tools are one multi-call binary, which selects its mode by its name.
        if let Err(error) = host.run("ln -s $(command -v redis-check-rdb) redis-server && redis-cli --version").await {
            return skip(Requirement::REDIS, &error);
        }
    }
    hosts[0].apply(&headless("redis", &[6379])).await;
    hosts[0].apply(&headless("sentinel", &[26379])).await;
    let redis = |name: &str, primary: &str| {
        format!(
            "meshstore run --service redis --name {name} --protocol tcp --port 6379 -- ./redis-server --protected-mode no \
             --repl-diskless-sync-delay 0 --replicaof {primary}"
        )
    };
    hosts[1].start("redis", &redis("one", "no one"));
    hosts[2].start("redis", &redis("two", "10.0.0.2 6379"));
    hosts[0].expect(&as_shop("redis-cli -h 10.0.0.2 set key value"), "OK").await;
    hosts[0].expect(&as_shop("redis-cli -h 10.0.0.3 get key"), "value").await;
    // Sentinel gives up a failover if its `INFO` of the replica is old, and retries after two failover timeouts.
    let settings = "protected-mode no\nsentinel resolve-hostnames yes\nsentinel monitor main one.redis 6379 1\n\
         sentinel down-after-milliseconds main 2000\nsentinel failover-timeout main 5000\n";
    hosts[0].write("settings", settings);
    hosts[0].run("cp settings sentinel.conf").await.unwrap();
    hosts[0].serve("sentinel", "--protocol tcp --port 26379 -- ./redis-server sentinel.conf --sentinel").await;
    let sentinel = |command: &str| as_shop(&format!("redis-cli -h sentinel -p 26379 sentinel {command}"));
    hosts[0].expect(&format!("{} | grep -A1 -x master-link-status | tail -n 1", sentinel("replicas main")), "ok").await;
    hosts[0].run("redis-cli -h 10.0.0.2 ping | grep PONG").await.expect_err("plaintext is rejected");

    hosts[1].terminate("redis").await;
    hosts[0].expect(&sentinel("get-master-addr-by-name main"), "10.0.0.3\n6379").await;
    hosts[0].expect(&as_shop("redis-cli -h 10.0.0.3 set key other"), "OK").await;

    hosts[1].start("redis", &redis("one", "two.redis 6379"));
    hosts[0].expect(&as_shop("redis-cli -h one.redis get key"), "other").await;
    hosts[0].expect(&format!("{} | grep -A1 -x ip | xargs", sentinel("replicas main")), "ip 10.0.0.2").await;
}

/// The primary allows its replica by address, and a client with two hosts finds the one that accepts writes.
#[tokio::test(flavor = "multi_thread")]
async fn postgresql_fails_over_to_its_streaming_replica() {
    let Some(mut hosts) = three_hosts("db").await else { return };
    let programs = "$(dirname $(ls /usr/lib/postgresql/*/bin/initdb /usr/bin/initdb 2>/dev/null | tail -n 1))";
    if let Err(error) = hosts[1].run(&format!("{programs}/initdb --no-sync -U postgres db && psql --version")).await {
        return skip(Requirement::POSTGRESQL, &error);
    }
    hosts[0].apply(&headless("db", &[5432])).await;
    let rules = "host replication all 10.0.0.3/32 trust\\nhost all all 10.0.0.1/32 trust\\n";
    hosts[1].run(&format!("printf '{rules}' > db/pg_hba.conf")).await.unwrap();
    let postgres = |index| {
        format!(
            "meshstore run --service db --name db-{index} --protocol tcp --port 5432 -- {programs}/postgres -D db -k '' -h '*'"
        )
    };
    let sql = |hosts: &str, query: &str| {
        as_shop(&format!("psql 'host={hosts} user=postgres target_session_attrs=read-write' -qtAc '{query}'"))
    };
    hosts[1].start("db", &postgres(1));
    hosts[0].expect(&sql("db-1.db", "create table t as select 7 as n; select * from t"), "7").await;
    let copy = format!(
        "rm -rf db && {}",
        as_shop(&format!("{programs}/pg_basebackup -h db-1.db -U postgres -D db -R -N -c fast"))
    );
    hosts[2].expect(&format!("{copy} && echo copied"), "copied").await;
    hosts[2].start("db", &postgres(2));
    hosts[0].expect(&sql("db-1.db", "select client_addr, state from pg_stat_replication"), "10.0.0.3|streaming").await;

    // Stop PostgreSQL by `pg_ctl`, because on SIGTERM it would wait for all clients.
    hosts[1].run(&format!("{programs}/pg_ctl stop -D db -m immediate")).await.unwrap();
    hosts[2].run(&format!("{programs}/pg_ctl promote -D db")).await.unwrap();
    hosts[0].expect(&sql("db", "update t set n = 8 returning *"), "8").await;
}

/// Sends a message from the last to the first of the servers that the cluster advertises, and prints their addresses.
const NATS_CLIENT: &str = r#"import json, socket, threading, time
def connect(host):
    stream = socket.create_connection((host, 4222), 10).makefile('rwb', 0)
    info = json.loads(stream.readline()[5:])
    stream.write(b'CONNECT {"verbose": false}\r\n')
    return stream, sorted(info.get('connect_urls', []))
_, urls = connect('nats')
subscriber, publisher = (connect(url.split(':')[0])[0] for url in (urls[0], urls[-1]))
subscriber.write(b'SUB orders 1\r\n')
def publish():
    while publisher.write(b'PUB orders 5\r\nhello\r\n'):
        time.sleep(0.1)
threading.Thread(target=publish, daemon=True).start()
next(line for line in subscriber if line == b'hello\r\n')
print(*urls)
"#;

/// The NATS servers know only one seed, and discover each other by the addresses that they advertise. So do clients.
#[tokio::test(flavor = "multi_thread")]
async fn nats_routes_messages_after_the_loss_of_its_seed() {
    let Some(mut hosts) = three_hosts("nats").await else { return };
    if let Err(error) = hosts[0].run("/usr/sbin/nats-server --version").await {
        return skip(Requirement::NATS, &error);
    }
    hosts[0].apply(&headless("nats", &[4222, 6222])).await;
    for (index, host) in hosts.iter_mut().enumerate() {
        let server =
            "/usr/sbin/nats-server --cluster_name mesh --cluster nats://0.0.0.0:6222 --routes nats://nats-0.nats:6222";
        host.start(
            "nats",
            &format!(
                "meshstore run --service nats --name nats-{index} --protocol tcp --port 4222 --port 6222 -- {server}"
            ),
        );
    }
    hosts[1].write("client.py", NATS_CLIENT);
    hosts[1].expect(&as_shop("python3 client.py"), "10.0.0.1:4222 10.0.0.2:4222 10.0.0.3:4222").await;
    hosts[0].terminate("nats").await;
    hosts[1].expect(&as_shop("python3 client.py"), "10.0.0.2:4222 10.0.0.3:4222").await;
}
