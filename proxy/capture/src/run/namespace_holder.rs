//! The namespace holder: the first process of a program's network namespace. It configures the namespace and keeps it
//! alive.
//!
//! - A socket belongs to the network namespace in which it was created. The holder creates those that the proxy needs,
//!   and passes them to it.
//! - The program shares the holder's mount namespace, in which empty mounts cover the mesh's keys and tokens.
//! - When the proxy's process has exited, the holder terminates all other processes in the namespace, then exits.

use std::{
    fs,
    io::{self, Write},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::PermissionsExt,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, bail};
use rustix::{
    mount::{
        FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, fsconfig_create, fsmount, fsopen, mount, mount_bind,
    },
    net::{AddressFamily, SocketFlags, SocketType, socket_with},
};
use tokio::signal::unix::{SignalKind, signal};

use super::processes::{network_of, terminate_all};
use crate::fd_passing::{receive, send};

/// The port to which the program's connections are redirected.
pub(super) const PORT: u16 = 15001;
/// Sockets that the proxy gets at a time, for connections to the program.
const SOCKETS: usize = 16;
/// The PATH for `ip` and `nft`. A user's own PATH may lack the `sbin` directories.
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin";
/// Programs connect from this address, unless they connect to loopback.
pub(super) const SOURCE: Ipv4Addr = Ipv4Addr::new(169, 254, 99, 1);
const SOURCE_V6: &str = "fd6d:6573:6873::1/128";
/// The proxy connects to the program from this address. It belongs to no interface, so the program does not take it for its own.
pub(super) const CALLER: Ipv4Addr = Ipv4Addr::new(169, 254, 99, 2);

/// All connections are redirected to the proxy, except those to the program itself, and those of the proxy.
const RULES: &str = "table inet meshstore {
  chain output {
    type nat hook output priority -100;
    ip daddr 127.0.0.0/8 return
    ip6 daddr ::1 return
    ip saddr 169.254.99.2 return
    meta l4proto tcp redirect to :15001
    udp dport 53 redirect to :53
  }
}
";

/// The arguments of the namespace holder.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The program's namespace in the mesh
    #[arg(long)]
    namespace: String,
    #[arg(long)]
    cluster_domain: String,
    /// Listeners for the program's connections
    #[arg(long)]
    listeners: usize,
    /// The host has IPv6 connectivity
    #[arg(long)]
    ipv6: bool,
    /// A file or directory that the program must not read
    #[arg(long)]
    hide: Vec<PathBuf>,
}

/// Configures the namespace, and holds it while the process at the other end of standard input lives.
pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    // A supervisor that signals all processes at once, as systemd does, still gets a graceful shutdown.
    let _ignored = [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?, signal(SignalKind::hangup())?];
    let proxy = io::stdin();
    match prepare(args) {
        Ok(files) => send(&proxy, "ready", &files.iter().map(AsFd::as_fd).collect::<Vec<_>>())?,
        Err(error) => return Ok(send(&proxy, &format!("{error:#}"), &[])?),
    }
    // An error means the same as end of file.
    while receive(&proxy).is_ok_and(|(request, _)| !request.is_empty()) {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let make = |_| socket_with(AddressFamily::INET, SocketType::STREAM, flags, None);
        let sockets = (0..SOCKETS).map(make).collect::<Result<Vec<_>, _>>()?;
        if send(&proxy, "sockets", &sockets.iter().map(AsFd::as_fd).collect::<Vec<_>>()).is_err() {
            break;
        }
    }
    terminate_all(&network_of("self")?);
    Ok(())
}

/// Sets up the namespace. Returns the listeners, the two sockets for DNS, and a directory for the proxy's files.
fn prepare(args: &Args) -> anyhow::Result<Vec<OwnedFd>> {
    run_with_input(
        "ip",
        &["-batch", "-"],
        &format!(
            "link set lo up\naddress add {SOURCE}/32 dev lo\nroute add local {CALLER} dev lo\nroute add default dev lo\n"
        ),
    )?;
    if args.ipv6 {
        run_with_input(
            "ip",
            &["-6", "-batch", "-"],
            &format!("address add {SOURCE_V6} dev lo\nroute add default dev lo\n"),
        )?;
    }
    run_with_input("nft", &["-f", "-"], RULES)?;
    use_own_dns(&args.namespace, &args.cluster_domain).context("cannot give the program a resolv.conf of its own")?;
    for path in &args.hide {
        hide(path).with_context(|| format!("cannot hide {} from the program", path.display()))?;
    }
    let mut listeners = proxy::listen((Ipv4Addr::LOCALHOST, PORT).into(), args.listeners).context("cannot listen")?;
    if args.ipv6 {
        listeners.extend(proxy::listen((Ipv6Addr::LOCALHOST, PORT).into(), 1).context("cannot listen")?);
    }
    let mut files: Vec<OwnedFd> = listeners.into_iter().map(Into::into).collect();
    let dns = SocketAddr::from((Ipv4Addr::LOCALHOST, 53));
    let udp = UdpSocket::bind(dns)?;
    let tcp = TcpListener::bind(dns)?;
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    files.extend([udp.into(), tcp.into(), directory().context("cannot mount a tmpfs")?]);
    Ok(files)
}

