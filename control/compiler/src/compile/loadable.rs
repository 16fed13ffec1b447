//! Checks that a proxy can load what a resource compiles to.
//!
//! A proxy has limits of its own, such as the size of a regular expression, and the compiler generates some expressions
//! from other values. Validation does not repeat those limits. It compiles the resource, and gives the result to the
//! proxy's own decoder.
//!
//! The resource is compiled alone, for probe proxies that it applies to. So the result does not depend on the rest of
//! the mesh, and is the same when the resource is applied, synced from Kubernetes, or read from the store.
//!
//! Any tenant can write a resource, and all other changes wait while it is checked. So a probe has only a part of a
//! long list, and its regular expressions are only parsed.
//!
//! The quota of a namespace measures each route in the same way, so [`Mesh::new`] is here.

use std::{collections::HashMap, net::Ipv4Addr, sync::Arc};

use filters::protobuf::{XdsError, unpack};
use model::{
    AccessRule, ChainAction, Filter, FilterChain, HttpRoute, Listener, ListenerRole, Retry, Routes, Source, VirtualHost,
};
use prost::Message;
use resources::{FieldError, Id, Kind, Resource, Spec, StoredResource};
use serde_json::{Value, json};
use types::{Regex, Revision, TrustDomain, names::ANY_PORT};
use xds::{ClusterConfig, ListenerConfig, RouteTable};

use super::{CompiledMesh, ResourceType, findings::Findings, pipeline::Pipeline};
use crate::{
    attach,
    confine::{Confined, Confinement},
    encode::{self, route_tables, routes::RouteDefaults},
    mesh::{Mesh, Snapshot, namespace_trust::TRUSTED_LABEL},
    proxy::{NodeType, Proxy},
    translate::{Translator, is_from, server_tls, source_of},
};

/// The longest reason of a rejection that is reported. The proxy's decoder may quote a whole regular expression.
const REASON_BYTES_MAX: usize = 300;
/// The number of list elements, of any size, that the trial compilation of a resource keeps. The cost of lists
/// multiplies, as with the hosts and the ports of a `ServiceEntry`.
const ELEMENTS_MAX: usize = 32;
/// The trial compilation of a policy keeps every element that has a string of at least this length. A generated regular
/// expression has at most six bytes for each byte of its value, so a shorter string stays well within the proxy's limit
/// of 2,048 bytes.
const LONG_STRING_BYTES: usize = 256;
/// The most bytes of routes in a probe. Each match has a copy of the policies of its route.
const ROUTE_BYTES_MAX: usize = 4 << 20;
/// The fields by which a resource applies to some proxies only.
const SCOPE: [&str; 5] = ["selector", "targetRef", "targetRefs", "workloadSelector", "exportTo"];
/// The annotations that may keep a resource from proxies. A dry run is left out if its provider is missing.
const SCOPE_ANNOTATIONS: [&str; 2] = ["istio.io/dry-run", "kubernetes.io/ingress.class"];

/// The part of a resource that cannot be loaded, and the decoder's reason.
type Rejection = (Source, XdsError);

impl Mesh {
    /// Indexes a snapshot. The cost depends on what differs from `earlier`.
    pub fn new(snapshot: Snapshot, earlier: Option<&Self>) -> Self {
        let mut mesh = Self::with_quota(snapshot, earlier, load_route);
        mesh.count_attached_routes();
        mesh
    }
}

/// The encoded size of a route, and the regular expressions that the proxy's decoder finds in it. A decoder that
/// rejects the route compiles none of its further expressions either.
fn load_route(route: &Confined<HttpRoute>) -> (usize, Vec<Regex>) {
    let defaults = RouteDefaults { retry: Retry::default(), appends_forwarded_host: true, is_compact: false };
    let virtual_host = encode::routes::encode(route, &defaults);
    let settings = route_tables::settings(String::new()).encode_to_vec();
    let (_table, regexes) = Regex::without_compiling(|| RouteTable::of_parts(&settings, &[&virtual_host], None));
    (virtual_host.len(), regexes)
}

