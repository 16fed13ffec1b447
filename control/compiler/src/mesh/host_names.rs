//! Indexes the names by which workloads call the hosts of the mesh. On-demand xDS subscriptions use these names.

use std::{collections::BTreeSet, sync::Arc};

use resources::{
    StoredResource, covers,
    kinds::{instance_name::InstanceName, virtual_service::VirtualService},
};
use types::{
    ClusterDomain, ip_of_host,
    names::{clusterset_host, is_in_clusterset},
    on_demand_range, virtual_ip,
};

use super::{ChangedResource, Changes, Host, OrderedMap, Read, hosts::declared_hosts, record_read};

/// The hosts of Services, service entries and virtual services, each with the number of times that resources name it.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostNames {
    /// The entries of [`Self::domains`], as pairs of a namespace that the domain is exported to, or `*`, and the
    /// domain.
    domains: OrderedMap<(String, String), usize>,
    wildcards: OrderedMap<String, usize>,
    /// Keyed by the namespace of the resources, then by host.
    by_namespace: OrderedMap<(String, String), usize>,
    /// Single IP addresses, each with a host that has it. Also the virtual IPs that sidecars derive from the names of
    /// hosts and instances.
    addresses: OrderedMap<(String, String), usize>,
}

impl HostNames {
    /// Applies a change of the configuration.
    pub(super) fn update(&mut self, changed: &[ChangedResource], history: &mut Changes) {
        // Additions come first, so that the reference count of a name that stays never drops to zero.
        let new = changed.iter().flat_map(|change| &change.after).map(|stored| (stored, 1));
        let old = changed.iter().flat_map(|change| &change.before).map(|stored| (stored, -1));
        for (stored, delta) in new.chain(old) {
            for host in declared_hosts(stored) {
                self.count_addresses(&host, delta, history);
                if !host.name.starts_with('*') {
                    self.count_virtual_ip(&host.name, &host.name, delta, history);
                }
            }
            if let Some((instance, service)) = InstanceName::instance_and_service(stored.id()) {
                let host = stored.fqdn(&service.name);
                self.count_virtual_ip(&virtual_ip::instance_key(instance, &host), &host, delta, history);
            }
            let namespace = &stored.id().namespace;
            for (host, export_to) in hosts_of(stored) {
                if self.by_namespace.count((namespace.clone(), host.clone()), delta) {
                    history.change(Read::HostNames(Some(namespace.clone())));
                    history.change(Read::HostNames(None));
                }
                if host.starts_with('*') {
                    if self.wildcards.count(host, delta) {
                        history.change(Read::Wildcards);
                    }
                    continue;
                }
                for domain in domains_of(host, &stored.domain) {
                    self.count_domain(&domain, namespace, &export_to, delta, history);
                }
            }
        }
    }

    fn count_domain(&mut self, domain: &str, owner: &str, export_to: &[String], delta: isize, history: &mut Changes) {
        let named = export_to.iter().map(|to| if to == "." { owner } else { to });
        for namespace in named.chain(export_to.is_empty().then_some("*")) {
            if self.domains.count((namespace.to_owned(), domain.to_owned()), delta) {
                history.change(Read::Domains);
            }
        }
    }

    fn count_virtual_ip(&mut self, key: &str, host: &str, delta: isize, history: &mut Changes) {
        let address = virtual_ip::of(key).to_string();
        if self.addresses.count((address.clone(), host.to_owned()), delta) {
            history.change(Read::VirtualIp(address));
        }
    }

    fn count_addresses(&mut self, host: &Host, delta: isize, history: &mut Changes) {
        for subnet in host.addresses() {
            if let Some(address) = subnet.host() {
                history.change_hosts(&address);
                self.addresses.count((address.clone(), host.name.clone()), delta);
                self.count_domain(&domain_of_address(address, host), host.namespace(), &host.export_to, delta, history);
            } else if self.wildcards.count(host.name.clone(), delta) {
                history.change(Read::Wildcards);
            }
        }
    }

    /// Every name with a dot that may mean a host other than a wildcard. `*.shop` matches one more label, and `10.96.*`
    /// a CIDR range. So the list does not grow with the number of Services. It has only what is exported to
    /// `namespace`.
    pub(crate) fn domains(&self, namespace: &str) -> BTreeSet<&String> {
        record_read(|| Read::Domains);
        let exported = ["*", namespace].into_iter().flat_map(|to| {
            self.domains
                .from(&(to.to_owned(), String::new()))
                .map_while(move |((known, domain), _)| (known == to).then_some(domain))
        });
        exported.collect()
    }

