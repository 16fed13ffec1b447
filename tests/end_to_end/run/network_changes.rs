//! An application sees changes of its host's addresses as it does without the mesh.

use super::host::{Host, User};

/// Keeps its addresses in a file, and serves on 10.0.0.99 once it has that.
const ADDRESS_WATCHER: &str =
    "while sleep 0.1; do ip -o address show scope global | awk '{print $2, $4}' | sort > next; mv next seen; done &
until grep -qs 10.0.0.99 seen; do sleep 0.1; done
exec python3 -m http.server --bind 10.0.0.99 8001";
const CALL: &str = "meshstore run --service shop -- curl --silent http://web:8001/";

#[tokio::test(flavor = "multi_thread")]
async fn an_application_follows_the_addresses_of_its_host() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    let has_ipv6 = host.run_as_root("ip address add fd00::1/64 dev eth0 nodad").await.is_ok();
    host.start("server", "meshstore server");
    host.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    host.write("follower.sh", ADDRESS_WATCHER);
    host.write("index.html", "served");
    host.start("web", "meshstore run --service web --port 8001 -- sh follower.sh");
    let ipv4 = "grep -v : seen";
    host.expect(ipv4, "eth0 10.0.0.1/24").await;
    // keepalived adds a virtual IP to an interface of the host, or with `use_vmac` to an interface of its own.
    host.run_as_root("ip link add vrrp type veth").await.unwrap();
    for device in ["eth0", "vrrp", "vrrp"] {
        host.run_as_root(&format!("ip address add 10.0.0.99/32 dev {device}")).await.unwrap();
        host.expect(ipv4, &format!("eth0 10.0.0.1/24\n{device} 10.0.0.99/32")).await;
        host.expect(CALL, "served").await;
        host.run_as_root(&format!("ip address del 10.0.0.99/32 dev {device}")).await.unwrap();
        host.expect(ipv4, "eth0 10.0.0.1/24").await;
        host.expect(CALL, "served").await;
    }
    if has_ipv6 {
        host.run_as_root("ip address add fd00::2/64 dev eth0 nodad && ip address del fd00::1/64 dev eth0")
            .await
            .unwrap();
        host.expect("grep fd00 seen", "lo fd00::2/128").await;
    }
    assert!(!host.log("web").contains("new addresses"), "{}", host.log("web"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_sees_the_netmask_mac_address_and_gateway_of_its_host() {
    let Some([mut host, mut other]) = Host::several(User::Nobody) else { return };
    host.run_as_root("ip route replace default via 10.0.0.254").await.unwrap();
    host.start("server", "meshstore server");
    other.start("outside", "python3 -m http.server 8001");
    host.write(
        "network.sh",
        "ip -o link | grep -om1 'ether [^ ]*'; ip -br -4 address show eth0 | grep -o '10[^ ]*'; ip route | grep -o '^default.*eth0'
         curl -so /dev/null -w '%{http_code}' 10.0.0.2:8001",
    );
    host.expect("sh network.sh | tail -n 3", "10.0.0.1/24\ndefault via 10.0.0.254 dev eth0\n200").await;
    host.expect("meshstore run --service shop -- sh network.sh", host.run("sh network.sh").await.unwrap().trim()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_interface_has_its_source_address_and_loops_back_multicast_and_broadcast() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    let add =
        "ip link add eth1 up type veth peer other && ip link set other up && ip address add 192.168.50.2/24 dev eth1";
    host.run_as_root(add).await.unwrap();
    host.start("server", "meshstore server");
    let program = "python3 interfaces.py 10.0.0.1 192.168.50.2";
    let direct = host.run(program).await.unwrap();
    host.expect(&format!("meshstore run --service shop -- {program}"), direct.trim()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_follows_the_state_of_many_interfaces() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    let add = "for n in $(seq 20); do ip link add br$n up type veth peer port$n && ip address add 172.$n.0.1/16 dev br$n; done";
    host.run_as_root(add).await.unwrap();
    host.start("server", "meshstore server");
    host.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    host.write("links.sh", r"ip -o link | sed -nE 's/^([0-9]+: br[0-9]+)@[^ ]* (<[^>]*>).*/\1 \2/p' | sed s/,M-DOWN//; ip -o -4 address | wc -l");
    host.start(
        "shop",
        "meshstore run --service shop -- sh -c 'while sleep 0.1; do sh links.sh > next; mv next seen; done'",
    );
    for change in ["true", "ip link set port1 up", "ip link set br1 down", "ip link set br1 up", "ip link del br2"] {
        host.run_as_root(change).await.unwrap();
        host.expect("sh links.sh | diff - seen && grep -c br20 seen", "1").await;
    }
    assert!(!host.log("shop").contains("new addresses"), "{}", host.log("shop"));
}

/// Responds on 10.0.0.99 only, by TCP and UDP, with the address that the client has called.
const PRIVATE_SERVER: &str = "import socket, threading
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(('10.0.0.99', 8001))
def echo():
    while True:
        udp.sendto(b'udp', udp.recvfrom(9)[1])
threading.Thread(target=echo).start()
listener = socket.create_server(('10.0.0.99', 8001))
while True:
    with listener.accept()[0] as connection:
        connection.sendall(connection.getsockname()[0].encode())
";
const PRIVATE_CLIENT: &str = "import socket, sys
for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
    with socket.socket(type=kind) as client:
        client.settimeout(3)
        try:
            client.connect((sys.argv[1], 8001))
            if kind == socket.SOCK_DGRAM:
                client.send(b'?')
            print(client.recv(99).decode(), end=';')
        except OSError:
            print(end=';')
";

#[tokio::test(flavor = "multi_thread")]
async fn a_client_outside_the_mesh_reaches_a_server_only_at_the_address_that_it_binds() {
    let Some([mut host, other]) = Host::several(User::Nobody) else { return };
    host.run_as_root("ip address add 10.0.0.99/24 dev eth0").await.unwrap();
    host.run_as_root("ip route add local 10.0.0.128/25 dev lo").await.unwrap();
    let add_ipv6 = |last: u8| format!("ip address add fd00::{last}/64 dev eth0 nodad");
    let has_ipv6 = host.run_as_root(&add_ipv6(1)).await.is_ok() && other.run_as_root(&add_ipv6(2)).await.is_ok();
    host.start("server", "meshstore server --mtls permissive --listen-mesh-addr 0.0.0.0:15012");
    host.write("server.py", PRIVATE_SERVER);
    host.serve("db", "--address 10.0.0.1 --protocol tcp --port 8001 --udp-port 8001 -- python3 server.py").await;
    for one in [&host, &other] {
        one.write("client.py", PRIVATE_CLIENT);
    }
    other.expect("python3 client.py 10.0.0.99", "10.0.0.99;udp;").await;
    assert_eq!(other.run("python3 client.py 10.0.0.1").await.unwrap(), ";;");
    host.expect("meshstore run --service shop -- python3 client.py db | cut -d';' -f1", "10.0.0.99").await;

    // Only a local route gives the host this address.
    let status = |url: &str| format!("curl -so /dev/null -w '%{{http_code}}' {url}");
    host.serve("web", "--address 10.0.0.1 --port 8002 -- python3 -m http.server 8002").await;
    other.expect(&status("10.0.0.200:8002"), "200").await;
    assert!(other.run("python3 client.py 10.0.0.200").await.unwrap().starts_with(';'));
    if has_ipv6 {
        host.serve("six", "--address fd00::1 --port 8003 -- python3 -m http.server --bind 10.0.0.99 8003").await;
        other.expect(&status("10.0.0.99:8003"), "200").await;
        assert_eq!(other.run(&status("[fd00::1]:8003")).await.unwrap(), "503");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_a_multicast_address_and_a_stub_resolver_do_not_disturb_an_application() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    // A container may lack /dev/net/tun.
    host.run_as_root("ip tuntap add tun0 mode tun || ip link add tun0 type veth").await.unwrap();
    host.run_as_root("ip address add 10.8.0.6/24 dev tun0 && ip address add 239.1.1.1/32 dev eth0 autojoin")
        .await
        .unwrap();
    host.start("server", "meshstore server");
    host.write("stub.py", "import socket, time\nudp = socket.socket(type=socket.SOCK_DGRAM)\nudp.bind(('127.0.0.53', 5300))\nprint('bound', flush=True)\ntime.sleep(600)");
    host.start("stub", "python3 stub.py");
    host.printed("stub", "bound").await;
    let run = "meshstore run --service dns --capture namespace --udp-port 5300";
    host.expect(&format!("{run} -- ip -o -4 address show tun0 | grep -o '10[^ ]*/24'"), "10.8.0.6/24").await;

    // Its own socket does not get its queries to the stub resolver.
    host.serve("web", "--port 8080 -- python3 web.py").await;
    host.write("resolv.conf", "nameserver 127.0.0.53\n");
    host.write(
        "dns.py",
        "import socket\nudp = socket.socket(type=socket.SOCK_DGRAM)\nudp.bind(('', 53))\nprint(socket.gethostbyname('web') != '')",
    );
    let script = "mount --bind resolv.conf /etc/resolv.conf && ./meshstore run --service dns -- python3 dns.py";
    let directory = host.run("pwd").await.unwrap();
    let resolved = host.run_as_root(&format!("cd {} && unshare --mount sh -c '{script}'", directory.trim())).await;
    assert_eq!(resolved.unwrap().trim(), "True");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_gets_connections_on_a_standby_virtual_ip() {
    let Some([mut host, other]) = Host::several(User::Nobody) else { return };
    // In a container, `/proc/sys` may be read-only.
    if let Err(error) = host.run_as_root("echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind").await {
        return harness::skip(harness::Requirement::MOUNT, &error);
    }
    host.start("server", "meshstore server --mtls permissive --listen-mesh-addr 0.0.0.0:15012");
    host.write("index.html", "served");
    host.serve("web", "--address 10.0.0.1 --port 8001 -- python3 -m http.server --bind 10.0.0.99 8001").await;
    host.expect(CALL, "served").await;
    host.run_as_root("ip address add 10.0.0.99/32 dev eth0").await.unwrap();
    other.expect("curl --silent http://10.0.0.99:8001/", "served").await;
}