/// Why the built-in proxy would reject what a resource compiles to. The resource must have passed its own validation.
pub fn load_error(resource: &Resource) -> Option<FieldError> {
    let check: fn(&Probe) -> Result<(), Rejection> = match resource.id.kind {
        Kind::AuthorizationPolicy
        | Kind::RequestAuthentication
        | Kind::RateLimit
        | Kind::ApiProduct
        | Kind::ProxySettings
        | Kind::Telemetry
        | Kind::TrafficExtension => Probe::filters,
        Kind::VirtualService | Kind::HttpRoute | Kind::GrpcRoute | Kind::Ingress => Probe::routes,
        Kind::ServiceEntry | Kind::DestinationRule => Probe::clusters,
        _ if matches!(resource.spec, Spec::Gateway(_)) => Probe::servers,
        _ => return None,
    };
    let probe = Probe::new(resource)?;
    let (source, error) = Regex::without_compiling(|| check(&probe)).0.err()?;
    let field = probe.original_element(&source).unwrap_or_else(|| "spec".to_owned());
    let mut reason = error.to_string();
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    let message = format!("a proxy cannot load what this compiles to: {reason}");
    Some(FieldError::new(&resource.id, field, message, "use shorter or simpler values"))
}

/// A mesh with one resource, which applies to all proxies of its namespace.
struct Probe {
    mesh: CompiledMesh,
    stored: Arc<StoredResource>,
    /// For each field of `spec`, the original indexes of the elements that the probe has.
    indexes: HashMap<String, Vec<usize>>,
}

impl Probe {
    fn new(resource: &Resource) -> Option<Self> {
        let mut document: Value = serde_json::from_str(&resource.to_json()).ok()?;
        let spec = document["spec"].as_object_mut()?;
        spec.retain(|field, _| !SCOPE.contains(&field.as_str()));
        let has_rules = matches!(resource.id.kind, Kind::AuthorizationPolicy | Kind::RateLimit);
        let mut allowance = ELEMENTS_MAX;
        let indexes =
            spec.iter_mut().map(|(field, value)| (field.clone(), thin_out(value, has_rules, &mut allowance))).collect();
        let stored = |id: &Id, document: &Value| {
            let resource = Resource::from_json(id, document.to_string().as_bytes()).ok()?;
            Some(StoredResource::new(resource, Revision::FIRST, Revision::FIRST))
        };
        let mut snapshot = Snapshot::empty(Revision::FIRST);
        // The probe is not confined, because the quota would compile its regular expressions.
        let namespace = json!({"metadata": {"name": resource.id.namespace, "labels": {TRUSTED_LABEL: "true"}}});
        snapshot.replace(stored(&Id::new(Kind::Namespace, "", &resource.id.namespace), &namespace)?);
        if let Spec::DestinationRule(rule) = &resource.spec {
            // A DestinationRule has an effect only on a host that exists, so the trial compilation declares that host.
            let host = snapshot.domain.fqdn(&rule.host, &resource.id.namespace).replace('*', "probe");
            let spec = json!({"hosts": [host], "ports": [{"number": 80, "name": "http", "protocol": "HTTP"}], "resolution": "STATIC"});
            let id = Id::new(Kind::ServiceEntry, &resource.id.namespace, "probe");
            snapshot.replace(stored(
                &id,
                &json!({"metadata": {"name": id.name, "namespace": id.namespace}, "spec": spec}),
            )?);
        }
        if resource.id.kind == Kind::Ingress {
            // An Ingress has routes only in a class that the mesh serves. This dialect honours the most annotations.
            let class = json!({"metadata": {"name": "probe"}, "spec": {"controller": "meshstore.io/ingress-nginx"}});
            snapshot.replace(stored(&Id::new(Kind::IngressClass, "", "probe"), &class)?);
            document["spec"]["ingressClassName"] = "probe".into();
        }
        if let Some(annotations) = document["metadata"].get_mut("annotations").and_then(Value::as_object_mut) {
            annotations.retain(|name, _| !SCOPE_ANNOTATIONS.contains(&name.as_str()));
        }
        snapshot.replace(stored(&resource.id, &document)?);
        let stored = snapshot.peek(&resource.id)?.clone();
        Some(Self {
            mesh: CompiledMesh::new(snapshot, &TrustDomain::parse("cluster.local").ok()?, None),
            stored,
            indexes,
        })
    }

    /// The element of the original resource that has the field `source` of the probe, such as `spec.rules[7]`.
    fn original_element(&self, source: &Source) -> Option<String> {
        let field = source.field.strip_prefix("spec.").filter(|_| is_from(source, self.stored.id()))?;
        let (list, rest) = field.split_once('[')?;
        let index: usize = rest.split_once(']')?.0.parse().ok()?;
        Some(format!("spec.{list}[{}]", self.indexes.get(list)?.get(index)?))
    }

    fn proxy(&self, node_type: NodeType) -> Proxy {
        Proxy { node_type, namespace: self.stored.id().namespace.clone(), ..Proxy::anonymous_sidecar() }
    }

