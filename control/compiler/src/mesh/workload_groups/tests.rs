//! Group membership, and what a group's workloads inherit.

use resources::{Spec, kinds::locality::Locality};

use super::{GROUP_LABEL, complete_entry, complete_proxy, group_of, probe_of};
use crate::{
    mesh::Mesh,
    proxy::Proxy,
    testing::{labels, mesh, read, sidecar},
};

const GROUPS: &str = "
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: {name: shop}
spec:
  metadata: {labels: {app: shop}, annotations: {team: blue}}
  template: {serviceAccount: shop, locality: eu/a, weight: 1, ports: {web: 8080, admin: 9000}}
  probe: {httpGet: {port: 80}}
---
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: {name: large}
spec: {template: {serviceAccount: shop, labels: {app: shop, size: large}, weight: 2}}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: shop}, ports: [{port: 80, name: http}]}
";

#[test]
fn a_workload_has_the_labels_of_its_group_or_names_it() {
    let snapshot = mesh(GROUPS);
    for (namespace, service_account, own, weight) in [
        ("default", "any", &[("app", "shop")][..], Some(1)),
        ("default", "shop", &[("app", "shop"), ("size", "large")], Some(2)),
        ("default", "shop", &[(GROUP_LABEL, "large")], Some(2)),
        ("default", "any", &[(GROUP_LABEL, "large")], None),
        ("default", "shop", &[], None),
        ("other", "shop", &[("app", "shop")], None),
    ] {
        let group = group_of(&snapshot, namespace, service_account, &labels(own));
        assert_eq!(group.map(|group| group.template.weight), weight, "{namespace}/{service_account} {own:?}");
    }
}

#[test]
fn entry_and_proxy_get_the_same_labels() {
    let own = labels(&[(GROUP_LABEL, "shop"), ("app-port.meshstore.io/http", "8080")]);
    let spec = format!("{{address: 10.0.0.1, serviceAccount: shop, ports: {{http: 15006}}, labels: {own:?}}}");
    let text = format!("apiVersion: networking.istio.io/v1\nkind: WorkloadEntry\nmetadata: {{name: a}}\nspec: {spec}");
    let resource = complete_entry(&mesh(GROUPS), read(&text).remove(0).resource);
    let Spec::WorkloadEntry(entry) = &resource.spec else { panic!("{resource:?}") };
    assert_eq!(
        (entry.label("app"), entry.locality(), &*resource.annotations["team"]),
        ("shop", Locality::parse("eu/a"), "blue")
    );
    assert_eq!(entry.ports, [("http".to_owned(), 15006), ("web".to_owned(), 15006)].into());
    let proxy = Proxy { labels: own, service_account: "shop".to_owned(), ..sidecar("a") };
    assert_eq!(complete_proxy(&mesh(GROUPS), &proxy).labels, entry.labels);
}

#[test]
fn a_probe_may_name_the_port_of_a_service() {
    let mesh = Mesh::new(mesh(GROUPS), None);
    for (admin, address) in [("81", "127.0.0.1:8080"), ("80", "127.0.0.1:80")] {
        let own =
            labels(&[("app", "shop"), ("app-port.meshstore.io/http", "8080"), ("app-port.meshstore.io/admin", admin)]);
        let probe = probe_of(&mesh, "default", "shop", &own).unwrap();
        assert_eq!((&*probe.address, probe.period_seconds, probe.failure_threshold), (address, 10, 3));
    }
}
