//! The namespace holder: the first process of an application's network namespace. It creates and configures the namespace, and
//! keeps it alive.
//!
//! - A socket belongs to the network namespace in which it was created. The holder creates those that the proxy needs,
//!   and passes them to it.
//! - The application shares the holder's mount namespace, in which empty mounts mask the mesh's keys and tokens.
//! - When the proxy's process has exited, the holder terminates all other processes in the namespace, then exits.

use std::{
    fs,
    io::{self, Seek, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::{FileExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use anyhow::Context;
use nix::{libc::IPPROTO_RAW, unistd::gethostname};
use proxy::NamedFds;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, UnmountFlags, fsconfig_create, fsmount, fsopen, mount,
    mount_bind, unmount,
};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::{
    runtime,
    signal::unix::{SignalKind, signal},
};
use types::names::NAME_SERVER;

use super::{
    addresses::{self, HostAddresses},
    datagrams, handshakes, interfaces, namespaces,
    processes::{netns_of, terminate_all},
    rules::{self, DNS_LISTENER_PORT, INJECTED_MARK, PROXY_PORT},
};
use crate::{
    fd_passing::{parent_socket, receive, send, send_named},
    subprocess::{NftMissing, nft},
};

/// The names of the file descriptors that the holder opens. Those with one for each address family have IPv4 first.
pub(super) mod fd {
    pub(crate) const STATE_DIRECTORY: &str = "namespace state directory";
    pub(crate) const API_DIRECTORY: &str = "namespace API directory";
    pub(crate) const NFLOG: &str = "namespace NFLOG";
    pub(crate) const DNS: &str = "namespace DNS";
    pub(crate) const RAW: &str = "namespace raw sockets";
    pub(crate) const DATAGRAMS: &str = "namespace datagrams";
    pub(crate) const CONNECTIONS: &str = "namespace connections";
}

/// Sockets that the proxy gets at a time, for connections to the application.
const SOCKETS: usize = 16;
const KERNEL_MODULES: &str = "capture needs the kernel modules nft_tproxy, nft_socket, nft_limit, nft_log and nfnetlink_log: load them with modprobe";
/// The first message of a holder that has succeeded, without and with IPv6 in its namespace.
pub(super) const READY: &str = "ready";
pub(super) const READY_WITH_IPV6: &str = "ready with IPv6";
/// The request for sockets of IPv6. Any other request is one for IPv4. A request carries the socket for its response, since several
/// processes send requests after a hot restart.
pub(super) const IPV6_SOCKETS: &str = "IPv6 sockets";
/// The start of a message with new [`HostAddresses`], as JSON. It has no response.
pub(super) const ADDRESSES: &str = "addresses ";
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// How often [`FileMounts`] are checked.
const REMOUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The `net.*` sysctls that operators tune for servers. A new network namespace starts with the kernel's defaults.
const INHERITED_SYSCTLS: [&str; 14] = [
    "core/somaxconn",
    "ipv4/ip_autobind_reuse",
    "ipv4/ip_local_port_range",
    "ipv4/ip_local_reserved_ports",
    "ipv4/ip_nonlocal_bind",
    "ipv4/ip_unprivileged_port_start",
    "ipv4/ping_group_range",
    "ipv4/tcp_keepalive_intvl",
    "ipv4/tcp_keepalive_probes",
    "ipv4/tcp_keepalive_time",
    "ipv4/tcp_max_syn_backlog",
    "ipv4/tcp_syn_retries",
    "ipv6/bindv6only",
    "ipv6/ip_nonlocal_bind",
];

/// Their values in this process's network namespace, each as `PATH=VALUE`.
pub(super) fn inherited_sysctls() -> impl Iterator<Item = String> {
    INHERITED_SYSCTLS.into_iter().filter_map(|name| {
        let path = format!("/proc/sys/net/{name}");
        Some(format!("{path}={}", fs::read_to_string(&path).ok()?.trim()))
    })
}

/// The arguments of the namespace holder.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Create a user namespace, too
    #[arg(long)]
    user_namespace: bool,
    /// The application's namespace in the mesh
    #[arg(long)]
    namespace: String,
    #[arg(long)]
    cluster_domain: String,
    /// Listeners for the application's connections
    #[arg(long)]
    listeners: usize,
    /// The addresses of the namespace, as JSON
    #[arg(long, value_parser = |text: &str| serde_json::from_str::<HostAddresses>(text))]
    addresses: HostAddresses,
    /// An empty directory for the socket of the Workload API, which the holder removes
    #[arg(long)]
    api_directory: PathBuf,
    /// A port of the host's loopback that the application may reach
    #[arg(long = "host-loopback-port")]
    host_loopback_ports: Vec<u16>,
    /// A file or directory that the application must not read
    #[arg(long)]
    hide: Vec<PathBuf>,
    /// A sysctl of the host's network namespace, as PATH=VALUE
    #[arg(long)]
    sysctl: Vec<String>,
}

/// Creates the namespace, and holds it while the other end of standard input is open.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    if let Err(error) = namespaces::create(args.user_namespace) {
        // This process may still be in the host's network namespace, whose processes it must not terminate.
        return Ok(send(io::stdin(), &format!("{error:#}"), &[])?);
    }
    let held = runtime::Builder::new_current_thread().enable_all().build()?.block_on(hold(args));
    // The mount may be missing. Whatever fails here leaves only an empty directory.
    let _unmounted = unmount(&args.api_directory, UnmountFlags::DETACH);
    let _removed = fs::remove_dir(&args.api_directory);
    terminate_all(&netns_of("self")?);
    held
}

