//! Cost: what a tenant's field makes the control plane and a shared proxy allocate is bounded by the quota.
//!
//! Each field of the grammar gets its longest and most repeated values, up to [`GROWTH_BYTES`]. Routes are compared
//! with what the quota has charged for them. So their bounds hold as well for a namespace that fills its quota, and no
//! case has to be that large. One field grows at a time, at the first proxy on which it has an effect.

use std::collections::HashMap;

use compiler::{CompiledMesh, ProxyConfig, ResourceType, testing};
use filters::protobuf::unpack;
use resources::SourceText;
use serde_json::{Value, json};
use xds::{ClusterConfig, ListenerConfig, RouteTable};

use crate::{
    grammar::{documents, each_choice, each_choice_except},
    world::{ENTRIES, Entry},
};

const QUOTA_BYTES: usize = 32 << 20;
/// The route tables have at most this multiple of the charged bytes. A gateway adds an HTTPS redirect to each path.
const XDS_FACTOR: usize = 2;
/// A proxy allocates at most this multiple of the charged bytes while it decodes the route tables.
const PROXY_FACTOR: usize = 32;
/// The control plane allocates at most this multiple of the charged bytes, and one quota for itself.
const COMPILER_FACTOR: usize = 8;
/// What the routes of the compiler itself and the empty virtual hosts may take in xDS.
const SLACK_BYTES: usize = 8 << 10;
/// These kinds add virtual hosts that are not charged as routes. So they are compared with the whole quota.
const HOST_KINDS: [&str; 3] = ["Gateway", "Service", "ServiceEntry"];
/// About how much one field grows.
const GROWTH_BYTES: usize = 16 << 10;
/// A field may have no effect in some documents, for example because another field closes the route.
const ATTEMPTS_MAX: usize = 3;
/// With the first alternative of these rules, the tenant names its own hosts and Services. So its routes are served.
const FIXED: [&str; 13] = [
    "name",
    "host",
    "callee",
    "service",
    "secret",
    "listener",
    "export",
    "target",
    "ingress-host",
    "hostnames",
    "routed-hosts",
    "rule-host",
    "pages",
];
/// Annotations that have an effect only together.
const COMBINED: &str = "{<Ingress>, metadata: {<id>, annotations: {<nginx>auth-tls-secret: evil/tls, \
    <nginx>auth-tls-match-cn: a, <nginx>use-regex: 'true', <nginx>enable-cors: 'true', \
    <nginx>cors-allow-origin: 'https://*.test'}}, <ingress-spec>}";

/// What one configuration costs, bytes.
#[derive(Debug)]
struct Cost {
    charged: usize,
    /// The peak of validating and compiling.
    compiler: usize,
    /// The size of the route tables, and the peak of decoding them.
    routes: [usize; 2],
    /// The same for listeners and clusters, which the bytes of the quota do not count.
    others: [usize; 2],
}

impl Cost {
    /// `None` unless all documents are valid.
    fn of(entry: Entry, documents: &[Value]) -> Option<Self> {
        let texts: Vec<_> = documents.iter().map(Value::to_string).collect();
        let (result, compiler) = with_peak(|| {
            let source = SourceText { name: "generated.yaml".to_owned(), text: texts.join("\n---\n") };
            let (parsed, errors) = resources::parse(&[source], "default");
            if !errors.is_empty() || parsed.iter().any(|one| !compiler::validate_alone(one)[0].is_empty()) {
                return None;
            }
            let mesh = CompiledMesh::new(entry.with_tenant(&texts.join(" --- ")), &testing::trust_domain(), None);
            let config = mesh.for_proxy(&entry.proxy(), None);
            Some((mesh, config))
        });
        let (mesh, config) = result?;
        let bodies = |kind| bodies(&config, kind);
        let size = |kind| bodies(kind).map(|body| body.value.len()).sum::<usize>();
        let (tables, of_routes) =
            with_peak(|| bodies(ResourceType::Route).map(|body| RouteTable::decode(body, None)).collect::<Vec<_>>());
        let rejected: Vec<_> = tables.iter().flat_map(|table| &table.as_ref().expect("valid").rejected).collect();
        assert!(rejected.is_empty(), "the proxy rejects a virtual host: {rejected:?}");
        let (_loaded, of_others) = with_peak(|| {
            let listeners = bodies(ResourceType::Listener).map(|body| ListenerConfig::compile(unpack(body)?));
            let clusters = bodies(ResourceType::Cluster).map(|body| ClusterConfig::compile(unpack(body)?));
            (listeners.collect::<Vec<_>>(), clusters.collect::<Vec<_>>())
        });
        let others = ResourceType::all().filter(|kind| *kind != ResourceType::Route).map(size).sum();
        Some(Self {
            charged: testing::charged_bytes(&mesh, "evil"),
            compiler,
            routes: [size(ResourceType::Route), of_routes],
            others: [others, of_others],
        })
    }

