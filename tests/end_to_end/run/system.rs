//! What proxies need of their host: applications, users, ports and address families.

use harness::eventually;

use super::host::{Host, User};

#[tokio::test(flavor = "multi_thread")]
async fn run_needs_no_other_program_than_nft() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 -- python3 web.py").await;
    let run = "meshstore run --capture namespace --service shop -- curl --silent http://web:8080/";
    let without = |programs: &str, command: &str| {
        let hide = format!("for file in $(which -a {programs}); do mount --bind /bin/false $file; done");
        format!("unshare --mount sh -c '{hide}; {command}'")
    };
    host.run("chown -R nobody .").await.unwrap();
    for user in ["", "setpriv --reuid nobody --regid nogroup --clear-groups"] {
        host.expect(&without("ip unshare nsenter id", &format!("{user} {run}")), "python, called by shop").await;
    }

    let no_nft = format!("unshare --mount sh -c 'mount -t tmpfs tmpfs $(dirname $(which nft)); {run}'");
    let error = host.run(&no_nft).await.unwrap_err();
    assert!(error.contains("install the package nftables") && !error.contains("kernel modules"), "{error}");
    let forbidden = format!("chown -R root . && unshare -Ur sh -c 'echo 0 > /proc/sys/user/max_net_namespaces; {run}'");
    let error = host.run(&forbidden).await.unwrap_err();
    assert!(error.contains("set the sysctl user.max_net_namespaces"), "{error}");
}

/// Root changes an included file, in place and then by a rename, each time that the application has seen the last port.
const SSH_FOLLOWS_ITS_CONFIG: &str = r#"mount -t tmpfs tmpfs /etc/ssh && mkdir /etc/ssh/ssh_config.d
echo 'Include ssh_config.d/*.conf' > /etc/ssh/ssh_config
config=/etc/ssh/ssh_config.d/port.conf
echo 'Port 2222' > $config
AS_DAEMON meshstore run --service shop -- sh -c '
  for port in 2222 2223 2224; do
    until ssh -G example 2>/dev/null | grep -qx "port $port"; do sleep 0.1; done
    echo $port
  done' | {
  read -r port && echo $port && echo 'Port 2223' > $config
  read -r port && echo $port && echo 'Port 2224' > /etc/ssh/next && mv /etc/ssh/next $config
  cat
}"#;