/// Runs a program with this input.
pub(crate) fn run_with_input(program: &str, arguments: &[&str], input: &str) -> anyhow::Result<()> {
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", SYSTEM_PATH).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = match command.spawn() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let package = if program == "nft" { "nftables" } else { "iproute2" };
            bail!("{program} is not installed: install the package {package}")
        }
        spawned => spawned.with_context(|| format!("cannot run {program}"))?,
    };
    // If it fails, its own error has the reason.
    let _written = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        bail!("{program} failed: {}", text.lines().next().unwrap_or_default());
    }
    Ok(())
}

/// A tmpfs directory that has no path. The kernel removes it when the last process that uses it has exited.
fn directory() -> io::Result<OwnedFd> {
    let system = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&system)?;
    let flags = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    Ok(fsmount(&system, FsMountFlags::FSMOUNT_CLOEXEC, flags)?)
}

/// Covers a directory with an empty one, and a file with `/dev/null`.
fn hide(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        mount("tmpfs", path, "tmpfs", MountFlags::RDONLY, c"mode=0555")?;
    } else if path.is_file() {
        mount_bind("/dev/null", path)?;
    }
    Ok(())
}

/// Points the program's DNS resolution at the proxy. Only processes in its mount namespace see these files.
fn use_own_dns(namespace: &str, domain: &str) -> io::Result<()> {
    let resolv = Path::new("/etc/resolv.conf");
    if let Ok(host) = fs::read_to_string(resolv) {
        replace(resolv, &resolv_conf(&host, namespace, domain))?;
    }
    let switch = Path::new("/etc/nsswitch.conf");
    if let Some(own) = fs::read_to_string(switch).ok().and_then(|host| nsswitch_conf(&host)) {
        replace(switch, &own)?;
    }
    // nscd would respond with the host's view of DNS.
    let cache = Path::new("/run/nscd/socket");
    if cache.exists() { Ok(mount_bind("/dev/null", cache)?) } else { Ok(()) }
}

/// Bind-mounts other content over a file.
fn replace(path: &Path, content: &str) -> io::Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(file.path(), content)?;
    fs::set_permissions(file.path(), fs::Permissions::from_mode(0o644))?;
    // The content stays when the file is removed.
    Ok(mount_bind(file.path(), path)?)
}

/// The host's resolv.conf with the proxy as the DNS server, and names of the mesh first.
fn resolv_conf(host: &str, namespace: &str, domain: &str) -> String {
    let words =
        |key: &str| host.lines().rev().find_map(|line| line.trim().strip_prefix(key)).unwrap_or_default().trim();
    let domains = if words("search").is_empty() { words("domain") } else { words("search") };
    let search = format!("search {namespace}.svc.{domain} svc.{domain} {domain} {domains}");
    let options = host.lines().filter(|line| line.trim().starts_with("options"));
    let lines: Vec<_> = ["nameserver 127.0.0.1", search.trim()].into_iter().chain(options).collect();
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
    fn the_proxy_is_the_nameserver_and_search_domains_are_kept() {
        let host = "# by hand\nnameserver 10.0.0.1\nsearch corp.example\noptions ndots:2\n";
        let own = "nameserver 127.0.0.1\nsearch shop.svc.cluster.local svc.cluster.local cluster.local corp.example\noptions ndots:2\n";
        assert_eq!(resolv_conf(host, "shop", "cluster.local"), own);
        assert!(resolv_conf("", "shop", "cluster.local").ends_with("svc.cluster.local cluster.local\n"));
        let switch = "passwd: files\nhosts: files resolve [!UNAVAIL=return] dns\n";
        assert_eq!(nsswitch_conf(switch).as_deref(), Some("passwd: files\nhosts: files dns\n"));
        assert_eq!(nsswitch_conf("hosts: files dns\n"), None);
    }

    #[test]
    fn the_rules_redirect_to_the_port_of_the_proxy() {
        assert!(RULES.contains(&format!("redirect to :{PORT}\n")));
        assert!(RULES.contains(&format!("ip saddr {CALLER} return\n")));
    }
}
