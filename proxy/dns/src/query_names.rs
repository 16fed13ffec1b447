//! What the form of a queried name says, without the configuration of the mesh.

/// Splits `_PORT._tcp.HOST`.
pub fn port_and_host(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix('_')?.split_once("._tcp.")
}

/// The hosts that a name may belong to. The names of instances and of SRV records have more labels than their host.
pub fn possible_hosts(name: &str) -> Vec<&str> {
    let host = port_and_host(name).map_or(name, |(_, host)| host);
    let parent = types::names::instance_and_host(host).map(|(_, parent)| parent).filter(|parent| parent.contains('.'));
    [host].into_iter().chain(parent).collect()
}

/// Whether `name` is `domain`, or below it.
pub fn is_subdomain(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Whether a resolver has made this name from one outside the mesh, such as `www.example.com`, and the cluster domain.
/// A single label does not count: it is tried by itself afterwards, and musl stops searching at SERVFAIL.
pub fn is_external_with_suffix(name: &str, domain: &str) -> bool {
    let searched = name.strip_suffix(domain).and_then(|rest| rest.strip_suffix('.'));
    searched.and_then(|searched| searched.rsplit_once('.')).is_some_and(|(_, last)| last != "svc")
}
