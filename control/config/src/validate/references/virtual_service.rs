//! Checks the references of virtual services to gateways, hosts and subsets.

use resources::{
    Code, Id, MESH, Resolution, Stored, closest, did_you_mean,
    kinds::{
        destination_rule::DestinationRule,
        gateway::{Gateway, gateway_id},
        virtual_service::{Delegate, Destination, HttpRoute, VirtualService},
    },
};

use super::{MeshIndex, References};
use crate::mesh::{
    Host, Snapshot,
    virtual_services::{gateway_name, merged_entries},
};

pub(super) fn check(id: &Id, service: &VirtualService, mesh: &MeshIndex<'_>, references: &mut References) {
    Checker { mesh, references, id, service }.check();
    if service.is_for_sidecars() {
        check_duplicate_hosts(id, service, mesh, references);
    }
}

/// Checks the references of one virtual service.
struct Checker<'a> {
    mesh: &'a MeshIndex<'a>,
    references: &'a mut References,
    id: &'a Id,
    service: &'a VirtualService,
}

impl Checker<'_> {
    fn check(&mut self) {
        self.gateways();
        self.tls();
        let service = self.service;
        for (index, route) in service.http.iter().enumerate() {
            for (at, matched) in route.r#match.iter().enumerate() {
                self.match_gateways(&format!("spec.http[{index}].match[{at}].gateways"), &matched.gateways);
            }
            for (at, to) in route.route.iter().enumerate() {
                self.destination(&format!("spec.http[{index}].route[{at}].destination"), to.destination.as_ref());
            }
            self.destination(&format!("spec.http[{index}].mirror"), route.mirror.as_ref());
            for (at, to) in route.mirrors.iter().enumerate() {
                self.destination(&format!("spec.http[{index}].mirrors[{at}].destination"), to.destination.as_ref());
            }
            if let Some(delegate) = &route.delegate {
                check_delegate(delegate, self.mesh.snapshot, self.id, (index, route), self.references);
            }
        }
        for (index, route) in service.tcp.iter().enumerate() {
            for (at, matched) in route.r#match.iter().enumerate() {
                self.match_gateways(&format!("spec.tcp[{index}].match[{at}].gateways"), &matched.gateways);
            }
            for (at, to) in route.route.iter().enumerate() {
                self.destination(&format!("spec.tcp[{index}].route[{at}].destination"), to.destination.as_ref());
            }
        }
    }

    fn tls(&mut self) {
        for (index, route) in self.service.tls.iter().enumerate() {
            for (at, matched) in route.r#match.iter().enumerate() {
                self.match_gateways(&format!("spec.tls[{index}].match[{at}].gateways"), &matched.gateways);
            }
            for (at, to) in route.route.iter().enumerate() {
                self.destination(&format!("spec.tls[{index}].route[{at}].destination"), to.destination.as_ref());
            }
        }
    }

    fn gateways(&mut self) {
        for (index, name) in self.service.gateways.iter().enumerate().filter(|(_, name)| *name != MESH) {
            let gateway = gateway_id(name, &self.id.namespace);
            if self.mesh.snapshot.get(&gateway).is_some() {
                continue;
            }
            let name = |id: &Id| format!("{}/{}", id.namespace, id.name);
            let known: Vec<_> = self.mesh.snapshot.all::<Gateway>().map(|(stored, _)| name(stored.id())).collect();
            let wanted = name(&gateway);
            let suggestion = did_you_mean(&wanted, known.iter().map(String::as_str));
            self.references.missing(
                self.id,
                format!("spec.gateways[{index}]"),
                format!("there is no Gateway {wanted}"),
                suggestion,
            );
        }
    }

    /// The gateways of a `match` must be among those of the virtual service.
    fn match_gateways(&mut self, field: &str, gateways: &[String]) {
        let full = |name: &String| gateway_name(name, &self.id.namespace);
        let own: Vec<_> = self.service.gateways.iter().map(full).collect();
        for (index, name) in gateways.iter().enumerate() {
            let is_bound = own.contains(&full(name)) || own.is_empty() && name == MESH;
            if !is_bound && !self.service.is_delegate() {
                let message = format!("gateway {name:?} is not among spec.gateways");
                self.references.conflict(
                    Some(Code::Invalid),
                    self.id,
                    format!("{field}[{index}]"),
                    message,
                    format!("add {name:?} to spec.gateways"),
                );
            }
        }
    }

    fn destination(&mut self, field: &str, destination: Option<&Destination>) {
        let Some(destination) = destination else { return };
        let name = self.mesh.snapshot.domain.full_name(&destination.host, &self.id.namespace);
        let mesh = self.mesh;
        let Some(host) = mesh.catalog.find(&name, &self.id.namespace) else {
            let message = format!("there is no Service or ServiceEntry with host {name:?}");
            let suggestion = self.references.suggest(|| Self::suggest_host(mesh, &destination.host, &name));
            return self.references.missing(self.id, format!("{field}.host"), message, suggestion);
        };
        let host = mesh.catalog.resolve(&name, &self.id.namespace).unwrap_or(host);
        if host.resolution == Resolution::Requested && field.contains(".mirror") {
            let message = format!("{} gets no copies: it has no endpoints of its own", host.name);
            self.references.warn(self.id, format_args!("{field}.host"), message, "use a host with the resolution DNS");
        }
        let is_at_gateway = self.service.gateways.iter().any(|gateway| gateway != MESH);
        if is_at_gateway && host.resolution == Resolution::Requested && !field.starts_with("spec.http") {
            let message =
                format!("a gateway cannot send connections to {}: only a request names its address", host.name);
            self.references.warn(self.id, format_args!("{field}.host"), message, "use a host with the resolution DNS");
        }
        self.destination_port(field, destination, host);
        if !destination.subset.is_empty() {
            self.subset(field, destination, host);
        }
    }

    /// `reviews.other` most often means the Service `reviews` of namespace `other`.
    fn suggest_host(mesh: &MeshIndex<'_>, written: &str, name: &str) -> String {
        let full = format!("{written}.svc.{}", mesh.snapshot.domain);
        if mesh.catalog.first(&full).is_some() {
            return format!("did you mean {full:?}?");
        }
        did_you_mean(name, mesh.catalog.names())
    }

    fn destination_port(&mut self, field: &str, destination: &Destination, host: &Host) {
        let ports: Vec<_> = host.ports.iter().map(|port| port.number.to_string()).collect();
        let ports = format!("its ports are {}", ports.join(", "));
        match &destination.port {
            Some(port) if host.ports.iter().all(|known| u32::from(known.number) != port.number) => {
                let message = format!("{} has no port {}", host.name, port.number);
                self.references.missing(self.id, format!("{field}.port.number"), message, ports);
            }
            // At a sidecar, the request's own port decides. At a gateway it has nothing to do with the service's ports.
            None if host.ports.len() > 1 && self.service.gateways.iter().any(|gateway| gateway != MESH) => {
                let message = format!("{} has several ports: add port.number", host.name);
                self.references.unresolved(Some(Code::PortRequired), self.id, field, message, ports);
            }
            _ => {}
        }
    }

    fn subset(&mut self, field: &str, destination: &Destination, host: &Host) {
        let subset = &destination.subset;
        let rules = self.mesh.destination_rules.of(&host.name, host.namespace(), &self.id.namespace);
        let mut known = Vec::new();
        for stored in &rules {
            let Some(rule) = stored.spec::<DestinationRule>() else { continue };
            if rule.subsets.iter().any(|defined| defined.name == *subset) {
                return;
            }
            known.extend(rule.subsets.iter().map(|defined| defined.name.as_str()));
        }
        let (message, suggestion) = if rules.is_empty() {
            let message = format!("no DestinationRule for {} defines the subset {subset:?}", host.name);
            (message, format!("add a DestinationRule with host {:?}", host.name))
        } else {
            (format!("{} has no subset {subset:?}", names(&rules)), suggest_subset(subset, &known))
        };
        self.references.missing(self.id, format!("{field}.subset"), message, suggestion);
    }
}

