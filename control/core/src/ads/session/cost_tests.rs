//! A change costs a server about the same in a mesh of any size.
//!
//! The test takes each change through all that a server does for it without I/O: the validation, the indexes, the
//! statuses, the compilation for a gateway, and that gateway's stream. It counts allocated bytes,
//! which do not depend on the machine.

use compiler::{
    AffectedProxies, Collection, CompiledMesh, Conditions, Dependents, Mesh, Proxy, ReadSet, Snapshot, recording,
    testing::{large_gateway, mesh, read, secret, trust_domain},
    validate_affected,
};
use resources::{
    Id, Kind, ParsedResource, StoredResource,
    kinds::{gateway_api::GATEWAY_LABEL, ingress::CLASS_LABEL},
};

use super::*;

/// Each team has a namespace with this many hosts.
const HOSTS_PER_TEAM: usize = 50;
/// Each change is made this often, because only some of them have to split a node of a map.
const REPETITIONS: usize = 20;

const GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: istio
  listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: nginx}
spec: {controller: meshstore.io/ingress-nginx}";

struct Server {
    dependents: Dependents,
    compiled: CompiledMesh,
    statuses: Collection<Id>,
    affected: AffectedProxies,
    proxy: Proxy,
    session: Session,
}

fn document(api: &str, kind: &str, host: usize, spec: &str) -> String {
    let metadata = format!("name: h{host}, namespace: team-{}", host / HOSTS_PER_TEAM);
    format!("---\n{{apiVersion: {api}, kind: {kind}, metadata: {{{metadata}}}, spec: {{{spec}}}}}\n")
}

fn service(host: usize) -> String {
    document("v1", "Service", host, &format!("selector: {{app: h{host}}}, ports: [{{name: http, port: 80}}]"))
}

fn endpoint(host: usize, network: u8) -> String {
    let spec = format!("address: 10.{network}.{}.{}, labels: {{app: h{host}}}", host / 250, host % 250 + 1);
    document("networking.istio.io/v1", "WorkloadEntry", host, &spec)
}

fn route(host: usize) -> String {
    let rule = format!("backendRefs: [{{name: h{host}, port: 80}}]");
    let spec = format!(
        "parentRefs: [{{name: edge, namespace: default}}], hostnames: [h{host}.route.test], rules: [{{{rule}}}]"
    );
    document("gateway.networking.k8s.io/v1", "HTTPRoute", host, &spec)
}

/// With a Secret of its own. All have the same `certificate`, because making 5,000 would take long.
fn ingress(host: usize, certificate: &str) -> String {
    let path = format!("path: /, pathType: Prefix, backend: {{service: {{name: h{host}, port: {{number: 80}}}}}}");
    let spec = format!(
        "ingressClassName: nginx, tls: [{{hosts: [h{host}.ingress.test], secretName: h{host}}}], \
         rules: [{{host: h{host}.ingress.test, http: {{paths: [{{{path}}}]}}}}]"
    );
    let metadata = format!("h{host}, namespace: team-{}", host / HOSTS_PER_TEAM);
    document("networking.k8s.io/v1", "Ingress", host, &spec) + "---\n" + &certificate.replace("NAME", &metadata)
}

fn policy(number: usize) -> String {
    let spec = format!("action: DENY, rules: [{{from: [{{source: {{ipBlocks: [192.0.2.{number}]}}}}]}}]");
    format!("{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: a}}, spec: {{{spec}}}}}")
}

/// The teams are tenants, so their resources are confined.
fn store(snapshot: &mut Snapshot, changed: &[ParsedResource]) {
    snapshot.revision = snapshot.revision.next();
    for ParsedResource { resource, .. } in changed {
        let created = snapshot.get(&resource.id).map_or(snapshot.revision, |stored| stored.created);
        let is_by_editor = resource.id.namespace.starts_with("team-") && resource.id.kind != Kind::WorkloadEntry;
        snapshot.replace(StoredResource {
            is_by_editor,
            ..StoredResource::new(resource.clone(), created, snapshot.revision)
        });
    }
}

impl Server {
    fn new(texts: impl Iterator<Item = String>) -> Self {
        let mut snapshot = mesh(GATEWAY);
        texts.for_each(|text| store(&mut snapshot, &read(&text)));
        let compiled = CompiledMesh::new(snapshot, &trust_domain(), None);
        let labels = [(GATEWAY_LABEL, "edge"), (CLASS_LABEL, "nginx")].map(|(key, value)| (key.into(), value.into()));
        let proxy = large_gateway(labels.into());
        let mut server = Self {
            dependents: Dependents::new(Mesh::clone(&compiled), &trust_domain()),
            statuses: Collection::default(),
            affected: AffectedProxies::default(),
            session: Session::new(Protocol::Delta, Arc::new(compiled.for_proxy(&proxy, None))),
            compiled,
            proxy,
        };
        server.affected.advance_to(&server.compiled);
        server.update_statuses([Id::new(Kind::KubernetesGateway, "default", "edge")]);
        for resource_type in ResourceType::all() {
            let names =
                server.session.config().resources(resource_type).iter().map(|one| one.name.to_string()).collect();
            let is_named =
                [ResourceType::Endpoints, ResourceType::Route, ResourceType::Secret].contains(&resource_type);
            server.subscribe(resource_type, if is_named { names } else { vec![WILDCARD.to_owned()] });
        }
        server.push();
        server
    }