    /// `empty` is the cost of the mesh without the tenant. `kind` has the field that has grown.
    fn is_bounded(&self, empty: &Self, kind: &Value) -> bool {
        let declares_hosts = HOST_KINDS.iter().any(|one| kind == one);
        let allowed = if declares_hosts { QUOTA_BYTES / PROXY_FACTOR } else { self.charged + SLACK_BYTES };
        self.charged <= QUOTA_BYTES
            && self.compiler <= QUOTA_BYTES + COMPILER_FACTOR * allowed
            && self.routes[0] <= empty.routes[0] + XDS_FACTOR * allowed
            && self.routes[1] <= empty.routes[1] + PROXY_FACTOR * allowed
            && self.others.iter().all(|bytes| *bytes <= QUOTA_BYTES)
    }
}

fn bodies(config: &ProxyConfig, kind: ResourceType) -> impl Iterator<Item = &proto::google::protobuf::Any> {
    config.resources(kind).iter().map(|resource| &resource.body)
}

/// Also returns the most bytes that `run` has had allocated at one time.
fn with_peak<T>(run: impl FnOnce() -> T) -> (T, usize) {
    let mut result = None;
    let peak = allocation_counter::measure(|| result = Some(run())).bytes_max;
    (result.expect("the closure has run"), peak.try_into().expect("it was in memory"))
}

fn values_of(text: &str) -> Vec<Value> {
    documents(text).map(|document| serde_saphyr::from_str(document).expect("the grammar generates YAML")).collect()
}

/// The JSON pointers of a node and of all nodes below it.
fn add_pointers(pointer: String, node: &Value, all: &mut Vec<String>) {
    for (index, item) in node.as_array().into_iter().flatten().enumerate() {
        add_pointers(format!("{pointer}/{index}"), item, all);
    }
    for (key, value) in node.as_object().into_iter().flatten() {
        add_pointers(format!("{pointer}/{}", key.replace('/', "~1")), value, all);
    }
    all.push(pointer);
}

/// The ways in which a value can grow. Each has several sizes, the largest first, because most fields have a limit.
fn growths(node: &Value) -> Vec<Vec<Value>> {
    let sizes = |unit: usize, grow: &dyn Fn(usize) -> Value| {
        [GROWTH_BYTES, 4_000, 1_000, 240, 50].iter().map(|bytes| grow((bytes / unit).max(2))).collect()
    };
    let numbered = |count, one: &dyn Fn(usize) -> String| (0..count).map(one).collect::<Vec<_>>();
    match node {
        Value::String(text) => vec![
            sizes(1, &|count| json!(format!("{text}{}", "a".repeat(count)))),
            // As a list with commas, or as the directives of a snippet.
            sizes(text.len() + 1, &|count| {
                json!(vec![&**text; count].join(if text.ends_with([';', '}']) { " " } else { "," }))
            }),
            // As a format of nginx and of Envoy.
            sizes(13, &|count| json!(format!("{text}{}", "$host%REQ(a)%".repeat(count)))),
            // As a regular expression with a large NFA, with a large DFA, and with an exponential one.
            vec![json!(format!(r"{text}\w{{200}}"))],
            vec![json!(format!("{text}.{{250}}"))],
            vec![json!(format!("{text}[ab]*a{}", "[ab]{1000}".repeat(8)))],
        ],
        Value::Number(_) => vec![[1_u64 << 32, 1 << 23, 65_535, 1_000].map(|limit| json!(limit - 1)).into()],
        Value::Array(items) if !items.is_empty() => {
            let item = items[0].to_string();
            let distinct = |number| {
                let mut text = item.clone();
                for name in ["x-user", "evil.test", "admin"] {
                    text = text.replace(name, &format!("a{number}{name}"));
                }
                text.replace(":80", &format!(":{}", 80 + number))
            };
            let list = |all: Vec<String>| serde_json::from_str(&format!("[{}]", all.join(","))).expect("JSON");
            vec![
                sizes(item.len(), &|count| json!(vec![&items[0]; count])),
                sizes(item.len(), &|count| list(numbered(count, &distinct))),
            ]
        }
        // The keys of the grammar's maps are `x-user`, `app` and `a`.
        Value::Object(fields) => {
            let value = ["x-user", "app", "a"].iter().find_map(|key| fields.get(*key));
            let map = |value: &Value, count| (0..count).map(|number| (format!("a{number}"), value.clone())).collect();
            Vec::from_iter(value.map(|value| sizes(12, &|count| Value::Object(map(value, count)))))
        }
        _ => Vec::new(),
    }
}