#[tokio::test(flavor = "multi_thread")]
async fn without_root_an_application_keeps_only_its_network_capabilities_and_its_ssh_config() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.expect("meshstore mesh get services >/dev/null && chown -R daemon . && echo up", "up").await;
    // Not `nobody`, to whom root's files appear to belong.
    let as_daemon = "setpriv --reuid daemon --regid daemon --clear-groups";
    let bind = "meshstore run --service shop -- python3 -c 'import socket; socket.create_server((\"\", 80))'";
    let ambient = "--inh-caps +net_bind_service --ambient-caps +net_bind_service";
    host.expect(&format!("{as_daemon} {ambient} {bind} && echo bound"), "bound").await;
    let privileged = "--inh-caps +sys_admin,+net_admin,+sys_ptrace --ambient-caps +sys_admin,+net_admin,+sys_ptrace";
    let effective = "meshstore run --service shop -- grep CapEff /proc/self/status";
    host.expect(&format!("{as_daemon} {privileged} {effective}"), "CapEff:\t0000000000000000").await;
    let error = host.run(&format!("{as_daemon} {bind}")).await.unwrap_err();
    assert!(error.contains("PermissionError"), "{error}");

    host.write("ssh.sh", &SSH_FOLLOWS_ITS_CONFIG.replace("AS_DAEMON", as_daemon));
    assert_eq!(host.run("unshare --mount sh ssh.sh").await.unwrap(), "2222\n2223\n2224\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_runs_as_another_user_without_the_hosts_key() {
    let Some([mut first, mut second]) = Host::several(User::Root) else { return };
    first.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012");
    first.serve("web", "--port 8080 -- python3 web.py").await;
    second
        .join(&first.run("meshstore host add vm --service-accounts shop --server 10.0.0.1:15012").await.unwrap())
        .await;
    let user =
        second.run("chmod o+rx . && ls host/identity.pem >&2 && id daemon && echo daemon ~daemon").await.unwrap();
    let program =
        "id; echo $USER $HOME; cat host/identity.pem /proc/$PPID/cwd/host/identity.pem; curl --silent http://web:8080/";
    for capture in ["namespace", "proxy-variables"] {
        let run = format!("meshstore run --service shop --capture {capture} --user daemon -- sh -c '{program}'");
        second.expect(&run, &format!("{user}python, called by shop")).await;
    }
    let error = second.run("meshstore run --service shop --user nbody -- true").await.unwrap_err();
    assert!(error.contains("this host has no user \"nbody\""), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_firewall_sees_the_user_of_the_application() {
    let Some([mut first, mut second]) = Host::several(User::Root) else { return };
    first.start("server", "meshstore server");
    second.start("metadata", "python3 -m http.server 80");
    let only_root =
        "table inet guard { chain out { type filter hook output priority 0; tcp dport 80 meta skuid != 0 reject; }; }";
    first.run(&format!("chmod o+rx . && nft '{only_root}'")).await.unwrap();
    let call = |flags| format!("meshstore run --service shop {flags} -- curl -so /dev/null 10.0.0.2; echo $?");
    first.expect(&call(""), "0").await;
    first.expect(&call("--user daemon"), "7").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_captured_user_can_publish_a_port_on_loopback() {
    let Some([mut first, mut second]) = Host::several(User::Root) else { return };
    first.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012");
    first.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    second
        .join(&first.run("meshstore host add vm --service-accounts web --server 10.0.0.1:15012").await.unwrap())
        .await;
    second.run("ip route add default via 10.0.0.1 && chmod o+rx .").await.unwrap();
    second.start("web", "setpriv --reuid daemon python3 -m http.server --bind 127.0.0.1 --directory /usr 8080");
    let flags = "--service-account web --labels app=web --capture 8080 --capture-user daemon --publish-loopback";
    second.start("sidecar", &format!("meshstore proxy sidecar {flags}"));
    first.registered("web").await;
    first.expect("meshstore run --service shop -- curl -so /dev/null -w '%{http_code}' web:8080", "200").await;
    first.run("curl --max-time 5 10.0.0.2:8080").await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn further_sidecars_find_free_ports_and_keep_them() {
    let Some([mut first, mut second]) = Host::several(User::Root) else { return };
    first.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012");
    first.serve("web", "--port 8080 -- python3 web.py").await;
    let add = "meshstore host add vm --service-accounts nobody,daemon,bin --server 10.0.0.1:15012";
    second.join(&first.run(add).await.unwrap()).await;
    second.run("ip route add default via 10.0.0.1").await.unwrap();
    second.start("web", "python3 web.py");
    second.start("in-the-way", "python3 -m http.server 18080");
    second.expect("ss -Htln | wc -l", "2").await;
    let sidecar = |user: &str| format!("meshstore proxy sidecar --service-account {user} --labels app={user}");
    let users = [("nobody", "--capture 8080"), ("daemon", ""), ("bin", "")];
    for (user, flags) in users {
        second.start(user, &format!("{} --capture-user {user} {flags}", sidecar(user)));
    }
    let ports_when_serving = async || {
        for (user, _) in users {
            let call = format!("setpriv --reuid {user} curl --silent --max-time 5 http://web:8080/");
            second.expect(&call, &format!("python, called by {user}")).await;
        }
        first
            .expect("meshstore run --service shop -- curl --silent http://nobody:8080/", "python, called by shop")
            .await;
        second.run("ss -Htln | awk '{print $4}' | sort -u").await.unwrap()
    };
    let ports = ports_when_serving().await;
    second.run("meshstore proxy reload --all").await.unwrap();
    assert_eq!(ports_when_serving().await, ports);

    for (flags, expected) in [
        ("--admin 127.0.0.1:15000", "give another --admin"),
        ("--capture-user 4242 --http-outbound 15001", "give another --http-outbound"),
        ("--capture 8080", "another sidecar of this host captures port 8080"),
    ] {
        let error = second.run(&format!("{} --name other {flags}", sidecar("bin"))).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workloads_on_an_ipv6_only_host_serve() {
    let Some([mut first, mut second]) = Host::several(User::Root) else { return };
    first.run("ip address add fd00::1/64 dev eth0 nodad").await.unwrap();
    second.run("ip -4 address flush dev eth0 && ip address add fd00::2/64 dev eth0 nodad").await.unwrap();
    first.start("server", "meshstore server --listen-mesh-addr [::]:15012");
    let add = "meshstore host add vm --service-accounts web,captured --advertise [fd00::1]:15012";
    second.join(&eventually("a join token", || async { first.run(add).await.ok() }).await).await;
    second.start("service", "python3 web.py");
    second.start("captured", "meshstore proxy sidecar --service-account captured --labels app=captured --capture 8080");
    first.registered("captured").await;
    second.start("web", "meshstore run --service web --port 8080 -- python3 web.py");
    for service in ["captured", "web"] {
        let call = format!("meshstore run --service shop -- curl --silent --max-time 5 http://{service}:8080/");
        first.expect(&call, "python, called by shop").await;
    }
}

/// Sends a DNS query by TCP while its sidecar is out of file descriptors, and prints the ID of the response.
const QUERY_AT_THE_LIMIT: &str = r"import os, resource, socket, time
limit = resource.prlimit(os.getppid(), resource.RLIMIT_NOFILE)
resource.prlimit(os.getppid(), resource.RLIMIT_NOFILE, (0, limit[1]))
server = next(line.split()[1] for line in open('/etc/resolv.conf') if line.startswith('nameserver'))
dns = socket.create_connection((server, 53))
while not os.path.exists('paused'):
    time.sleep(0.05)
resource.prlimit(os.getppid(), resource.RLIMIT_NOFILE, limit)
query = b'id\1\0\0\1\0\0\0\0\0\0\4none\7cluster\5local\0\0\1\0\1'
dns.sendall(len(query).to_bytes(2, 'big') + query)
print('response', dns.makefile('rb').read(4)[2:].decode())
";

#[tokio::test(flavor = "multi_thread")]
async fn an_application_waits_for_a_server_that_is_slow_to_create_the_mesh() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.run("mkdir credentials").await.unwrap();
    host.start("client", "meshstore run --service shop -- echo application started");
    host.printed("client", "waiting for the server").await;
    // A server creates no mesh if that directory exists already.
    host.run("rmdir credentials").await.unwrap();
    host.start("server", "meshstore server");
    host.printed("client", "application started").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dns_proxy_pauses_while_it_cannot_accept() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.write("query.py", QUERY_AT_THE_LIMIT);
    host.start("server", "meshstore server");
    host.start("client", "meshstore run --service shop -- python3 query.py");
    host.printed("client", "cannot accept connections, pausing").await;
    host.write("paused", "");
    host.printed("client", "response id").await;
}
