//! Network namespaces: each host of a test has its own network stack, connected by a bridge.
//!
//! - The kernel drops packets. Connections are neither refused nor reset; they stall and resume later.
//! - Everything except one interface of this process is inside the namespaces, which are deleted on drop.

use std::{
    fs::File,
    net::{IpAddr, Ipv4Addr},
    os::fd::AsFd,
    process,
    sync::atomic::{AtomicU32, Ordering},
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{
    Requirement,
    commands::{or_skip, run},
};

/// Prefix length of the shared network.
const PREFIX_LEN: u8 = 24;
/// A host's only interface.
const INTERFACE: &str = "eth0";
/// A MAC address that no interface has.
const NO_INTERFACE: &str = "02:00:00:00:00:01";

/// A network of hosts. A host is known by its index.
#[derive(Debug)]
pub struct Namespaces {
    /// Prefix of all names.
    name: String,
    hosts: Vec<Ipv4Addr>,
    /// The address of this process, if the network reaches it.
    outside: Option<Ipv4Addr>,
}

impl Namespaces {
    /// Builds a network of hosts that this process can reach. If the machine does not allow that, it reports the
    /// skipped test and returns `None`.
    pub fn build(hosts: usize) -> Option<Self> {
        let (name, number) = name();
        let network = u8::try_from(number % 250).unwrap();
        let address = |at: usize| Ipv4Addr::new(10, 213, network, u8::try_from(at + 1).unwrap());
        Self { name, hosts: (0..hosts).map(address).collect(), outside: Some(address(hosts)) }.connect()
    }

    /// Builds a network of hosts with these addresses, which only reach each other. If the machine does not allow that,
    /// it reports the skipped test and returns `None`.
    pub fn isolated(hosts: &[Ipv4Addr]) -> Option<Self> {
        Self { name: name().0, hosts: hosts.to_vec(), outside: None }.connect()
    }

    fn connect(self) -> Option<Self> {
        or_skip(Requirement::NAMESPACES, self.try_connect()).map(|()| self)
    }

    fn try_connect(&self) -> Result<(), String> {
        let bridge_netns = self.bridge_netns();
        let outside = &self.name;
        run("ip", &["netns", "add", &bridge_netns])?;
        run("ip", &["-n", &bridge_netns, "link", "add", "bridge", "type", "bridge"])?;
        run("ip", &["-n", &bridge_netns, "link", "set", "bridge", "up"])?;
        if let Some(address) = self.outside {
            run("ip", &["link", "add", outside, "type", "veth", "peer", "name", "outside", "netns", &bridge_netns])?;
            run("ip", &["-n", &bridge_netns, "link", "set", "outside", "master", "bridge", "up"])?;
            run("ip", &["address", "add", &format!("{address}/{PREFIX_LEN}"), "dev", outside])?;
            run("ip", &["link", "set", outside, "up"])?;
        }
        for (at, address) in self.hosts.iter().enumerate() {
            let host = self.host(at);
            let port = port(at);
            let address = format!("{address}/{PREFIX_LEN}");
            run("ip", &["netns", "add", &host])?;
            run("ip", &["-n", &host, "link", "set", "lo", "up"])?;
            run(
                "ip",
                &["-n", &host, "link", "add", INTERFACE, "type", "veth", "peer", "name", &port, "netns", &bridge_netns],
            )?;
            run("ip", &["-n", &host, "address", "add", &address, "dev", INTERFACE])?;
            run("ip", &["-n", &host, "link", "set", INTERFACE, "up"])?;
            run("ip", &["-n", &bridge_netns, "link", "set", &port, "master", "bridge", "up"])?;
        }
        Ok(())
    }

    fn bridge_netns(&self) -> String {
        format!("{}hub", self.name)
    }

    fn host(&self, at: usize) -> String {
        format!("{}h{at}", self.name)
    }

    /// A host's address. The index after the last host is this process.
    pub fn address(&self, at: usize) -> IpAddr {
        self.hosts.get(at).copied().or(self.outside).unwrap().into()
    }

    /// A command prefix that runs a program on a host.
    pub fn within(&self, at: usize) -> [String; 4] {
        ["ip", "netns", "exec", &self.host(at)].map(str::to_owned)
    }

    /// Moves the calling thread to a host: its new sockets are there.
    pub fn enter(&self, at: usize) {
        let namespace = File::open(format!("/run/netns/{}", self.host(at))).unwrap();
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    /// Partitions a host from all others.
    pub fn set_link_down(&self, at: usize) {
        self.change(&["-n", &self.bridge_netns(), "link", "set", &port(at), "down"]);
    }

    /// Drops all packets from one host to another.
    pub fn drop_packets(&self, from: usize, to: usize) {
        let to = self.address(to).to_string();
        let args = ["neighbour", "replace", &to, "lladdr", NO_INTERFACE, "nud", "permanent", "dev", INTERFACE];
        self.change(&[&["-n", &self.host(from)], &args[..]].concat());
    }

    /// Limits the bandwidth to a host, so that many packets are lost.
    pub fn limit_bandwidth(&self, at: usize) {
        let args =
            ["qdisc", "replace", "dev", &port(at), "root", "tbf", "rate", "2mbit", "burst", "8kb", "latency", "5ms"];
        run("tc", &[&["-n", &self.bridge_netns()], &args[..]].concat()).unwrap();
    }

    /// Heals all faults.
    pub fn heal(&self) {
        for at in 0..self.hosts.len() {
            self.change(&["-n", &self.bridge_netns(), "link", "set", &port(at), "up"]);
            self.change(&["-n", &self.host(at), "neighbour", "flush", "all", "nud", "permanent"]);
            // An error is ignored, because the bandwidth may not have been limited.
            let _ = run("tc", &["-n", &self.bridge_netns(), "qdisc", "delete", "dev", &port(at), "root"]);
        }
    }

    fn change(&self, args: &[&str]) {
        run("ip", args).unwrap_or_else(|error| panic!("{self:?}: {error}"));
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // Deleting fails if a namespace was never created. The interface of this process disappears with its veth peer.
        for namespace in (0..self.hosts.len()).map(|at| self.host(at)).chain([self.bridge_netns()]) {
            let _ = run("ip", &["netns", "delete", &namespace]);
        }
    }
}

/// A name that no other network on this machine has, and a number.
fn name() -> (String, u32) {
    static BUILT: AtomicU32 = AtomicU32::new(0);
    let process = process::id();
    let number = BUILT.fetch_add(1, Ordering::Relaxed);
    (format!("net{number}p{process}"), process + number)
}

/// The bridge's port for a host.
fn port(at: usize) -> String {
    format!("port{at}")
}