    /// The hosts that the resources of a namespace name, or those of all namespaces.
    pub(crate) fn named_in<'a>(&'a self, namespace: Option<&'a str>) -> impl Iterator<Item = &'a str> {
        record_read(|| Read::HostNames(namespace.map(str::to_owned)));
        let from_first = self.by_namespace.from(&(namespace.unwrap_or_default().to_owned(), String::new()));
        from_first
            .map_while(move |((owner, host), _)| namespace.is_none_or(|wanted| owner == wanted).then_some(&**host))
    }

    /// All hosts, each after a namespace whose resources name it.
    pub(crate) fn with_namespaces(&self) -> impl Iterator<Item = (&str, &str)> {
        record_read(|| Read::HostNames(None));
        self.by_namespace.keys().map(|(namespace, host)| (&**namespace, &**host))
    }

    /// The addresses that several hosts have, some of them several times.
    pub(crate) fn shared_addresses(&self) -> impl Iterator<Item = &str> {
        let addresses = || self.addresses.keys().map(|(address, _)| address.as_str());
        addresses().zip(addresses().skip(1)).filter_map(|(address, next)| (address == next).then_some(address))
    }

    /// The wildcard hosts, and those with a CIDR range.
    pub(crate) fn wildcards(&self) -> impl Iterator<Item = &String> {
        record_read(|| Read::Wildcards);
        self.wildcards.keys()
    }

    /// The FQDNs of all hosts that `name` may mean for a workload of `namespace`. They need not exist.
    pub(crate) fn candidates(&self, name: &str, namespace: &str, domain: &ClusterDomain) -> BTreeSet<String> {
        let service = match name.split('.').count() {
            1 => Some(domain.fqdn(name, namespace)),
            2 => Some(format!("{name}.svc.{domain}")),
            3 => Some(format!("{name}.{domain}")),
            _ => None,
        };
        let wildcards = self.wildcards().filter(|pattern| covers(pattern, name)).cloned();
        record_read(|| Read::Host(name.to_owned()));
        if name.parse().is_ok_and(virtual_ip::contains) {
            record_read(|| Read::VirtualIp(name.to_owned()));
        }
        let addresses = self.addresses.from(&(name.to_owned(), String::new()));
        let by_address = addresses.take_while(|((address, _), _)| address == name).map(|((_, host), _)| host.clone());
        wildcards.chain(service).chain(by_address).chain([name.to_owned()]).collect()
    }
}

/// The FQDNs of the hosts that a resource gives to sidecars, each with its `exportTo`.
fn hosts_of(stored: &Arc<StoredResource>) -> Vec<(String, Vec<String>)> {
    let Some(service) = stored.spec::<VirtualService>() else {
        return declared_hosts(stored).into_iter().map(|host| (host.name, host.export_to)).collect();
    };
    service
        .hosts
        .iter()
        .filter(|_| service.is_for_sidecars())
        .map(|host| (stored.fqdn(host), service.export_to.clone()))
        .collect()
}

fn domains_of(host: String, domain: &ClusterDomain) -> Vec<String> {
    let service = host.strip_suffix(domain.as_str()).and_then(|name| name.strip_suffix(".svc.")?.split_once('.'));
    match service {
        Some((_, rest)) => vec![format!("*.{rest}"), format!("*.{rest}.svc"), format!("*.{rest}.svc.{domain}")],
        // The services of other clusters also get one wildcard for each namespace.
        None => match host.split('.').collect::<Vec<_>>()[..] {
            [_, namespace, peer, "mesh"] => vec![format!("*.{namespace}.{peer}.mesh")],
            [_, namespace, _, _, _] if is_in_clusterset(&host) => vec![clusterset_host("*", namespace)],
            _ => vec![host],
        },
    }
}

/// The cluster IPs of Services come from one service CIDR, in which there is nothing else.
fn domain_of_address(address: String, host: &Host) -> String {
    ip_of_host(&address).filter(|_| host.is_service()).map_or(address, on_demand_range)
}

#[cfg(test)]
mod tests {
    use crate::{
        Mesh,
        testing::{istio, mesh, with},
    };

    #[test]
    fn a_proxy_learns_only_the_names_that_are_exported_to_it() {
        let mut now = Mesh::new(mesh(""), None);
        for (export_to, expected) in [("", [2, 2]), (".", [2, 0]), ("shop", [0, 2])] {
            let spec = format!("hosts: [merger.test], addresses: [192.0.2.1], exportTo: [{export_to}]");
            now = Mesh::new(with(&now.snapshot, &istio("ServiceEntry", "legal/a", &spec)), Some(&now));
            assert_eq!(["legal", "shop"].map(|namespace| now.host_names.domains(namespace).len()), expected);
        }
    }
}
