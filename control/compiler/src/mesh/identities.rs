//! The identities that hosts and proxies may obtain for their workloads.

use resources::kinds::{host_grant::HostGrant, registration_entry::RegistrationEntry};
use resources::{Id, Kind};
use types::{Namespace, ServiceAccount, SpiffeId};

use super::Snapshot;

/// The `HostGrant` that lets `host` issue `identity` to a workload: `NAMESPACE/NAME`.
pub fn host_grant_name(snapshot: &Snapshot, host: &SpiffeId, identity: &SpiffeId) -> Option<String> {
    let name = host.host().filter(|_| host.trust_domain() == identity.trust_domain())?;
    let (namespace, service_account) = identity.service_account()?;
    grant_of(snapshot, name, namespace.as_str(), service_account.as_str()).map(|_| format!("{namespace}/{name}"))
}

/// The grant that lets the host of this name run workloads of a service account.
pub fn grant_of<'a>(
    snapshot: &'a Snapshot,
    host: &str,
    namespace: &str,
    service_account: &str,
) -> Option<&'a HostGrant> {
    snapshot
        .get(&Id::new(Kind::HostGrant, namespace, host))?
        .spec::<HostGrant>()
        .filter(|grant| grant.covers(service_account))
}

/// A registration entry as proxies and the CA need it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedEntry {
    /// `NAMESPACE/NAME` of the entry.
    pub name: String,
    /// The SPIFFE ID that it grants.
    pub identity: SpiffeId,
    /// The selectors of the entry. A workload must match all of them.
    pub selectors: Vec<String>,
}

/// The entries whose identities this proxy may issue, the oldest first.
pub fn registration_entries_for(snapshot: &Snapshot, proxy: &SpiffeId) -> Vec<ResolvedEntry> {
    let entries = snapshot.oldest_first::<RegistrationEntry>().into_iter().filter(|(_, entry)| entry.is_for(proxy));
    let read = entries.filter_map(|(stored, entry)| {
        let id = stored.id();
        let namespace = Namespace::parse(&id.namespace).ok()?;
        let service_account = ServiceAccount::parse(&entry.service_account).ok()?;
        Some(ResolvedEntry {
            name: format!("{}/{}", id.namespace, id.name),
            identity: SpiffeId::new(proxy.trust_domain().clone(), namespace, service_account),
            selectors: entry.selectors.clone(),
        })
    });
    read.collect()
}

#[cfg(test)]
mod grant_tests {
    use types::{HOSTS_NAMESPACE, SpiffeId};

    use super::host_grant_name;
    use crate::testing::{errors, mesh};

    fn grant(namespace: &str, service_accounts: &str) -> String {
        format!(
            "apiVersion: meshstore.io/v1\nkind: HostGrant\nmetadata: {{name: vm, namespace: {namespace}}}\n\
             spec: {{serviceAccounts: [{service_accounts}]}}\n"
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
            assert_eq!(host_grant_name(&mesh, &id(host), &id(identity)).as_deref(), expected, "{host} {identity}");
        }
        assert_eq!(errors(&mesh, &grant(HOSTS_NAMESPACE, "'*'"))[0].field, "metadata.namespace");
    }
}
#[cfg(test)]
mod entry_tests {
    use types::SpiffeId;

    use super::registration_entries_for;
    use crate::testing::{errors, mesh};

    fn entry(spec: &str) -> String {
        format!("apiVersion: meshstore.io/v1\nkind: RegistrationEntry\nmetadata: {{name: db}}\nspec: {{{spec}}}\n")
    }

    #[test]
    fn an_entry_needs_a_valid_service_account_selectors_and_proxies() {
        let cases = [
            ("serviceAccount: db, selectors: ['unix:uid:70'], proxies: [default/host]", vec![]),
            ("serviceAccount: db, selectors: ['unix:user:db', 'unix:path:/bin/db'], proxies: [a/b.c]", vec![]),
            ("serviceAccount: db, selectors: ['unix:group:db'], proxies: [default/host]", vec![]),
            ("serviceAccount: db, selectors: ['unix:path:/bin/db'], proxies: [default/host]", vec!["spec.selectors"]),
            ("serviceAccount: db, selectors: [], proxies: [default/host]", vec!["spec.selectors"]),
            ("serviceAccount: db, selectors: ['unix:uid:070'], proxies: [default/host]", vec!["spec.selectors[0]"]),
            ("serviceAccount: db, selectors: ['unix:uid:7'], proxies: []", vec!["spec.proxies"]),
            ("serviceAccount: db, selectors: ['unix:uid:7'], proxies: [host]", vec!["spec.proxies[0]"]),
            ("serviceAccount: D, selectors: ['unix:uid:7'], proxies: [a/b]", vec!["spec.serviceAccount"]),
        ];
        for (spec, fields) in cases {
            let found: Vec<_> =
                errors(&mesh(""), &entry(spec)).into_iter().map(|diagnostic| diagnostic.field).collect();
            assert_eq!(found, fields, "{spec}");
        }
        let system = entry("serviceAccount: admin, selectors: ['unix:uid:7'], proxies: [a/b]")
            .replace("name: db", "name: db, namespace: meshstore-system");
        assert_eq!(errors(&mesh(""), &system)[0].field, "metadata.namespace");
    }

    #[test]
    fn only_the_named_proxies_have_the_entry() {
        let mesh = mesh(&entry("serviceAccount: db, selectors: ['unix:uid:70'], proxies: [default/host]"));
        let of = |proxy: &str| {
            let proxy = SpiffeId::parse(&format!("spiffe://cluster.local/ns/default/sa/{proxy}")).expect("valid");
            registration_entries_for(&mesh, &proxy)
                .into_iter()
                .map(|one| (one.name, one.identity.to_string()))
                .collect::<Vec<_>>()
        };
        assert_eq!(of("host"), [("default/db".to_owned(), "spiffe://cluster.local/ns/default/sa/db".to_owned())]);
        assert_eq!(of("other"), []);
    }
}