async fn hold(args: &Args) -> anyhow::Result<()> {
    // A supervisor that signals all processes simultaneously, as systemd does, still gets a graceful shutdown.
    let _ignored = [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?, signal(SignalKind::hangup())?];
    let proxy = parent_socket()?;
    let name_servers = match prepare(args).await {
        Ok((text, files, name_servers)) => {
            send(&proxy, text, &[])?;
            send_named(&proxy, &files).await?;
            name_servers
        }
        Err(error) => return Ok(send(&proxy, &format!("{error:#}"), &[])?),
    };
    let mut addresses = args.addresses.clone();
    // An error is treated as EOF.
    while let Some((request, reply_to)) = receive(&proxy).await.ok().filter(|(request, _)| !request.is_empty()) {
        if let Some(current) = request.strip_prefix(ADDRESSES) {
            let current = serde_json::from_str(current)?;
            let loaded = load_rules(args, &current, &name_servers);
            if let Err(error) = loaded.and(interfaces::update(&addresses, &current).await) {
                let _closed =
                    writeln!(io::stderr(), "meshstore: cannot give the program the host's new addresses: {error:#}");
            }
            addresses = current;
            continue;
        }
        let domain = if request == IPV6_SOCKETS { Domain::IPV6 } else { Domain::IPV4 };
        let sockets = (0..SOCKETS).map(|_| transparent_socket(domain)).collect::<io::Result<Vec<_>>>()?;
        if let Some(reply_to) = reply_to.first() {
            // A replaced proxy may have exited.
            let _exited = send(reply_to, "sockets", &sockets.iter().map(AsFd::as_fd).collect::<Vec<_>>());
        }
    }
    Ok(())
}

/// A TCP socket that can bind any address (`IP_TRANSPARENT`).
fn transparent_socket(domain: Domain) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::STREAM.nonblocking(), None)?;
    // The option holds for both families.
    socket.set_ip_transparent_v4(true)?;
    Ok(socket)
}