fn names(rules: &[std::sync::Arc<Stored>]) -> String {
    rules.iter().map(|stored| stored.id().to_string()).collect::<Vec<_>>().join(", ")
}

fn suggest_subset(subset: &str, known: &[&str]) -> String {
    match closest(subset, known.iter().copied()) {
        Some(meant) => format!("did you mean {meant:?}?"),
        None if known.is_empty() => "it has no subsets".to_owned(),
        None => format!("its subsets are {}", known.join(", ")),
    }
}

/// Finds hosts with two virtual services for the sidecars. The younger one would have no effect.
fn check_duplicate_hosts(id: &Id, service: &VirtualService, mesh: &MeshIndex<'_>, references: &mut References) {
    let competes = |other: &Stored| {
        other.id().namespace == id.namespace && other.spec().is_some_and(VirtualService::is_for_sidecars)
    };
    for (index, host) in service.hosts.iter().enumerate() {
        let host = mesh.snapshot.domain.full_name(host, &id.namespace);
        let oldest = mesh.virtual_services.of_host(&host).iter().find(|other| competes(other));
        if let Some(older) = oldest.filter(|oldest| oldest.id() != id) {
            let message = format!("{} already routes {host:?}, and the older resource wins", older.id());
            let suggestion = "put both into one resource";
            references.conflict(Some(Code::ConflictingHosts), id, format!("spec.hosts[{index}]"), message, suggestion);
        }
    }
}

/// Warns of entries that have no effect. They are no mistakes, since different teams apply root and delegate.
pub(super) fn check_delegate(
    delegate: &Delegate,
    snapshot: &Snapshot,
    root: &Id,
    (at, entry): (usize, &HttpRoute),
    references: &mut References,
) {
    let id = delegate.id(root);
    match merged_entries(delegate, snapshot, root, entry) {
        Err(why) => {
            let message = format!("this entry has no effect: {id} {why}");
            references.unresolved(None, root, format_args!("spec.http[{at}].delegate"), message, "");
        }
        Ok(entries) => {
            for (index, _) in entries.iter().enumerate().filter(|(_, merged)| merged.is_none()) {
                let message =
                    format!("this entry is left out: it matches more than spec.http[{at}] of {root} delegates");
                let suggestion = "use an exact match or a longer prefix within the root's match";
                references.warn(&id, format_args!("spec.http[{index}].match"), message, suggestion);
            }
        }
    }
}