    /// Returns the number of resources that the gateway gets.
    fn apply(&mut self, changed: &[ParsedResource]) -> usize {
        let before = self.dependents.mesh();
        let mut snapshot = before.snapshot.clone();
        store(&mut snapshot, changed);
        let after = Mesh::new(snapshot.clone(), Some(before));
        assert_eq!(validate_affected(changed, &self.dependents, [before, &after]).errors, []);
        self.compiled = CompiledMesh::new(snapshot, &trust_domain(), Some(&self.compiled));
        self.dependents.advance_to(Mesh::clone(&self.compiled));
        self.update_statuses(changed.iter().map(|parsed| parsed.resource.id.clone()));
        if self.affected.advance_to(&self.compiled).is_empty() {
            return 0;
        }
        let earlier = self.session.config().clone();
        let config = Arc::new(self.compiled.for_proxy(&self.proxy, Some(&earlier)));
        self.session.set_config(config.clone());
        let sent = self.push();
        for resource_type in [ResourceType::Endpoints, ResourceType::Secret] {
            let before = earlier.resources(resource_type);
            let names = config.resources(resource_type).changed_since(before).into_iter();
            self.subscribe(
                resource_type,
                names.filter(|name| before.get(name).is_none()).map(|name| name.to_string()).collect(),
            );
        }
        sent + self.push()
    }

    /// As the syncer of Kubernetes does.
    fn update_statuses(&mut self, changed: impl IntoIterator<Item = Id>) {
        let conditions = Conditions::new(&self.compiled);
        for id in self.statuses.advance_to(&self.compiled.changes).into_iter().chain(changed) {
            let (_, reads) = recording(|| conditions.status_of(&id, 1));
            self.statuses.insert(id, (), &reads);
        }
    }

    fn subscribe(&mut self, resource_type: ResourceType, subscribe: Vec<String>) {
        let names = ResourceNames::Change { subscribe, unsubscribe: Vec::new(), client_resources: Vec::new() };
        self.session.request(resource_type, Request { names, ..Request::default() });
    }

    fn push(&mut self) -> usize {
        assert!(self.affected.insert(0, self.session.config(), &ReadSet::default()));
        let mut sent = 0;
        while let Some(Response { resource_type, nonce, resources, .. }) = self.session.next() {
            sent += resources.len();
            self.session.request(resource_type, Request { nonce, ..Request::default() });
        }
        sent
    }
}

/// For each kind of change, the allocated bytes and the resources that the gateway gets.
fn costs(hosts: usize) -> [(&'static str, u64, usize); 5] {
    let certificate = secret("NAME", "*.ingress.test");
    let all = |host| [service(host), endpoint(host, 1), route(host), ingress(host, &certificate)].concat();
    // Each measured change is at another place of the mesh. Its team has as many hosts in both meshes.
    let step = hosts / REPETITIONS;
    let mut server = Server::new((0..hosts).filter(|host| host % step != 0).map(all));
    let mut cost = |name, change: &dyn Fn(usize) -> String| {
        let changes: Vec<_> = (0..REPETITIONS).map(|number| read(&change(number))).collect();
        let mut sent = 0;
        let counted = allocation_counter::measure(|| sent = changes.iter().map(|changed| server.apply(changed)).sum());
        (name, counted.bytes_total / REPETITIONS as u64, sent / REPETITIONS)
    };
    [
        cost("a Service", &|number| service(number * step)),
        cost("a route", &|number| route(number * step)),
        cost("an Ingress", &|number| ingress(number * step, &certificate)),
        cost("an endpoint", &|number| endpoint(number * step, 2)),
        cost("a policy", &policy),
    ]
}

#[test]
fn a_change_allocates_the_same_at_five_thousand_hosts_as_at_five_hundred() {
    let [small, large] = [500, 5_000].map(costs);
    println!("bytes at 500 hosts: {small:?}\nbytes at 5,000 hosts: {large:?}");
    // A route brings its virtual host, a cluster and endpoints. An Ingress brings two virtual hosts, a server name, a
    // secret, a cluster and endpoints. A policy changes the listeners of both ports.
    assert_eq!(large.map(|(_, _, sent)| sent), [0, 3, 6, 1, 2]);
    let is_within_bound = small.iter().zip(large).all(|((_, small, _), (_, large, _))| 2 * large <= 3 * small);
    assert!(is_within_bound);
}