/// Sets up the namespace. Returns the first message, the file descriptors that follow it, and the application's DNS servers.
async fn prepare(args: &Args) -> anyhow::Result<(&'static str, NamedFds, Vec<Ipv4Addr>)> {
    // A user namespace rejects the host's range, of which it has only this group.
    let group = rustix::process::getgid().as_raw();
    let _default = fs::write("/proc/sys/net/ipv4/ping_group_range", format!("{group} {group}"));
    for (path, value) in args.sysctl.iter().filter_map(|sysctl| sysctl.split_once('=')) {
        // In a container, `/proc/sys` may be read-only.
        let _default = fs::write(path, value);
    }
    let has_ipv6 = interfaces::configure(&args.addresses).await?;
    let (name_servers, resolv_conf) = use_own_dns(&args.namespace, &args.cluster_domain)
        .context("cannot bind-mount the application's resolv.conf")?;
    load_rules(args, &args.addresses, &name_servers)
        .map_err(|error| if error.is::<NftMissing>() { error } else { error.context(KERNEL_MODULES) })?;
    let hosts = use_own_hostname(args.addresses.own()).context("cannot bind-mount the application's /etc/hosts")?;
    for path in &args.hide {
        hide(path).with_context(|| format!("cannot hide {} from the application", path.display()))?;
    }
    let mounts = FileMounts {
        namespace: args.namespace.clone(),
        domain: args.cluster_domain.clone(),
        name_servers: name_servers.clone(),
        address: args.addresses.own(),
        resolv_conf,
        hosts,
        hidden: args.hide.iter().filter(|path| !path.is_dir()).cloned().collect(),
    };
    thread::Builder::new().name("mounts".to_owned()).spawn(move || mounts.maintain())?;
    // Only this application sees the socket, so no other gets its identity.
    mount("tmpfs", &args.api_directory, "tmpfs", MountFlags::NOSUID, c"mode=0755").context("cannot mount a tmpfs")?;
    Ok((if has_ipv6 { READY_WITH_IPV6 } else { READY }, open_files(args)?, name_servers))
}

fn load_rules(args: &Args, addresses: &HostAddresses, name_servers: &[Ipv4Addr]) -> anyhow::Result<()> {
    let table = rules::Table {
        addresses: &addresses.ipv4_addresses(),
        ipv6_addresses: &addresses.ipv6,
        name_servers,
        host_loopback_ports: &args.host_loopback_ports,
    };
    nft(&["-f", "-"], &table.rules())
}

fn open_files(args: &Args) -> anyhow::Result<NamedFds> {
    let mut files = NamedFds::new();
    let mut add = |name: &str, more: Vec<OwnedFd>| files.entry(name.to_owned()).or_default().extend(more);
    add(fd::STATE_DIRECTORY, vec![directory().context("cannot mount a tmpfs, which needs Linux 5.2")?]);
    add(fd::API_DIRECTORY, vec![fs::File::open(&args.api_directory)?.into()]);
    add(fd::NFLOG, vec![handshakes::open_nflog().context("cannot open the NFLOG socket").context(KERNEL_MODULES)?]);
    add(fd::DNS, listeners((Ipv4Addr::LOCALHOST, DNS_LISTENER_PORT).into(), 1)?);
    let ipv6 = (!args.addresses.ipv6.is_empty()).then_some((IpAddr::from(Ipv6Addr::LOCALHOST), 1));
    for (loopback, count) in [(Ipv4Addr::LOCALHOST.into(), args.listeners)].into_iter().chain(ipv6) {
        let address = SocketAddr::new(loopback, PROXY_PORT);
        let raw = Socket::new(Domain::for_address(address), Type::RAW.nonblocking(), Some(IPPROTO_RAW.into()))?;
        raw.set_mark(INJECTED_MARK)?;
        add(fd::RAW, vec![raw.into()]);
        add(fd::DATAGRAMS, vec![datagrams::open(loopback)?.into()]);
        add(fd::CONNECTIONS, listeners(address, count)?);
    }
    Ok(files)
}

/// The files that the application sees differently. When the host replaces one by a rename, the kernel detaches the mount over it.
struct FileMounts {
    namespace: String,
    domain: String,
    /// The DNS servers in the nftables rules. The proxy forwards their queries to the host's current servers.
    name_servers: Vec<Ipv4Addr>,
    address: Ipv4Addr,
    resolv_conf: Option<MountedFile>,
    hosts: Option<MountedFile>,
    hidden: Vec<PathBuf>,
}

