//! Finds configuration that is valid, but probably not what its author meant.

use resources::{
    Code, Diagnostic, Id, Parsed, Spec, covers,
    kinds::{
        gateway::{Gateway, Server, gateway_id},
        service::Service,
        sidecar::Sidecar,
        virtual_service::{HttpMatch, HttpRoute, VirtualService},
    },
    selects,
};

use crate::mesh::Mesh;

/// The findings about one resource of `mesh`.
pub(super) fn check(mesh: &Mesh, parsed: &Parsed) -> Vec<Diagnostic> {
    let mut lints = Lints { mesh, parsed, id: &parsed.resource.id, found: Vec::new() };
    match &parsed.resource.spec {
        Spec::Service(service) => lints.protocols(service),
        Spec::Sidecar(sidecar) => lints.other_sidecars(sidecar),
        Spec::VirtualService(service) => {
            lints.gateway_hosts(service);
            lints.unreachable(&service.http);
        }
        _ => {}
    }
    lints.found
}

struct Lints<'a> {
    mesh: &'a Mesh,
    parsed: &'a Parsed,
    id: &'a Id,
    found: Vec<Diagnostic>,
}

impl Lints<'_> {
    fn report(&mut self, code: Code, field: &str, message: String, suggestion: &str) {
        let diagnostic = self.parsed.origin.diagnostic(self.id, field, message, suggestion.to_owned());
        self.found.push(Diagnostic { code: Some(code), ..diagnostic });
    }

    fn protocols(&mut self, service: &Service) {
        for (index, port) in service.ports.iter().enumerate() {
            if port.is_tcp() && port.declared_protocol().is_none() {
                let message = format!("port {} declares no protocol, so proxies have to detect it", port.port);
                self.report(Code::UndeclaredProtocol, &format!("spec.ports[{index}]"), message, "set appProtocol");
            }
        }
    }

    fn other_sidecars(&mut self, sidecar: &Sidecar) {
        let mesh = self.mesh;
        let id = self.id;
        let before = mesh.snapshot.all::<Sidecar>().take_while(|(stored, _)| stored.id() != id);
        for (stored, other) in before.filter(|(stored, _)| stored.id().namespace == id.namespace) {
            let code = match (sidecar.labels(), other.labels()) {
                (None, None) => Code::MultipleSidecarsWithoutSelectors,
                (Some(own), Some(other)) if selects(own, other) || selects(other, own) => Code::ConflictingSidecars,
                _ => continue,
            };
            let message = format!("{} selects the same workloads, and only the older one applies", stored.id());
            return self.report(code, "spec.workloadSelector", message, "merge the two");
        }
    }

    fn gateway_hosts(&mut self, service: &VirtualService) {
        let hosts: Vec<_> =
            service.hosts.iter().map(|host| self.mesh.snapshot.domain.fqdn(host, &self.id.namespace)).collect();
        let is_routed = |served| hosts.iter().any(|host| covers(served, host) || covers(host, served));
        for (index, name) in service.gateways.iter().enumerate() {
            let id = gateway_id(name, &self.id.namespace);
            let Some(gateway) = self.mesh.snapshot.get(&id).and_then(|stored| stored.spec::<Gateway>()) else {
                continue;
            };
            if !gateway.servers.iter().flat_map(Server::host_names).any(is_routed) {
                let message = format!("{id} serves none of spec.hosts");
                self.report(
                    Code::HostNotInGateway,
                    &format!("spec.gateways[{index}]"),
                    message,
                    "add them to one of its servers",
                );
            }
        }
    }

    fn unreachable(&mut self, entries: &[HttpRoute]) {
        const REORDER: &str = "put the more specific route first";
        for (index, entry) in entries.iter().enumerate() {
            let shadowed_by =
                |matched: &HttpMatch| entries[..index].iter().position(|earlier| shadows(earlier, matched));
            let everything = [HttpMatch::default()];
            let matches = if entry.r#match.is_empty() { &everything[..] } else { &entry.r#match };
            let shadowed: Vec<_> =
                matches.iter().enumerate().filter_map(|(at, matched)| Some((at, shadowed_by(matched)?))).collect();
            if shadowed.len() == matches.len() {
                let message = "this route is unreachable: earlier routes match all of its requests".to_owned();
                self.report(Code::UnreachableRule, &format!("spec.http[{index}]"), message, REORDER);
                continue;
            }
            for (at, earlier) in shadowed {
                let message = format!("spec.http[{earlier}] already matches all requests of this match");
                self.report(Code::IneffectiveMatch, &format!("spec.http[{index}].match[{at}]"), message, REORDER);
            }
        }
    }
}

/// Whether an entry certainly matches all requests that `later` matches. One that delegates handles only some.
fn shadows(entry: &HttpRoute, later: &HttpMatch) -> bool {
    let rest = |matched: &HttpMatch| HttpMatch { name: String::new(), uri: None, ..matched.clone() };
    let path = later.uri.as_ref().map_or(Some("/"), |uri| uri.prefix.as_deref().or(uri.exact.as_deref()));
    let includes = |earlier: &HttpMatch| {
        let prefix = earlier.uri.as_ref().map_or(Some(""), |uri| uri.prefix.as_deref());
        let has_path =
            earlier.uri == later.uri || prefix.zip(path).is_some_and(|(prefix, path)| path.starts_with(prefix));
        has_path && (rest(earlier) == rest(later) || rest(earlier) == HttpMatch::default() && !later.ignore_uri_case)
    };
    let has_action = !entry.route.is_empty() || entry.redirect.is_some() || entry.direct_response.is_some();
    has_action && (entry.r#match.is_empty() || entry.r#match.iter().any(includes))
}
