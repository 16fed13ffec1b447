//! The files that an application sees differently from its host, by mounts in its mount namespace.
//!
//! - `resolv.conf`, `nsswitch.conf` and `hosts` direct its lookups to the sidecar, and follow the host's changes.
//! - Empty mounts mask the mesh's keys and tokens.
//! - In a user namespace, it gets copies of the files whose owner its libraries and tools check.

use std::{
    collections::HashMap,
    fs,
    io::{self, Read, Seek},
    net::Ipv4Addr,
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use anyhow::Context;
use nix::unistd::{geteuid, gethostname};
use rustix::mount::{MountFlags, mount, mount_bind};
use types::names::NAME_SERVER;

use super::addresses;

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// How often [`FileMounts`] are checked.
const REMOUNT_INTERVAL: Duration = Duration::from_secs(1);
/// The modes of mounted files.
const PUBLIC: u32 = 0o644;
const PRIVATE: u32 = 0o600;
/// Files, and directories of files, that their reader rejects unless they belong to root or to its own user. An
/// unprivileged user namespace cannot map root, whose files appear to belong to `nobody`.
const OWNER_CHECKED: [&str; 3] = [
    // What the default ssh_config includes: OpenSSH's `readconf.c` checks it.
    "/etc/ssh/ssh_config.d",
    "/etc/crypto-policies/back-ends/openssh.config",
    // The default key of Debian's PostgreSQL: its `check_ssl_key_file_permissions`.
    "/etc/ssl/private/ssl-cert-snakeoil.key",
];

/// The files that the application sees differently. When the host replaces one by a rename, the kernel detaches the
/// mount over it.
pub(super) struct FileMounts {
    service: String,
    namespace: String,
    domain: String,
    /// The DNS servers in the nftables rules. The proxy forwards their queries to the host's current servers.
    pub(super) name_servers: Vec<Ipv4Addr>,
    address: Ipv4Addr,
    resolv_conf: Option<MountedFile>,
    hosts: Option<MountedFile>,
    hidden: Vec<PathBuf>,
    /// The copies of [`OWNER_CHECKED`] files. `None` without a user namespace.
    copies: Option<HashMap<PathBuf, MountedFile>>,
}

impl FileMounts {
    /// Mounts the application's files in the current mount namespace. `namespace` and `domain` give the DNS search
    /// domains, and `service` and `address` are the application's own.
    pub(super) fn create(
        service: &str,
        namespace: &str,
        domain: &str,
        address: Ipv4Addr,
        hidden: &[PathBuf],
    ) -> anyhow::Result<Self> {
        let (name_servers, resolv_conf) =
            use_own_dns(namespace, domain).context("cannot bind-mount the application's resolv.conf")?;
        let hosts = use_own_hostname(service, address).context("cannot bind-mount the application's /etc/hosts")?;
        for path in hidden {
            hide(path).with_context(|| format!("cannot hide {} from the application", path.display()))?;
        }
        Ok(Self {
            service: service.to_owned(),
            namespace: namespace.to_owned(),
            domain: domain.to_owned(),
            name_servers,
            address,
            resolv_conf,
            hosts,
            hidden: hidden.iter().filter(|path| !path.is_dir()).cloned().collect(),
            copies: None,
        })
    }

    /// Bind-mounts copies of the [`OWNER_CHECKED`] files, or updates them. They belong to the application's user, who
    /// can read the originals too.
    pub(super) fn copy_owner_checked_files(&mut self) {
        let copies = self.copies.get_or_insert_default();
        copies.retain(|path, _| path.is_file());
        let files_in = |path: &&str| match fs::read_dir(path) {
            Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
            Err(_) => vec![PathBuf::from(path)],
        };
        let is_foreign = |file: fs::Metadata| file.is_file() && file.uid() != geteuid().as_raw();
        for path in OWNER_CHECKED.iter().flat_map(files_in).filter(|path| fs::metadata(path).is_ok_and(is_foreign)) {
            // A file that the user may not read gets no copy.
            let copy = read_text(&path).and_then(|content| replace(&path, &content, PRIVATE));
            copies.extend(copy.ok().map(|copy| (path, copy)));
        }
        for copy in copies.values_mut() {
            let _retried = copy.refresh(str::to_owned);
        }
    }

    /// Restores the mounts that the host has detached, and follows in-place edits, until the process exits. What fails
    /// is retried.
    pub(super) fn maintain(mut self) {
        let search = format!("search {}.svc.{} ", self.namespace, self.domain);
        loop {
            thread::sleep(REMOUNT_INTERVAL);
            let own_resolv_conf = |host: &str| resolv_conf(host, &self.name_servers, &self.namespace, &self.domain);
            if let Some(host) = read_text(RESOLV_CONF).ok().filter(|text| !text.contains(&search)) {
                self.resolv_conf = replace(Path::new(RESOLV_CONF), &own_resolv_conf(&host), PUBLIC).ok();
            }
            if let Some(file) = &mut self.resolv_conf {
                let _retried = file.refresh(own_resolv_conf);
            }
            if let Ok(Some(file)) = use_own_hostname(&self.service, self.address) {
                self.hosts = Some(file);
            }
            if let Some(file) = &mut self.hosts {
                let _retried = file
                    .refresh(|host| own_hosts(host, &self.service, self.address).unwrap_or_else(|| host.to_owned()));
            }
            if self.copies.is_some() {
                self.copy_owner_checked_files();
            }
            // A masked file appears as the device `/dev/null`, so a regular file here has lost its mask.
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
        let mut bytes = Vec::new();
        self.host.read_to_end(&mut bytes)?;
        let content = derive(&String::from_utf8_lossy(&bytes));
        if content != self.content {
            // The file is written before it is truncated, so that no reader finds it empty.
            self.own.write_all_at(content.as_bytes(), 0)?;
            self.own.set_len(content.len() as u64)?;
            self.content = content;
        }
        Ok(())
    }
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

/// Redirects the application's DNS queries to the proxy, and returns its servers and its resolv.conf. Only processes in
/// its mount namespace see these files.
fn use_own_dns(namespace: &str, domain: &str) -> io::Result<(Vec<Ipv4Addr>, Option<MountedFile>)> {
    let resolv = Path::new(RESOLV_CONF);
    let host = read_text(resolv).ok();
    let servers = name_servers(host.as_deref().unwrap_or_default());
    let mounted =
        host.map(|host| replace(resolv, &resolv_conf(&host, &servers, namespace, domain), PUBLIC)).transpose()?;
    let switch = Path::new("/etc/nsswitch.conf");
    if let Some(own) = read_text(switch).ok().and_then(|host| nsswitch_conf(&host)) {
        replace(switch, &own, PUBLIC)?;
    }
    // nscd would respond with the host's view of DNS.
    let cache = Path::new("/run/nscd/socket");
    if cache.exists() {
        mount_bind("/dev/null", cache)?;
    }
    Ok((servers, mounted))
}

fn use_own_hostname(service: &str, own: Ipv4Addr) -> io::Result<Option<MountedFile>> {
    let path = Path::new("/etc/hosts");
    let Ok(hosts) = read_text(path) else { return Ok(None) };
    own_hosts(&hosts, service, own).map(|hosts| replace(path, &hosts, PUBLIC)).transpose()
}

/// The application's `/etc/hosts`, if it differs from the host's.
fn own_hosts(hosts: &str, service: &str, own: Ipv4Addr) -> Option<String> {
    addresses::hosts_file(hosts, &gethostname().ok()?.to_string_lossy(), service, own)
}

/// A comment may be in another encoding than UTF-8.
fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

/// Bind-mounts other content over a file.
fn replace(path: &Path, content: &str, mode: u32) -> io::Result<MountedFile> {
    let host = fs::File::open(path)?;
    let file = tempfile::NamedTempFile::new()?;
    fs::write(file.path(), content)?;
    fs::set_permissions(file.path(), fs::Permissions::from_mode(mode))?;
    mount_bind(file.path(), path)?;
    // The content stays when the file is removed.
    Ok(MountedFile { host, own: file.into_file(), content: content.to_owned() })
}

/// The servers of a resolv.conf, or its default. The namespace may lack a route to one with an IPv6 address, which gets
/// an alias.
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
    let hostname = gethostname().unwrap_or_default();
    let hostname = hostname.to_string_lossy();
    let domains = search_domains(host, &hostname);
    // Unlike in Kubernetes, `svc.DOMAIN` is missing. It would expand every `SERVICE.NAMESPACE`, which the DNS proxy
    // does only where that name is unambiguous.
    let search = format!("search {namespace}.svc.{domain} {domain} {domains}");
    let options = host.lines().filter(|line| line.trim().starts_with("options"));
    let servers = servers.iter().map(|server| format!("nameserver {server}"));
    let lines: Vec<_> = servers.chain([search.trim()].into_iter().chain(options).map(str::to_owned)).collect();
    lines.join("\n") + "\n"
}

/// The search list of a resolv.conf: its last `search` or `domain` line, or else the domain of the hostname. Source:
/// resolv.conf(5).
fn search_domains<'a>(resolv_conf: &'a str, hostname: &'a str) -> &'a str {
    let value = |line: &'a str| ["search", "domain"].into_iter().find_map(|key| line.trim().strip_prefix(key));
    let named = resolv_conf.lines().rev().filter_map(value).map(str::trim).find(|domains| !domains.is_empty());
    named.or_else(|| Some(hostname.split_once('.')?.1)).unwrap_or_default()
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
        assert_eq!(search_domains("search old.example\ndomain corp.example\n", "h.other.example"), "corp.example");
        assert_eq!(search_domains("nameserver 10.0.0.1\n", "h.corp.example"), "corp.example");
        assert_eq!(search_domains("", "h"), "");
        let switch = "passwd: files\nhosts: files resolve [!UNAVAIL=return] dns\n";
        assert_eq!(nsswitch_conf(switch).as_deref(), Some("passwd: files\nhosts: files dns\n"));
        assert_eq!(nsswitch_conf("hosts: files dns\n"), None);
    }
}
