//! Applies YAML to a mesh as the control plane does: parses it, validates it, and compiles it for each proxy.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, LazyLock},
};

use meshstore_compiler::{
    CompiledMesh, Conditions, Dependents, EncodedResource, Mesh, Proxy, ResourceType, Snapshot, validate_affected,
};
use parking_lot::Mutex;
use prost::Message;
use prost_reflect::DynamicMessage;
use proto::envoy::{
    config::core::v3::{Extension, Node, data_source::Specifier},
    extensions::transport_sockets::tls::v3::{Secret, secret::Type},
};
use resources::{Diagnostic, Documents, SourceText, StoredResource};
use serde_json::{Map, Value, json};
use types::{Revision, TrustDomain, names::API_SHARD_PREFIX};

use crate::{protobuf, read};

/// The mesh of `shared.yaml`.
pub(crate) static SHARED: LazyLock<AppliedMesh> =
    LazyLock::new(|| AppliedMesh::new(&Snapshot::empty(Revision::FIRST), &read("shared.yaml")).unwrap());

/// The words that stand for generated PEM texts, both in cases and in snapshots.
pub(crate) static PLACEHOLDERS: LazyLock<[(&str, String); 2]> = LazyLock::new(|| {
    let certified = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    [("$CERTIFICATE", certified.cert.pem()), ("$PRIVATE_KEY", certified.signing_key.serialize_pem())]
});

static NODES: LazyLock<Vec<(String, Node)>> = LazyLock::new(|| {
    let nodes: Map<String, Value> = serde_saphyr::from_str(&read("proxies.yaml")).unwrap();
    let descriptor = protobuf::descriptor("envoy.config.core.v3.Node");
    let node =
        |json: Value| DynamicMessage::deserialize(descriptor.clone(), json).unwrap().transcode_to::<Node>().unwrap();
    nodes.into_iter().map(|(name, json)| (name, node(json))).collect()
});

/// Decoded resources by their labels, such as `lds 0.0.0.0_80`.
pub(crate) type Xds = BTreeMap<String, Arc<Value>>;

/// A mesh after a valid change.
pub(crate) struct AppliedMesh {
    snapshot: Snapshot,
    pub(crate) unresolved: Vec<Diagnostic>,
    pub(crate) warnings: Vec<Diagnostic>,
    /// The status of each resource, by its kind and name.
    pub(crate) status: Value,
    pub(crate) proxies: Vec<ProxyXds>,
}

/// What one node of `proxies.yaml` gets.
pub(crate) struct ProxyXds {
    pub(crate) name: &'static str,
    pub(crate) built_in: Xds,
    pub(crate) envoy: Xds,
}

impl AppliedMesh {
    /// The first document gets revision 101, so that a `RolloutState` can name the revision of its `Rollout`.
    pub(crate) fn apply(&self, text: &str) -> Result<Self, Vec<Diagnostic>> {
        let mut before = self.snapshot.clone();
        before.revision = Revision::new(100).unwrap();
        Self::new(&before, text)
    }

    fn new(before: &Snapshot, text: &str) -> Result<Self, Vec<Diagnostic>> {
        let text =
            PLACEHOLDERS.iter().fold(text.to_owned(), |text, (word, pem)| text.replace(word, &json!(pem).to_string()));
        let documents = Documents::parse(&[SourceText { name: "case".to_owned(), text }], "default");
        assert!(documents.skipped.is_empty() && documents.deleted.is_empty(), "every document must be applied");
        if !documents.errors.is_empty() {
            return Err(documents.all_errors());
        }
        // Each resource gets its own revision, so the order of the documents decides which is older.
        let mut snapshot = before.clone();
        for parsed in &documents.parsed {
            snapshot.revision = snapshot.revision.next();
            let created = before.get(&parsed.resource.id).map_or(snapshot.revision, |stored| stored.created);
            snapshot.replace(StoredResource::new(parsed.resource.clone(), created, snapshot.revision));
        }
        let trust_domain = TrustDomain::parse("cluster.local").unwrap();
        let base = Dependents::new(Mesh::new(before.clone(), None), &trust_domain);
        let after = Mesh::new(snapshot.clone(), Some(base.mesh()));
        let result = validate_affected(&documents.parsed, &base, [base.mesh(), &after]);
        if !result.errors.is_empty() {
            return Err(result.errors);
        }
        let compiled = CompiledMesh::new(snapshot.clone(), &trust_domain, None);
        let conditions = Conditions::new(&compiled);
        let status = snapshot.iter().map(|one| (one.id().to_string(), conditions.status_of(one.id(), 1))).collect();
        let proxies = NODES
            .iter()
            .map(|(name, node)| {
                let built_in = compile(&compiled, node);
                let envoy = without_compaction(compile(&compiled, &as_envoy(node)), &built_in);
                ProxyXds { name, built_in, envoy }
            })
            .collect();
        Ok(Self { snapshot, unresolved: result.unresolved, warnings: result.warnings, status, proxies })
    }
}

