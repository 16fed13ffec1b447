//! Istio's `WorkloadGroup`: what the workloads that register themselves have in common.
//!
//! - A workload belongs to the group of its namespace whose labels it has. Of several, the one with most labels counts.
//! - A workload of the group's service account may name the group instead, by a label. It then gets the group's labels, for its
//!   entry and for its proxy alike. So a policy that selects the entry is never missing in the proxy.
//! - What a workload says itself has precedence. A group never changes an identity.

mod probe;

use std::{borrow::Cow, cmp::Reverse, collections::BTreeMap};

use self::probe::ReadinessProbe;
use super::{
    ConfigKind, Names, Spec, Unsupported,
    destination_rule::Locality,
    names::{NETWORKING, NETWORKING_VERSIONS},
    workload_entry::{NETWORK_LABEL, WorkloadEntry, check_template},
};
use crate::{
    compile::Proxy,
    mesh::{Snapshot, Stored, selects},
    model::{Resource, field::message},
    validate::Check,
};

type Labels = BTreeMap<String, String>;

/// The label by which a workload names its group.
const GROUP_LABEL: &str = "meshstore.io/workload-group";

message! {
    /// A template for the entries of workloads, and their readiness probe.
    WorkloadGroup {
        metadata: GroupMetadata,
        /// Without an address.
        template: WorkloadEntry,
        probe: Option<Box<ReadinessProbe>>,
    }
}

message! {
    GroupMetadata {
        labels: BTreeMap<String, String>,
        annotations: BTreeMap<String, String>,
    }
}

impl ConfigKind for WorkloadGroup {
    const NAMES: Names = Names {
        kind: "WorkloadGroup",
        group: NETWORKING,
        versions: NETWORKING_VERSIONS,
        plural: "workloadgroups",
        short: &["wg"],
    };

    const UNSUPPORTED: &'static [Unsupported] = &[Unsupported::refused(
        "ReadinessProbe",
        &["exec"],
        "configuration must not run programs on the hosts of workloads: use httpGet, tcpSocket or grpc",
    )];

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        check.labels("spec.metadata.labels", &self.metadata.labels);
        check_template(check, "spec.template", &self.template);
        if !self.template.address.is_empty() {
            check.warn("spec.template.address", "this has no effect: each workload registers its own address", "");
        }
        if let Some(probe) = &self.probe {
            probe.validate(check);
        }
    }
}

impl WorkloadGroup {
    /// The group of a workload.
    pub(crate) fn of<'a>(
        snapshot: &'a Snapshot,
        namespace: &'a str,
        account: &str,
        labels: &Labels,
    ) -> Option<&'a Self> {
        let is_member = |stored: &Stored, group: &Self| match (labels.get(GROUP_LABEL), group.labels()) {
            (Some(name), _) => stored.id().name == *name && group.account() == account,
            (None, wanted) if wanted.is_empty() => group.account() == account,
            (None, wanted) => selects(&wanted, labels),
        };
        let groups = snapshot.all_in::<Self>(namespace).filter_map(|stored| Some((stored, stored.spec::<Self>()?)));
        let groups = groups.filter(|(stored, group)| is_member(stored, group));
        let best = groups
            .min_by_key(|&(stored, group)| (Reverse(group.labels().len()), group.account() != account, stored.age()));
        best.map(|(_, group)| group)
    }

    fn account(&self) -> &str {
        if self.template.service_account.is_empty() { "default" } else { &self.template.service_account }
    }

    fn labels(&self) -> Labels {
        self.template.labels.clone().into_iter().chain(self.metadata.labels.clone()).collect()
    }

    /// Adds the labels that a member lacks. Locality and network are labels, too.
    fn complete(&self, labels: &mut Labels) {
        let WorkloadEntry { locality, network, .. } = &self.template;
        if Locality::of_labels(labels) == Locality::default() {
            labels.extend(Locality::parse(locality).labels());
        }
        add_missing(labels, self.labels());
        add_missing(labels, (!network.is_empty()).then(|| (NETWORK_LABEL.to_owned(), network.clone())));
    }
}

/// The entry of a workload that registers itself, with what its group adds.
pub(crate) fn complete_entry(snapshot: &Snapshot, mut resource: Resource) -> Resource {
    if let Spec::WorkloadEntry(entry) = &mut resource.spec
        && let Some(group) = WorkloadGroup::of(snapshot, &resource.id.namespace, &entry.service_account, &entry.labels)
    {
        // The template has the ports of the application. Callers must go to the proxy's port in front of each.
        let ports =
            group.template.ports.iter().filter_map(|(name, port)| Some((name.clone(), entry.proxy_port(*port)?)));
        let ports: Vec<_> = ports.collect();
        add_missing(&mut entry.ports, ports);
        group.complete(&mut entry.labels);
        entry.weight = group.template.weight;
        add_missing(&mut resource.annotations, group.metadata.annotations.clone());
    }
    resource
}

/// A proxy with the labels that its group adds.
pub(crate) fn complete_proxy<'a>(snapshot: &Snapshot, proxy: &'a Proxy) -> Cow<'a, Proxy> {
    let mut complete = Cow::Borrowed(proxy);
    if let Some(group) = WorkloadGroup::of(snapshot, &proxy.namespace, &proxy.service_account, &proxy.labels) {
        group.complete(&mut complete.to_mut().labels);
    }
    complete
}

fn add_missing<V>(own: &mut BTreeMap<String, V>, defaults: impl IntoIterator<Item = (String, V)>) {
    for (name, value) in defaults {
        own.entry(name).or_insert(value);
    }
}

#[cfg(test)]
mod tests;
