//! The mesh of a case: a shared proxy, the resources of the victim `bank`, and the newer resources of the tenant
//! `evil`.

use std::{cell::RefCell, collections::HashMap, fmt, sync::LazyLock};

use compiler::{Proxy, Snapshot, testing};
use proptest::{collection::vec, sample::select, strategy::Strategy};
use resources::{
    Resource, SourceText, StoredResource, UID_ANNOTATION,
    kinds::{
        editor_grant::{EditorGrant, EditorScope},
        gateway_api::GATEWAY_LABEL,
        ingress::CLASS_LABEL,
    },
};
use types::{ClusterDomain, Revision};

use crate::grammar::{choices, documents, expand};

/// Bounds the memory of a long run. The frequent documents are among the first.
const PARSED_MAX: usize = 20_000;

/// A port of a proxy that serves several namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Entry {
    /// The prefix of its rules in the grammars.
    pub(crate) api: &'static str,
    pub(crate) port: u16,
}

pub(crate) const ENTRIES: [Entry; 6] = [
    Entry { api: "nginx", port: 80 },
    Entry { api: "nginx", port: 443 },
    Entry { api: "standard", port: 80 },
    Entry { api: "gateway-api", port: 80 },
    Entry { api: "istio", port: 80 },
    Entry { api: "sidecar", port: 15_001 },
];

impl Entry {
    pub(crate) fn is_sidecar(self) -> bool {
        self.api == "sidecar"
    }

    /// The sidecar belongs to a third namespace.
    pub(crate) fn proxy(self) -> Proxy {
        let labels = match self.api {
            "sidecar" => return in_namespace(testing::sidecar("client"), "shop"),
            "istio" => Vec::new(),
            "gateway-api" => vec![(GATEWAY_LABEL, "edge")],
            _ => vec![(CLASS_LABEL, "public")],
        };
        let labels = labels.into_iter().chain([("istio", "edge")]);
        let mut proxy = in_namespace(testing::gateway(), "edge");
        proxy.labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        proxy
    }

    /// The mesh before the tenant writes. `bank` has the documents of the victim.
    pub(crate) fn mesh(self, bank: &str) -> Snapshot {
        static CLUSTER: LazyLock<Snapshot> = LazyLock::new(|| {
            let mut snapshot = Snapshot::empty(Revision::FIRST);
            apply(&mut snapshot, &expand("cluster", &[]), Author::Kubernetes);
            for namespace in ["edge", "bank", "evil"] {
                let metadata = format!("{{name: tls, namespace: {namespace}}}");
                let certificate = testing::secret("tls", "evil.test").replace("{name: tls}", &metadata);
                apply(&mut snapshot, &certificate, Author::Kubernetes);
            }
            snapshot
        });
        let mut snapshot = Snapshot::clone(&CLUSTER);
        apply(&mut snapshot, &self.expand("setup", &[]), Author::Administrator);
        apply(&mut snapshot, bank, Author::Kubernetes);
        snapshot
    }

    /// The mesh with the documents of a tenant of Kubernetes, and without those of the victim.
    pub(crate) fn with_tenant(self, tenant: &str) -> Snapshot {
        let mut snapshot = self.mesh("");
        apply(&mut snapshot, tenant, Author::Kubernetes);
        snapshot
    }

    fn expand(self, rule: &str, choices: &[u8]) -> String {
        expand(&format!("{}.{rule}", self.api), choices)
    }
}

fn in_namespace(mut proxy: Proxy, namespace: &str) -> Proxy {
    namespace.clone_into(&mut proxy.namespace);
    proxy
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Author {
    Administrator,
    Kubernetes,
    Editor,
}

/// One generated configuration.
pub(crate) struct Case {
    pub(crate) entry: Entry,
    pub(crate) bank: String,
    tenant: String,
    author: Author,
}

impl Case {
    /// `rule` names the grammar of the bank's documents. The tenant's grammar is expanded up to `writes_max` times.
    pub(crate) fn strategy(entries: Vec<Entry>, rule: &'static str, writes_max: usize) -> impl Strategy<Value = Self> {
        let authors = select(vec![Author::Kubernetes, Author::Kubernetes, Author::Kubernetes, Author::Editor]);
        (vec(choices(), 1..=writes_max), authors, choices(), select(entries)).prop_map(
            move |(writes, author, bank, entry)| {
                let tenant: Vec<_> = writes.iter().map(|write| entry.expand("tenant", write)).collect();
                Self { entry, bank: entry.expand(rule, &bank), tenant: tenant.join(" --- "), author }
            },
        )
    }

    /// Adds the resources of the tenant.
    pub(crate) fn with_tenant(&self, mut snapshot: Snapshot) -> Snapshot {
        apply(&mut snapshot, &self.tenant, self.author);
        snapshot
    }
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { entry, bank, tenant, author } = self;
        writeln!(f, "\n# The proxy is {entry:?}. See `cluster` and `{}.setup` in data/world.txt.", entry.api)?;
        documents(bank).try_for_each(|document| writeln!(f, "--- {document}"))?;
        writeln!(f, "# The author of the rest is: {author:?}.")?;
        documents(tenant).try_for_each(|document| writeln!(f, "--- {document}"))
    }
}

/// Stores the documents that their author may write. Each is newer than all before it.
fn apply(snapshot: &mut Snapshot, text: &str, author: Author) {
    let is_by_editor = author == Author::Editor;
    for mut resource in documents(text).map(parse) {
        if is_by_editor && !editor_may_write(snapshot, &resource) {
            continue;
        }
        if author == Author::Kubernetes {
            resource.annotations.insert(UID_ANNOTATION.to_owned(), "uid".to_owned());
        }
        let revision = snapshot.revision.next();
        snapshot.revision = revision;
        snapshot.replace(StoredResource { is_by_editor, ..StoredResource::new(resource, revision, revision) });
    }
}

fn editor_may_write(snapshot: &Snapshot, resource: &Resource) -> bool {
    let grants = snapshot.all::<EditorGrant>().map(|(stored, grant)| (stored.id().namespace.as_str(), grant));
    EditorScope::new(grants, &ClusterDomain::default()).check(resource).is_empty()
}

/// The resource of a document, which must be valid.
pub(crate) fn parse(document: &str) -> Resource {
    thread_local! {
        static PARSED: RefCell<HashMap<String, Resource>> = RefCell::default();
    }
    PARSED.with_borrow_mut(|known| {
        if let Some(resource) = known.get(document) {
            return resource.clone();
        }
        let source = SourceText { name: "generated.yaml".to_owned(), text: document.to_owned() };
        let (mut parsed, errors) = resources::parse(&[source], "default");
        assert!(errors.is_empty() && parsed.len() == 1, "the grammar generates the invalid {document}: {errors:?}");
        let resource = parsed.remove(0).resource;
        if known.len() < PARSED_MAX {
            known.insert(document.to_owned(), resource.clone());
        }
        resource
    })
}
