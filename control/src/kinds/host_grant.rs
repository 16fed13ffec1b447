//! `HostGrant`: which programs a host may run. `meshstore invite` writes it.
//!
//! - A grant has the name of its host, and covers service accounts of its own namespace only.

use types::{HOSTS_NAMESPACE, ServiceAccount, SpiffeId};

use super::{ConfigKind, Names};
use crate::{mesh::Snapshot, model::field::message, validate::Check};

message! {
    /// The identities that a host may give to its programs.
    HostGrant {
        /// Service accounts of this namespace; `*` means all.
        service_accounts: Vec<String>,
    }
}

const ALL: &str = "*";

impl ConfigKind for HostGrant {
    const NAMES: Names =
        Names { kind: "HostGrant", group: "meshstore.io", versions: &["v1"], plural: "hostgrants", short: &[] };

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        if ["meshstore-system", HOSTS_NAMESPACE].contains(&check.id().namespace.as_str()) {
            let message = "programs get no identity of the cluster's own namespaces";
            check.issue("metadata.namespace", message, "use the namespace of the programs");
        }
        if self.service_accounts.is_empty() {
            check.issue("spec.serviceAccounts", "the host may run nothing", "name service accounts, or \"*\" for all");
        }
        for (index, account) in self.service_accounts.iter().enumerate() {
            if account != ALL && ServiceAccount::parse(account).is_err() {
                let message = format!("{account:?} is not a valid service account");
                check.issue(format_args!("spec.serviceAccounts[{index}]"), message, "name it without its namespace");
            }
        }
    }
}

/// The grant by which `host` may give `identity` to a program: `NAMESPACE/NAME`.
pub(crate) fn granting(snapshot: &Snapshot, host: &SpiffeId, identity: &SpiffeId) -> Option<String> {
    let name = host.host().filter(|_| host.trust_domain() == identity.trust_domain())?;
    let (namespace, account) = identity.account()?;
    let mut all = snapshot.all::<HostGrant>();
    let (_, grant) = all.find(|(stored, _)| stored.id().namespace == namespace.as_str() && stored.id().name == name)?;
    let is_covered = grant.service_accounts.iter().any(|granted| granted == ALL || granted == account.as_str());
    is_covered.then(|| format!("{namespace}/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{mesh, problems};

    fn grant(namespace: &str, accounts: &str) -> String {
        format!(
            "apiVersion: meshstore.io/v1\nkind: HostGrant\nmetadata: {{name: vm, namespace: {namespace}}}\n\
             spec: {{serviceAccounts: [{accounts}]}}\n"
        )
    }

    #[test]
    fn a_host_gets_only_what_it_was_granted() {
        let mesh = mesh(&[grant("default", "shop"), grant("batch", "'*'")].join("---\n"));
        for (host, identity, expected) in [
            ("a/ns/meshstore-hosts/sa/vm", "a/ns/default/sa/shop", Some("default/vm")),
            ("a/ns/meshstore-hosts/sa/vm", "a/ns/batch/sa/any", Some("batch/vm")),
            ("a/ns/meshstore-hosts/sa/vm", "a/ns/default/sa/bank", None),
            ("a/ns/meshstore-hosts/sa/vm", "a/ns/other/sa/shop", None),
            ("a/ns/meshstore-hosts/sa/vm", "b/ns/default/sa/shop", None),
            ("a/ns/meshstore-hosts/sa/other", "a/ns/default/sa/shop", None),
            ("a/ns/default/sa/vm", "a/ns/default/sa/shop", None),
        ] {
            let id = |path| SpiffeId::parse(&format!("spiffe://{path}")).expect("valid");
            assert_eq!(granting(&mesh, &id(host), &id(identity)).as_deref(), expected, "{host} {identity}");
        }
        assert_eq!(problems(&mesh, &grant(HOSTS_NAMESPACE, "'*'"))[0].field, "metadata.namespace");
    }
}