fn as_envoy(node: &Node) -> Node {
    let filter_chain = Extension { name: "envoy.filters.http.filter_chain".to_owned(), ..Extension::default() };
    Node { user_agent_name: "envoy".to_owned(), extensions: vec![filter_chain], ..node.clone() }
}

/// The outbound routes of an Envoy sidecar have no metadata, and a short name for their retry predicate. Each snapshot
/// would repeat that. So a virtual host that differs in nothing else is replaced by that of the built-in proxy.
fn without_compaction(mut envoy: Xds, built_in: &Xds) -> Xds {
    for (label, host) in envoy.iter_mut().filter(|(label, _)| label.starts_with("rds http_proxy ")) {
        let text = host.to_string();
        assert!(!text.contains("filterMetadata") && !text.contains("envoy.retry_host_predicates."), "{label}");
        let Some(full) = built_in.get(label) else { continue };
        let mut compact = Value::clone(full);
        for route in compact.get_mut("routes").and_then(Value::as_array_mut).into_iter().flatten() {
            route.as_object_mut().unwrap().shift_remove("metadata");
            if let Some(name) = route.pointer_mut("/route/retryPolicy/retryHostPredicate/0/name") {
                *name = "previous_hosts".into();
            }
        }
        if compact == **host {
            *host = Arc::clone(full);
        }
    }
    envoy
}

fn compile(compiled: &CompiledMesh, node: &Node) -> Xds {
    // Most resources are the same in all cases, and decoding them again would take most of the time.
    static DECODED: LazyLock<Mutex<HashMap<Vec<u8>, Xds>>> = LazyLock::new(Mutex::default);
    let proxy = Proxy::of_node(node).unwrap();
    let config = compiled.for_proxy(&proxy, None);
    let mut all = Xds::new();
    for resource_type in ResourceType::all() {
        for resource in config.resources(resource_type).iter() {
            let label = format!("{} {}", resource_type.short_name(), resource.name);
            let key = [label.as_bytes(), &resource.body.value[..]].concat();
            all.extend(DECODED.lock().entry(key).or_insert_with(|| decode(label, resource)).clone());
        }
    }
    all
}

/// Each virtual host gets its own label, because its position in the route table has no meaning.
fn decode(label: String, resource: &EncodedResource) -> Xds {
    if resource.name.starts_with(API_SHARD_PREFIX) {
        return Xds::from([(label, Arc::new(api_clients(resource)))]);
    }
    let mut json = protobuf::decode(&resource.body.type_url, &resource.body.value);
    let fields = json.as_object_mut().unwrap();
    let name = fields.shift_remove("name").or_else(|| fields.shift_remove("clusterName"));
    assert_eq!(name.unwrap(), &*resource.name);
    let mut parts = Xds::new();
    if let Some(Value::Array(hosts)) = fields.shift_remove("virtualHosts") {
        for mut host in hosts {
            let name = host.as_object_mut().unwrap().shift_remove("name").unwrap();
            let earlier = parts.insert(format!("{label} {}", name.as_str().unwrap()), Arc::new(host));
            assert!(earlier.is_none(), "{label} has two virtual hosts named {name}");
        }
    }
    parts.insert(label, Arc::new(json));
    parts
}

/// The message in a secret with API clients.
fn api_clients(resource: &EncodedResource) -> Value {
    if let Some(Type::GenericSecret(generic)) = Secret::decode(&resource.body.value[..]).unwrap().r#type
        && let Some(Specifier::InlineBytes(bytes)) = generic.secret.and_then(|source| source.specifier)
    {
        return protobuf::decode("meshstore.ratelimit.v1.ApiClientShard", &bytes);
    }
    panic!("{} is not a generic secret with inline bytes", resource.name)
}