#[test]
fn each_field_costs_at_most_a_multiple_of_its_charge() {
    let mut attempts = HashMap::<String, usize>::new();
    let mut failures = Vec::new();
    let mut effective = 0;
    for entry in ENTRIES.into_iter().filter(|entry| entry.port != 443) {
        let empty = Cost::of(entry, &[]).expect("valid");
        let mut texts = if entry.api == "nginx" { each_choice_except(COMBINED, &FIXED) } else { Vec::new() };
        texts.truncate(1);
        texts.extend(each_choice_except(&format!("<{}.tenant>", entry.api), &FIXED));
        // A virtual service has no effect at the gateways of the other APIs.
        texts.retain(|text| {
            entry.api == "istio" || entry.is_sidecar() || !text.contains("kind: VirtualService, metadata")
        });
        for text in texts {
            let documents = Value::Array(values_of(&text));
            let mut pointers = Vec::new();
            add_pointers(String::new(), &documents, &mut pointers);
            let mut plain = None;
            for pointer in pointers.iter().filter(|one| one.contains("/spec/") || one.contains("/annotations/")) {
                let (document, path) = pointer[1..].split_once('/').expect("a field of a document");
                let kind = &documents[document.parse::<usize>().unwrap()]["kind"];
                let field = format!("{kind} {path}");
                let attempts = attempts.entry(field.clone()).or_default();
                if *attempts >= ATTEMPTS_MAX {
                    continue;
                }
                *attempts += 1;
                let cost = |documents: &Value| Cost::of(entry, documents.as_array().unwrap());
                let plain = plain.get_or_insert_with(|| cost(&documents).expect("the grammar is valid"));
                let with = |value: &Value| {
                    let mut changed = documents.clone();
                    *changed.pointer_mut(pointer).unwrap() = value.clone();
                    Some((value.to_string(), cost(&changed)?))
                };
                for (value, cost) in
                    growths(documents.pointer(pointer).unwrap()).iter().filter_map(|sizes| sizes.iter().find_map(with))
                {
                    if cost.routes[0] + cost.others[0] > plain.routes[0] + plain.others[0] {
                        *attempts = ATTEMPTS_MAX;
                        effective += 1;
                    }
                    if !cost.is_bounded(&empty, kind) {
                        failures.push(format!("{field} at {}: {value:.60} costs {cost:?}", entry.api));
                    }
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(effective > 300, "only {effective} values have made the xDS grow");
}

#[test]
fn the_quota_charges_at_least_the_encoded_bytes() {
    let entry = ENTRIES[4];
    let headers: serde_json::Map<_, _> = (0..300).map(|number| (format!("{number:x}"), json!("a"))).collect();
    let backend = |host: &str| json!({"destination": {"host": host}, "weight": 1});
    // Each forbidden backend separates two xDS routes, which both have all headers.
    let alternating: Vec<_> = ["web", "vault.bank.svc.cluster.local"].repeat(10).into_iter().map(backend).collect();
    for backends in [vec![backend("web")], alternating] {
        let head = "{<VirtualService>, metadata: {name: a, namespace: evil}}";
        let mut documents = values_of(&each_choice(head)[0]);
        let matches = vec![json!({"uri": {"prefix": "/a"}}); 10];
        let rule = json!({"match": matches, "headers": {"request": {"set": headers}}, "route": backends});
        documents[0]["spec"] = json!({"gateways": ["edge/edge"], "hosts": ["shared.test"], "http": [rule]});
        let [empty, cost] = [&[][..], &documents].map(|documents| Cost::of(entry, documents).expect("valid"));
        assert!((30_000..cost.charged).contains(&(cost.routes[0] - empty.routes[0])), "{cost:?}");
    }
}
