//! Checks the references of virtual services to gateways, hosts and subsets.

use resources::{
    Code, Id, MESH, Protocol, Resolution, StoredResource, did_you_mean,
    kinds::{
        gateway::{Gateway, gateway_id},
        virtual_service::{Delegate, Destination, HttpRoute, VirtualService},
    },
};

use super::{References, destination};
use crate::mesh::{
    Mesh, Port, Snapshot,
    virtual_services::{gateway_name, merged_routes},
};

pub(super) fn check(id: &Id, service: &VirtualService, mesh: &Mesh, references: &mut References) {
    Checker { mesh, references, id, service }.check();
    if service.is_for_sidecars() {
        check_sidecar_hosts(id, service, mesh, references);
    }
}

/// Checks the references of one virtual service.
struct Checker<'a> {
    mesh: &'a Mesh,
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
            let ports: Vec<_> = route.r#match.iter().map(|matched| matched.port).collect();
            for (at, to) in route.route.iter().enumerate() {
                self.destination(
                    &format!("spec.http[{index}].route[{at}].destination"),
                    to.destination.as_ref(),
                    &ports,
                );
            }
            self.destination(&format!("spec.http[{index}].mirror"), route.mirror.as_ref(), &ports);
            for (at, to) in route.mirrors.iter().enumerate() {
                self.destination(
                    &format!("spec.http[{index}].mirrors[{at}].destination"),
                    to.destination.as_ref(),
                    &ports,
                );
            }
            if let Some(delegate) = &route.delegate {
                check_delegate(delegate, &self.mesh.snapshot, self.id, (index, route), self.references);
            }
        }
        for (index, route) in service.tcp.iter().enumerate() {
            for (at, matched) in route.r#match.iter().enumerate() {
                self.match_gateways(&format!("spec.tcp[{index}].match[{at}].gateways"), &matched.gateways);
            }
            let ports: Vec<_> = route.r#match.iter().map(|matched| matched.port).collect();
            for (at, to) in route.route.iter().enumerate() {
                self.destination(
                    &format!("spec.tcp[{index}].route[{at}].destination"),
                    to.destination.as_ref(),
                    &ports,
                );
            }
        }
    }

    fn tls(&mut self) {
        for (index, route) in self.service.tls.iter().enumerate() {
            for (at, matched) in route.r#match.iter().enumerate() {
                self.match_gateways(&format!("spec.tls[{index}].match[{at}].gateways"), &matched.gateways);
            }
            let ports: Vec<_> = route.r#match.iter().map(|matched| matched.port).collect();
            for (at, to) in route.route.iter().enumerate() {
                self.destination(
                    &format!("spec.tls[{index}].route[{at}].destination"),
                    to.destination.as_ref(),
                    &ports,
                );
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

    /// As in Istio, the gateways of a `match` count only if they are among those of the virtual service.
    fn match_gateways(&mut self, field: &str, gateways: &[String]) {
        let full = |name: &String| gateway_name(name, &self.id.namespace);
        let own: Vec<_> = self.service.gateways.iter().map(full).collect();
        for (index, name) in gateways.iter().enumerate() {
            let is_bound = own.contains(&full(name)) || own.is_empty() && name == MESH;
            if !is_bound && !self.service.is_delegate() {
                let message =
                    format!("gateway {name:?} is not among spec.gateways, so this match does not apply there");
                let suggestion = format!("add {name:?} to spec.gateways");
                self.references.warn(self.id, format_args!("{field}[{index}]"), message, suggestion);
            }
        }
    }

    /// `matched`: the ports that the route's matches name, of which 0 is any.
    fn destination(&mut self, field: &str, destination: Option<&Destination>, matched: &[u32]) {
        let Some(destination) = destination else { return };
        let Some(host) = destination::check(self.id, field, destination, self.mesh, self.references) else { return };
        if host.resolution == Resolution::Passthrough && field.contains(".mirror") {
            let message = format!("{} cannot receive mirrored requests: it has no endpoints of its own", host.name);
            self.references.warn(self.id, format_args!("{field}.host"), message, "use a host with the resolution DNS");
        }
        let is_at_gateway = self.service.gateways.iter().any(|gateway| gateway != MESH);
        let is_http = field.starts_with("spec.http");
        if is_at_gateway && host.resolution == Resolution::Passthrough && !is_http {
            let message = format!(
                "a gateway cannot send connections to {}: only the host of an HTTP request gives its address",
                host.name
            );
            self.references.warn(self.id, format_args!("{field}.host"), message, "use a host with the resolution DNS");
        }
        if destination.port.is_some() || host.ports.len() < 2 {
            return;
        }
        // At a sidecar, the request's own port decides. At a gateway it has nothing to do with the service's ports.
        let is_routed = |port: &&Port| {
            let is_matched =
                matched.is_empty() || matched.iter().any(|number| [0, port.number.into()].contains(number));
            is_matched && (port.protocol.is_http() == is_http || port.protocol == Protocol::Unknown)
        };
        let is_lacking = |called: &Port| host.ports.iter().all(|port| port.number != called.number);
        let called = self.service.hosts.iter().filter_map(|name| self.mesh.resolve(name, self.id));
        if is_at_gateway || called.flat_map(|called| &called.ports).filter(is_routed).any(is_lacking) {
            let message = format!("{} has several ports: add port.number", host.name);
            self.references.unresolved(Some(Code::PortRequired), self.id, field, message, destination::ports(host));
        }
    }
}

/// Finds hosts that sidecars route by another virtual service: an older one, or that of an alias's target.
fn check_sidecar_hosts(id: &Id, service: &VirtualService, mesh: &Mesh, references: &mut References) {
    let competes = |other: &StoredResource| {
        other.id().namespace == id.namespace && other.spec().is_some_and(VirtualService::is_for_sidecars)
    };
    for (index, host) in service.hosts.iter().enumerate() {
        let host = mesh.snapshot.domain.fqdn(host, &id.namespace);
        if let Some(target) = mesh.resolve(&host, id).filter(|target| target.name != host) {
            let message = format!("this has no effect on sidecars: {host:?} is an alias of {:?}", target.name);
            references.warn(id, format_args!("spec.hosts[{index}]"), message, "route that host instead");
        }
        let oldest = mesh.virtual_services.of_host(&host).iter().find(|other| competes(other));
        if let Some(older) = oldest.filter(|oldest| oldest.id() != id) {
            let message = format!("{} already routes {host:?}", older.id());
            let suggestion = "put both into one resource";
            references.shadowed(Some(Code::ConflictingHosts), id, format!("spec.hosts[{index}]"), &message, suggestion);
        }
    }
}

/// Warns of routes that have no effect. They are no errors, since different teams apply root and delegate.
pub(super) fn check_delegate(
    delegate: &Delegate,
    snapshot: &Snapshot,
    root: &Id,
    (at, route): (usize, &HttpRoute),
    references: &mut References,
) {
    let id = delegate.id(root);
    match merged_routes(delegate, snapshot, root, route) {
        Err(reason) => {
            let message = format!("this route has no effect: {id} {reason}");
            references.unresolved(None, root, format_args!("spec.http[{at}].delegate"), message, "");
        }
        Ok(routes) => {
            for (index, _) in routes.iter().enumerate().filter(|(_, merged)| merged.is_none()) {
                let message =
                    format!("this route is skipped: it matches more than spec.http[{at}] of {root} delegates");
                let suggestion = "use an exact match or a longer prefix within the root's match";
                references.warn(&id, format_args!("spec.http[{index}].match"), message, suggestion);
            }
        }
    }
}