impl FileMounts {
    /// Mounts them again, and follows in-place edits, until the process exits. What fails is retried.
    fn maintain(mut self) {
        let search = format!("search {}.svc.{} ", self.namespace, self.domain);
        loop {
            thread::sleep(REMOUNT_INTERVAL);
            let own_resolv_conf = |host: &str| resolv_conf(host, &self.name_servers, &self.namespace, &self.domain);
            if let Some(host) = fs::read_to_string(RESOLV_CONF).ok().filter(|text| !text.contains(&search)) {
                self.resolv_conf = replace(Path::new(RESOLV_CONF), &own_resolv_conf(&host)).ok();
            }
            if let Some(file) = &mut self.resolv_conf {
                let _retried = file.refresh(own_resolv_conf);
            }
            if let Ok(Some(file)) = use_own_hostname(self.address) {
                self.hosts = Some(file);
            }
            if let Some(file) = &mut self.hosts {
                let _retried = file.refresh(|host| own_hosts(host, self.address).unwrap_or_else(|| host.to_owned()));
            }
            // A masked file is a device.
            for path in self.hidden.iter().filter(|path| path.is_file()) {
                let _retried = hide(path);
            }
        }
    }
}

/// A file that is bind-mounted over one of the host. Both stay open, since their path may resolve to either.
struct MountedFile {
    host: fs::File,
    own: fs::File,
    content: String,
}

impl MountedFile {
    /// Derives the content from that of the host's file again.
    fn refresh(&mut self, derive: impl FnOnce(&str) -> String) -> io::Result<()> {
        self.host.rewind()?;
        let content = derive(&io::read_to_string(&self.host)?);
        if content != self.content {
            // In this order, no reader finds it empty.
            self.own.write_all_at(content.as_bytes(), 0)?;
            self.own.set_len(content.len() as u64)?;
            self.content = content;
        }
        Ok(())
    }
}

/// Listeners that accept connections to any address.
fn listeners(address: SocketAddr, count: usize) -> anyhow::Result<Vec<OwnedFd>> {
    let listeners = proxy::listen(address, count).with_context(|| format!("cannot listen on {address}"))?;
    listeners.iter().try_for_each(|listener| SockRef::from(listener).set_ip_transparent_v4(true))?;
    Ok(listeners.into_iter().map(Into::into).collect())
}

/// A detached tmpfs mount. The kernel removes it when the last process that uses it has exited.
fn directory() -> io::Result<OwnedFd> {
    let system = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&system)?;
    let flags = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    Ok(fsmount(&system, FsMountFlags::FSMOUNT_CLOEXEC, flags)?)
}

/// Masks a directory with an empty one, and a file with `/dev/null`.
fn hide(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        mount("tmpfs", path, "tmpfs", MountFlags::RDONLY, c"mode=0555")?;
    } else if path.is_file() {
        mount_bind("/dev/null", path)?;
    }
    Ok(())
}

/// Redirects the application's DNS queries to the proxy, and returns its servers and its resolv.conf. Only processes in its mount namespace see these files.
fn use_own_dns(namespace: &str, domain: &str) -> io::Result<(Vec<Ipv4Addr>, Option<MountedFile>)> {
    let resolv = Path::new(RESOLV_CONF);
    let host = fs::read_to_string(resolv).ok();
    let servers = name_servers(host.as_deref().unwrap_or_default());
    let mounted = host.map(|host| replace(resolv, &resolv_conf(&host, &servers, namespace, domain))).transpose()?;
    let switch = Path::new("/etc/nsswitch.conf");
    if let Some(own) = fs::read_to_string(switch).ok().and_then(|host| nsswitch_conf(&host)) {
        replace(switch, &own)?;
    }
    // nscd would respond with the host's view of DNS.
    let cache = Path::new("/run/nscd/socket");
    if cache.exists() {
        mount_bind("/dev/null", cache)?;
    }
    Ok((servers, mounted))
}

fn use_own_hostname(own: Ipv4Addr) -> io::Result<Option<MountedFile>> {
    let path = Path::new("/etc/hosts");
    let hosts = fs::read_to_string(path).unwrap_or_default();
    own_hosts(&hosts, own).map(|hosts| replace(path, &hosts)).transpose()
}

/// The application's `/etc/hosts`, if it differs from the host's.
fn own_hosts(hosts: &str, own: Ipv4Addr) -> Option<String> {
    addresses::hosts_file(hosts, &gethostname().ok()?.to_string_lossy(), own)
}

