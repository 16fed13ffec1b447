//! Warns when a change removes the last `ApiProduct` of a host, since gateways then allow every request to it.

use std::collections::BTreeSet;

use resources::{FieldError, covers, kinds::api::ApiProduct};

use crate::mesh::Snapshot;

/// One warning for each host that loses its last `ApiProduct`. A change to `dryRun` gets none: its effect is explicit.
pub(super) fn warnings(before: &Snapshot, after: &Snapshot) -> Vec<FieldError> {
    let enforced = || after.all::<ApiProduct>().filter(|(_, product)| !product.dry_run);
    let is_protected = |host: &str| enforced().flat_map(|(_, product)| &product.hosts).any(|own| covers(own, host));
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for (stored, product) in before.all::<ApiProduct>().filter(|(_, product)| !product.dry_run) {
        let now = after.get(stored.id()).and_then(|now| now.spec::<ApiProduct>());
        for host in product.hosts.iter().filter(|host| now.is_none_or(|now| !now.hosts.contains(host))) {
            if seen.insert(host) && !is_protected(host) {
                let message = format!("no ApiProduct protects {host} any longer, so its requests need no API key");
                let suggestion = "delete its routes too, or keep a product for it with operations: []";
                found.push(FieldError::new(stored.id(), "spec.hosts", message, suggestion));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use resources::{Id, Kind};

    use crate::testing::{mesh, warnings, without};

    fn product(name: &str, spec: &str) -> String {
        format!(
            "---\n{{apiVersion: meshstore.io/v1, kind: ApiProduct, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n"
        )
    }

    #[test]
    fn a_host_that_loses_its_last_product_gets_one_warning() {
        let before = mesh(
            &[
                product("free", "hosts: [a.test]"),
                product("paid", "hosts: [a.test, b.test]"),
                product("dry-run", "hosts: ['*.test'], dryRun: true"),
            ]
            .concat(),
        );
        let [free, paid, dry_run] = ["free", "paid", "dry-run"].map(|name| Id::new(Kind::ApiProduct, "default", name));
        assert_eq!(without(&before, &[free.clone(), dry_run]).warnings, []);
        assert_eq!(without(&before, &[free, paid]).warnings.len(), 2);
        assert_eq!(warnings(&before, &product("paid", "hosts: ['*.test']")), []);
        let dropped = warnings(&before, &product("paid", "hosts: [c.test]"));
        assert!(matches!(&dropped[..], [one] if one.message.contains("protects b.test")), "{dropped:?}");
    }
}
