//! One entry of the standby configuration.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::{Arc, LazyLock},
};

use prost::Message;
use proto::mesh::{StandbyContent, StandbyEntry};
use resources::{MESH, SourceText, StoredResource, parse};
use types::{Revision, TrustDomain, virtual_ip};
use xds::StandbyCompressor;

use crate::{
    compile::{
        CompiledMesh,
        on_demand::{host_table, loads_addresses},
        view,
    },
    encode::{resource::EncodedResource, wire},
    mesh::{Mesh, Read, Snapshot, record_read},
    proxy::{Pod, Proxy},
};

/// The largest entry after compression, bytes. So one host cannot use up the limit of a layer.
const ENTRY_BYTES_MAX: usize = 32 << 10;

/// A sample mesh. Its compiled entries are the preset dictionary for compression.
const SAMPLE: &str = "
{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {clusterIP: 10.96.0.1, selector: {app: a},
  ports: [{name: http, port: 80, targetPort: 8080}, {name: tcp, port: 443}]}}
---
{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: a},
  spec: {address: 10.244.0.1, serviceAccount: default, labels: {app: a, security.istio.io/tlsMode: istio, UID: a}}}
";

/// The preset dictionary of all entries. It is compiled, so it follows every change of what the compiler generates.
pub(super) static DICTIONARY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let text = SAMPLE.replace("UID", types::pod::UID_LABEL);
    let mut snapshot = Snapshot::empty(Revision::FIRST);
    for parsed in parse(&[SourceText { name: String::new(), text }], "default").0 {
        snapshot.replace(StoredResource::new(parsed.resource, Revision::FIRST, Revision::FIRST));
    }
    let trust_domain = TrustDomain::parse("cluster.local").expect("a valid name");
    let compiled = CompiledMesh::new(snapshot, &trust_domain, None);
    let pod = Proxy { pod: Some(Pod::default()), ..Proxy::anonymous_sidecar() };
    let contents = ["a.default.svc.cluster.local", "10.244.0.1"].map(|name| content(&compiled, &pod, name).0);
    contents.iter().flat_map(Message::encode_to_vec).collect()
});

/// An entry as sidecars get it.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) wire: StandbyEntry,
    pub(super) hash: u64,
}

impl Entry {
    /// The entry of a host or an address. `None` if a first call without a server has to fail.
    pub(super) fn compile(
        compiled: &CompiledMesh,
        proxy: &Proxy,
        name: &str,
        compressor: &mut StandbyCompressor<'_>,
    ) -> Option<Self> {
        let (content, mut aliases) = content(compiled, proxy, name);
        let workloads = compiled.workload_addresses.claimants(name, &compiled.snapshot);
        for (stored, workload) in &workloads {
            // The entry of an address depends on the hosts of its workload. So a narrower layer for which such a host
            // differs compiles the address again, too.
            for host in compiled.registry.serving(&stored.id().namespace, &workload.labels) {
                record_read(|| Read::Host(host.name.clone()));
            }
        }
        // An entry without routes says that the name is outside the mesh, and the call passes through. That must never
        // happen to a Service or to a workload with a sidecar.
        let is_in_mesh = !workloads.is_empty() || compiled.snapshot.domain.namespace_of(name).is_some();
        if aliases.is_empty() && content.clusters.is_empty() && is_in_mesh || is_hidden(compiled, proxy, name) {
            return None;
        }
        aliases.extend(loads_addresses(proxy).then(|| virtual_ip::of(name).to_string()));
        // The route table also has the other hosts that `name` may mean. Their names are no aliases of this entry,
        // because those hosts have entries of their own.
        let means = |alias: &str| compiled.host_names.candidates(alias, &proxy.namespace, &compiled.snapshot.domain);
        aliases.retain(|alias| alias != name && means(alias).contains(name));
        let aliases = Vec::from_iter(aliases).join(" ");
        let wire = StandbyEntry { name: name.to_owned(), aliases, content: compressor.compress(&content)? };
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((&wire.name, &wire.aliases, &wire.content));
        Some(Self { wire, hash }).filter(|entry| entry.bytes() <= ENTRY_BYTES_MAX)
    }

    pub(super) fn bytes(&self) -> usize {
        self.wire.encoded_len()
    }
}

/// Whether `name` is a host that no resource exports to the sidecar. Its entry would reveal that name.
fn is_hidden(compiled: &CompiledMesh, proxy: &Proxy, name: &str) -> bool {
    let Mesh { registry, virtual_services, .. } = &compiled.mesh;
    (registry.first(name).is_some() || !virtual_services.of_host(name).is_empty())
        && registry.find(name, &proxy.namespace).is_none()
        && virtual_services.for_host(name, MESH, &proxy.namespace).is_empty()
}

/// What on-demand xDS sends for `name`, and the hosts of the table's domains.
fn content(compiled: &CompiledMesh, proxy: &Proxy, name: &str) -> (StandbyContent, BTreeSet<String>) {
    let table = host_table(compiled, proxy, name);
    record_read(|| Read::Workloads(name.to_owned()));
    let host = view::host(&compiled.caller(proxy), name, compiled);
    let bodies =
        |resources: &[Arc<EncodedResource>]| resources.iter().map(|one| one.body.value.clone().into()).collect();
    let mut content = StandbyContent {
        // The route table has no name here. The sidecar names it after the name that its workload has called.
        table: table.encode(String::new(), compiled.revision()).body.value.clone().into(),
        references: table.findings.hosts.keys().filter(|host| *host != name).cloned().collect(),
        clusters: host.as_ref().map_or_default(|host| bodies(&host.clusters)),
        endpoints: host.as_ref().map_or_default(|host| bodies(&host.endpoints)),
    };
    content.clusters.extend(table.pod_cluster.iter().map(|cluster| wire::any(cluster).value.into()));
    (content, table.hosts().map(str::to_owned).collect())
}