    /// Loads the resource's filters at a sidecar and at a gateway.
    fn filters(&self) -> Result<(), Rejection> {
        // The trial uses the inbound listener for all ports of a pod, because that keeps the rules of every port.
        let inbound = ListenerRole::Inbound { app_port: ANY_PORT, service: String::new() };
        for (node_type, role) in [(NodeType::Sidecar, inbound), (NodeType::Gateway, ListenerRole::Gateway)] {
            let proxy = self.proxy(node_type);
            let chains = [ChainAction::Workload, ChainAction::to_cluster("probe")];
            let mut listener = listener(role, chains.map(|action| FilterChain::new(Source::default(), action)).into());
            attach::to_listeners(std::slice::from_mut(&mut listener), &self.mesh, &proxy);
            let Err(error) = self.load(listener.clone(), &proxy) else { continue };
            let filters = std::mem::take(&mut listener.filters);
            for (source, part) in filters.into_iter().flat_map(parts) {
                self.load(Listener { filters: vec![part], ..listener.clone() }, &proxy)
                    .map_err(|error| (source, error))?;
            }
            return Err((Source::default(), error));
        }
        Ok(())
    }

    /// Loads the TLS settings of each server of a Gateway.
    fn servers(&self) -> Result<(), Rejection> {
        let Spec::Gateway(gateway) = &self.stored.resource.spec else { return Ok(()) };
        for (index, server) in gateway.servers.iter().enumerate() {
            let Some(settings) = server.tls().filter(|settings| !settings.is_passthrough()) else { continue };
            let source = source_of(self.stored.id()).at(format_args!("spec.servers[{index}].tls"));
            let tls = Some(server_tls(source.clone(), settings, &self.mesh));
            let chain = FilterChain { tls, ..FilterChain::new(source.clone(), ChainAction::Workload) };
            let loaded = self.load(listener(ListenerRole::Gateway, vec![chain]), &self.proxy(NodeType::Gateway));
            loaded.map_err(|error| (source, error))?;
        }
        Ok(())
    }

    fn load(&self, listener: Listener, proxy: &Proxy) -> Result<(), XdsError> {
        let confined = Confinement::of(&self.mesh, proxy).listeners(vec![listener]);
        let encoded = encode::listeners::encode(&confined, &self.mesh, proxy);
        encoded.listeners.into_iter().try_for_each(|wire| ListenerConfig::compile(wire).map(drop))
    }

    /// Loads each HTTP route of the resource.
    fn routes(&self) -> Result<(), Rejection> {
        let pipeline = Pipeline { mesh: &self.mesh, proxy: &self.proxy(NodeType::Gateway) };
        let mut routes = Routes::with_limit(ROUTE_BYTES_MAX);
        Translator::new(&self.mesh).add_routes(&self.stored, &mut routes);
        for route in routes.http {
            let source = route.source.clone();
            let host = VirtualHost::new("probe".to_owned(), vec!["*".to_owned()], pipeline.compile([route]));
            let hosts = pipeline.virtual_hosts(vec![host], None, &mut Findings::default());
            let table = route_tables::table(
                route_tables::settings("probe".to_owned()),
                hosts.iter().map(|host| &host.resource),
                false,
                Revision::FIRST,
            );
            load_table(&table.body).map_err(|error| (source, error))?;
        }
        Ok(())
    }

    /// Loads the clusters and the routes that a sidecar gets for the resource's hosts.
    fn clusters(&self) -> Result<(), Rejection> {
        let config = self.mesh.for_proxy(&self.proxy(NodeType::Sidecar), None);
        let of_type = |resource_type| config.resources(resource_type).iter().map(|resource| &resource.body);
        let clusters = of_type(ResourceType::Cluster).map(|body| ClusterConfig::compile(unpack(body)?).map(drop));
        let mut all = clusters.chain(of_type(ResourceType::Route).map(load_table));
        all.try_for_each(|loaded| loaded.map_err(|error| (Source::default(), error)))
    }
}

/// Removes the elements of all lists in `value`, once `allowance` elements are kept. A list keeps its first element in
/// any case, and with `keeps_long` those with a long string. If `value` is a list, returns the indexes that it has
/// kept.
fn thin_out(value: &mut Value, keeps_long: bool, allowance: &mut usize) -> Vec<usize> {
    let mut kept = Vec::new();
    match value {
        Value::Object(fields) => fields.values_mut().for_each(|inner| drop(thin_out(inner, keeps_long, allowance))),
        Value::Array(elements) => {
            for (index, mut element) in std::mem::take(elements).into_iter().enumerate() {
                if index == 0 || *allowance > 0 || keeps_long && has_long_string(&element) {
                    *allowance = allowance.saturating_sub(1);
                    thin_out(&mut element, keeps_long, allowance);
                    elements.push(element);
                    kept.push(index);
                }
            }
        }
        _ => {}
    }
    kept
}

