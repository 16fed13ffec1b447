//! The nftables rules of a pod, on the real kernel. Plain sockets stand for the proxy and the application.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{ErrorKind, Read},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::fd::AsRawFd,
    process::{self, Command},
    thread,
    time::Duration,
};

use ::run::pod::{NodeProxy, Redirect, list_rules};
use agent::{Config, InboundUpstream, InboundUpstreamV6, WorkloadNetwork};
use clap::Parser;
use harness::{Requirement, skip};
use nix::sched::{CloneFlags, setns, unshare};
use socket2::{Domain, Socket, Type};
use types::{
    names::INBOUND_SOURCE,
    pod::{INBOUND_PORT, PORT_CLOSED_ADDRESS, PORT_OPEN_ADDRESS},
};

const ADDRESSES: [&str; 2] = ["10.0.0.2", "fd00::2"];
const TIMEOUT: Duration = Duration::from_secs(30);

/// The test's thread is in the pod, whose link leads to the namespace of a node.
struct Pod {
    node: File,
    proxy: TcpListener,
    application: TcpListener,
}

impl Pod {
    fn enter() -> Option<Self> {
        unshare(CloneFlags::CLONE_NEWNET).inspect_err(|error| skip(Requirement::NAMESPACES, error.desc())).ok()?;
        let node = File::open("/proc/thread-self/ns/net").unwrap();
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        sh(&format!("ip link add eth0 type veth peer eth0 netns /proc/{}/fd/{}", process::id(), node.as_raw_fd()));
        let listen = |port| TcpListener::bind(("::", port)).unwrap();
        let pod = Self { node, proxy: listen(INBOUND_PORT), application: listen(80) };
        let configure = |own, peer| {
            sh(&format!(
                "echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad; ip link set lo up; ip link set eth0 up
                 ip address add 10.0.0.{own}/24 dev eth0; ip address add fd00::{own}/64 dev eth0 nodad
                 ip route add default via 10.0.0.{peer}; ip route add default via fd00::{peer}"
            ))
        };
        configure(2, 1);
        pod.on_node(|| configure(1, 2));
        Some(pod)
    }

    fn on_node<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let entered = || setns(&self.node, CloneFlags::CLONE_NEWNET).map(|()| work()).unwrap();
        thread::scope(|scope| scope.spawn(entered).join().unwrap())
    }

    /// Connects from the node to port 80.
    fn call(&self, address: &str) -> Result<TcpStream, ErrorKind> {
        self.on_node(|| TcpStream::connect_timeout(&socket_address(address, 80), TIMEOUT)).map_err(|error| error.kind())
    }

    fn assert_redirects(&self, address: &str) {
        let client = self.call(address).unwrap();
        assert_eq!(accept(&self.proxy).peer_addr().unwrap().port(), client.local_addr().unwrap().port());
    }
}

/// Installs the rules of node mode with every option. They include a sidecar's rules. The test's user is the proxy's.
fn install() {
    let flags = "redirect --address=10.0.0.2,fd00::2 --include-inbound-ports=80,81 --exclude-inbound-ports=81 \
                 --include-outbound-cidrs=10.0.0.0/8,fd00::/8 --exclude-outbound-cidrs=10.1.0.0/17 --exclude-outbound-ports=5432";
    let proxy = NodeProxy { uid: nix::unistd::geteuid().as_raw(), probe_ports: vec![80] };
    Redirect::parse_from(flags.split_whitespace())
        .install("nameserver 10.0.0.1\nnameserver fd00::1", Some(&proxy))
        .unwrap();
}

fn accept(listener: &TcpListener) -> TcpStream {
    // The accepted socket inherits the timeout.
    socket2::SockRef::from(listener).set_read_timeout(Some(TIMEOUT)).unwrap();
    listener.accept().unwrap().0
}

fn socket_address(ip: &str, port: u16) -> SocketAddr {
    SocketAddr::new(ip.parse().unwrap(), port)
}