/// Bind-mounts other content over a file.
fn replace(path: &Path, content: &str) -> io::Result<MountedFile> {
    let host = fs::File::open(path)?;
    let file = tempfile::NamedTempFile::new()?;
    fs::write(file.path(), content)?;
    fs::set_permissions(file.path(), fs::Permissions::from_mode(0o644))?;
    mount_bind(file.path(), path)?;
    // The content stays when the file is removed.
    Ok(MountedFile { host, own: file.into_file(), content: content.to_owned() })
}

/// The servers of a resolv.conf, or its default. The namespace may lack a route to one with an IPv6 address, which gets an alias.
fn name_servers(resolv_conf: &str) -> Vec<Ipv4Addr> {
    let named =
        resolv_conf.lines().filter_map(|line| line.trim().strip_prefix("nameserver")?.split_whitespace().next());
    let mut servers = Vec::new();
    for server in named.map(|server| server.parse().unwrap_or(NAME_SERVER)) {
        if !servers.contains(&server) {
            servers.push(server);
        }
    }
    if servers.is_empty() { vec![Ipv4Addr::LOCALHOST] } else { servers }
}

/// The host's resolv.conf, with names of the mesh first.
fn resolv_conf(host: &str, servers: &[Ipv4Addr], namespace: &str, domain: &str) -> String {
    let words =
        |key: &str| host.lines().rev().find_map(|line| line.trim().strip_prefix(key)).unwrap_or_default().trim();
    let domains = if words("search").is_empty() { words("domain") } else { words("search") };
    // Unlike in Kubernetes, `svc.DOMAIN` is missing. It would expand every `SERVICE.NAMESPACE`, which the DNS proxy does only
    // where that name is unambiguous.
    let search = format!("search {namespace}.svc.{domain} {domain} {domains}");
    let options = host.lines().filter(|line| line.trim().starts_with("options"));
    let servers = servers.iter().map(|server| format!("nameserver {server}"));
    let lines: Vec<_> = servers.chain([search.trim()].into_iter().chain(options).map(str::to_owned)).collect();
    lines.join("\n") + "\n"
}

/// The host's nsswitch.conf, if it resolves host names by other sources than DNS.
fn nsswitch_conf(host: &str) -> Option<String> {
    let is_hosts = |line: &&str| line.trim_start().starts_with("hosts:");
    let uses_resolved = host.lines().find(is_hosts)?.split_whitespace().any(|word| word == "resolve");
    let own = |line: &str| if is_hosts(&line) { "hosts: files dns\n".to_owned() } else { format!("{line}\n") };
    uses_resolved.then(|| host.lines().map(own).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mounted_file_follows_an_edit_in_place() {
        let [host, own] = [(); 2].map(|()| tempfile::NamedTempFile::new().expect("a file"));
        let open = |file: &tempfile::NamedTempFile| file.reopen().expect("readable");
        let mut mounted = MountedFile { host: open(&host), own: open(&own), content: String::new() };
        for text in ["a long text", "short"] {
            fs::write(host.path(), text).expect("written");
            mounted.refresh(str::to_uppercase).expect("refreshed");
            assert_eq!(fs::read_to_string(own.path()).expect("readable"), text.to_uppercase());
        }
    }

    #[test]
    fn servers_and_search_domains_are_kept() {
        let host = "# by hand\nnameserver 10.0.0.1\nnameserver fe80::1%eth0\nsearch corp.example\noptions ndots:2\n";
        let own = "nameserver 10.0.0.1\nnameserver 169.254.99.53\nsearch shop.svc.cluster.local cluster.local corp.example\noptions ndots:2\n";
        assert_eq!(resolv_conf(host, &name_servers(host), "shop", "cluster.local"), own);
        assert!(
            resolv_conf("", &[], "shop", "cluster.local").ends_with("search shop.svc.cluster.local cluster.local\n")
        );
        let switch = "passwd: files\nhosts: files resolve [!UNAVAIL=return] dns\n";
        assert_eq!(nsswitch_conf(switch).as_deref(), Some("passwd: files\nhosts: files dns\n"));
        assert_eq!(nsswitch_conf("hosts: files dns\n"), None);
    }
}