fn has_long_string(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().any(has_long_string),
        Value::Array(elements) => elements.iter().any(has_long_string),
        other => other.as_str().is_some_and(|text| text.len() >= LONG_STRING_BYTES),
    }
}

fn listener(role: ListenerRole, chains: Vec<FilterChain>) -> Listener {
    Listener::new(Source::default(), (Ipv4Addr::UNSPECIFIED, 80).into(), role, chains)
}

fn load_table(body: &proto::google::protobuf::Any) -> Result<(), XdsError> {
    RouteTable::decode(body, None)?.rejected.pop().map_or(Ok(()), Err)
}

/// The filter once for each of its rules, with only that rule and with its source. A filter without rules is one part.
fn parts(mut filter: Filter) -> Vec<(Source, Filter)> {
    let rules = Arc::make_mut(&mut filter.kind).rules_mut().map_or_default(std::mem::take);
    if rules.is_empty() {
        return vec![(filter.source.clone(), filter)];
    }
    let with_rule = |rule: AccessRule| {
        let (source, mut part) = (rule.source.clone(), filter.clone());
        Arc::make_mut(&mut part.kind).rules_mut().into_iter().for_each(|rules| rules.push(rule.clone()));
        (source, part)
    };
    rules.into_iter().map(with_rule).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{errors, istio, mesh, read};

    fn policy(rule: &str) -> String {
        let spec = format!("selector: {{matchLabels: {{app: a}}}}, action: DENY, rules: [{{}}, {{{rule}}}]");
        istio("AuthorizationPolicy", "long", &spec).replace("networking.istio.io", "security.istio.io")
    }

    #[test]
    fn a_value_is_rejected_exactly_if_its_expression_is_too_large_for_the_proxy() {
        for (rule, start, filler) in [
            ("from: [{source: {namespaces: ['VALUE']}}]", "", "."),
            ("from: [{source: {trustDomains: ['VALUE']}}]", "*", "."),
            ("from: [{source: {serviceAccounts: ['VALUE']}}]", "", "."),
            ("when: [{key: source.namespace, values: ['VALUE']}]", "", "."),
            ("to: [{operation: {ports: ['1'], paths: ['VALUE']}}]", "/{*}/", "."),
        ] {
            let errors =
                |bytes| errors(&mesh(""), &policy(&rule.replace("VALUE", &format!("{start}{}", filler.repeat(bytes)))));
            assert_eq!(errors(500), [], "{rule}");
            let [error] = &errors(1_500)[..] else { panic!("{rule}") };
            assert_eq!(error.field, "spec.rules[1]");
            assert!(error.message.starts_with("a proxy cannot load") && error.line > 0, "{error:?}");
        }
    }

    #[test]
    fn a_probe_has_all_long_values_and_few_short_ones() {
        let rule = |namespace: String| format!("from: [{{source: {{namespaces: [a, '{namespace}']}}}}]");
        let rules: Vec<_> = (0..500).map(|number| number.to_string()).chain([".".repeat(1_500)]).map(rule).collect();
        let resource = &read(&policy(&rules.join("}, {")))[0].resource;
        assert!(Probe::new(resource).unwrap().indexes["rules"].len() < ELEMENTS_MAX);
        assert_eq!(load_error(resource).unwrap().field, "spec.rules[501]");
    }

    #[test]
    fn the_longest_expression_is_found_among_many_of_longer_values() {
        let mut values: Vec<_> = (0..100).map(|number| format!("{}{number}", "a".repeat(1_600))).collect();
        values.push(".".repeat(1_500));
        let text = policy(&format!("from: [{{source: {{namespaces: {values:?}}}}}]"));
        assert!(load_error(&read(&text)[0].resource).is_some());
    }

    #[test]
    fn a_short_value_loads_however_much_it_grows() {
        for filler in ["*", ".", " "].map(|one| one.repeat(LONG_STRING_BYTES)) {
            let rule = format!(
                "from: [{{source: {{namespaces: ['{filler}']}}}}], to: [{{operation: {{paths: ['/{{*}}/{}']}}}}]",
                filler.replace('*', "a")
            );
            assert_eq!(errors(&mesh(""), &policy(&rule)), []);
        }
    }

    #[test]
    fn a_dry_run_is_checked_without_its_provider() {
        let text = policy(&format!("to: [{{operation: {{paths: ['/{{*}}/{}']}}}}]", ".".repeat(1_500)))
            .replace("action: DENY", "action: CUSTOM, provider: {name: a}")
            .replace("name: long", "name: long, annotations: {istio.io/dry-run: 'true'}");
        assert!(load_error(&read(&text)[0].resource).is_some());
    }
}