fn sh(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", &format!("PATH=$PATH:/usr/sbin; {script}")]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Before you add an expression, check that the kernels of `docs/operations/platforms.md` have it.
#[test]
fn the_rules_use_only_expressions_that_common_kernels_have() {
    const IN_NF_TABLES: [&str; 7] = ["bitwise", "cmp", "dynset", "immediate", "lookup", "meta", "payload"];
    const IN_OTHER_MODULES: [&str; 3] = ["ct", "nat", "redir"];
    let Some(_pod) = Pod::enter() else { return };
    install();
    let listing = sh("nft --debug=netlink list ruleset");
    let used: BTreeSet<_> =
        listing.lines().filter_map(|line| line.trim().strip_prefix("[ ")?.split(' ').next()).collect();
    assert_eq!(used, IN_NF_TABLES.into_iter().chain(IN_OTHER_MODULES).collect());
}

#[test]
fn every_address_of_a_pod_is_captured_and_forwarded_packets_are_not() {
    let Some(pod) = Pod::enter() else { return };
    install();
    let listing = list_rules().unwrap();
    sh("ip address add 10.0.0.3/24 dev eth0; ip address add fd00::3/64 dev eth0 nodad");
    for address in ADDRESSES.into_iter().chain(["10.0.0.3", "fd00::3"]) {
        pod.assert_redirects(address);
    }
    assert_eq!(list_rules().unwrap(), listing, "a learned address is no change of the rules");

    sh("echo 1 >/proc/sys/net/ipv4/ip_forward; ip route add unreachable 192.0.2.1");
    assert_eq!(pod.call("192.0.2.1").err(), Some(ErrorKind::HostUnreachable));
}

#[tokio::test]
async fn the_proxy_reaches_an_application_on_a_second_interface_only_for_its_callers() {
    let Some(pod) = Pod::enter() else { return };
    drop(pod.application);
    sh("ip link add net1 up type veth peer other; ip link set other up
        ip address add 10.9.0.2/24 dev net1; ip address add fd09::2/64 dev net1 nodad");
    install();
    for encodes_caller in [true, false] {
        let upstream = InboundUpstream {
            source: INBOUND_SOURCE,
            destination: ADDRESSES[0].parse().unwrap(),
            listeners: None,
            ipv6: Some(InboundUpstreamV6 {
                source: "::1".parse().unwrap(),
                destination: ADDRESSES[1].parse().unwrap(),
            }),
            mark: None,
            encodes_caller,
            publishes_loopback: false,
            explicit_ports: Vec::new(),
        };
        let config = Config { inbound_upstream: Some(upstream), pod_token: Some("token".into()), ..Config::default() };
        let network = WorkloadNetwork::new(&config);
        let wildcard_sees = if encodes_caller { "10.9.0.1" } else { "127.0.0.6" };
        for (bound, caller, called, seen_caller) in [
            ("10.9.0.2", "10.9.0.1", "10.9.0.2", Some("127.0.0.6")),
            ("fd09::2", "fd09::1", "fd09::2", Some("::6")),
            ("0.0.0.0", "10.9.0.1", "10.9.0.2", Some(wildcard_sees)),
            ("10.9.0.2", "10.0.0.1", "10.0.0.2", None),
            ("127.0.0.1", "10.9.0.1", "10.9.0.2", None),
            ("127.0.0.1", "10.9.0.1", "127.0.0.1", None),
            ("127.0.0.1", "10.9.0.1", "0.0.0.0", None),
        ] {
            let application = TcpListener::bind(socket_address(bound, 80)).unwrap();
            let original = network.original_addresses(caller.parse().unwrap(), called.parse().unwrap(), false);
            let connected = network.connect(socket_address("127.0.0.1", 80), original).await;
            let seen = connected.is_ok().then(|| accept(&application).peer_addr().unwrap().ip().to_string());
            assert_eq!(seen.as_deref(), seen_caller, "bound={bound} called={called} encodes_caller={encodes_caller}");
        }
    }
}

#[test]
fn a_probed_port_refuses_while_the_proxy_reports_it_as_closed() {
    let Some(pod) = Pod::enter() else { return };
    install();
    let announce = |state| UdpSocket::bind("127.0.0.1:0").unwrap().send_to(&[], (state, 80)).unwrap_err();
    for address in ADDRESSES {
        announce(PORT_CLOSED_ADDRESS);
        assert_eq!(pod.call(address).err(), Some(ErrorKind::ConnectionRefused));
        announce(PORT_OPEN_ADDRESS);
        pod.assert_redirects(address);
    }
}

#[test]
fn an_idle_connection_from_before_the_rules_is_closed_or_reset_by_either_side() {
    let Some(pod) = Pod::enter() else { return };
    let mut cases = Vec::new();
    for address in ADDRESSES {
        for linger in [None, Some(Duration::ZERO)] {
            cases.push((pod.call(address).unwrap(), accept(&pod.application), linger));
            let client = pod.call(address).unwrap();
            cases.push((accept(&pod.application), client, linger));
        }
    }
    install();
    for (closing, mut other, linger) in cases {
        socket2::SockRef::from(&closing).set_linger(linger).unwrap();
        drop(closing);
        other.set_read_timeout(Some(TIMEOUT)).unwrap();
        let expected = linger.map_or(Ok(0), |_| Err(ErrorKind::ConnectionReset));
        assert_eq!(other.read(&mut [0]).map_err(|error| error.kind()), expected, "{other:?}");
    }
}

#[test]
fn an_application_does_not_see_its_proxy_as_localhost_by_ipv6() {
    let Some(pod) = Pod::enter() else { return };
    install();
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None).unwrap();
    socket.bind(&socket_address("::1", 0).into()).unwrap();
    socket.connect_timeout(&socket_address("fd00::2", 80).into(), TIMEOUT).unwrap();
    assert_eq!(accept(&pod.application).peer_addr().unwrap().ip(), "::6".parse::<IpAddr>().unwrap());
    // From any other source, the proxy calls its own pod as a client of the mesh.
    for address in ADDRESSES {
        let _client = TcpStream::connect(socket_address(address, 80)).unwrap();
        accept(&pod.proxy);
    }
}
