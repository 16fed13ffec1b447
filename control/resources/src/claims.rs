//! The host names that a resource claims, and since when. The oldest claim to a host decides which namespace owns it.
//!
//! The age of the resource is not enough. A tenant could add another team's host to an old resource, and would then own that host.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Creation, Record, Resource, Spec, StoredResource,
    kinds::{
        gateway::Server,
        ingress::{NGINX_PREFIX, named_class, www_twin},
    },
    selects,
};

impl Resource {
    /// The hosts of an Ingress with their aliases, of one of Istio's Gateways, or of a `ServiceEntry`. Other kinds claim none.
    pub fn claimed_hosts(&self) -> BTreeSet<String> {
        match &self.spec {
            Spec::ServiceEntry(entry) => entry.hosts.iter().cloned().collect(),
            Spec::Gateway(gateway) => gateway.servers.iter().flat_map(Server::host_names).map(str::to_owned).collect(),
            Spec::Ingress(ingress) => {
                let annotation =
                    |name| self.annotations.get(&format!("{NGINX_PREFIX}{name}")).map_or("", |text| text.trim());
                let hosts = || ingress.rules.iter().map(crate::kinds::ingress::IngressRule::domain);
                let aliases = annotation("server-alias").split(',').map(str::trim).filter(|alias| !alias.is_empty());
                let has_twins = annotation("from-to-www-redirect").starts_with(['t', 'T', '1']);
                let twins = hosts().filter(|_| has_twins).filter_map(www_twin);
                hosts().chain(aliases).map(str::to_owned).chain(twins).collect()
            }
            _ => BTreeSet::new(),
        }
    }

    /// Whether all proxies that get the version `next` had this version, too. A claim that no proxy has seen must not count as old.
    fn has_proxies_of(&self, next: &Self) -> bool {
        match (&self.spec, &next.spec) {
            (Spec::ServiceEntry(old), Spec::ServiceEntry(new)) => {
                old.export_to == new.export_to || old.export_to == ["*"]
            }
            (Spec::Gateway(old), Spec::Gateway(new)) => selects(&old.selector, &new.selector),
            _ => named_class(self) == named_class(next),
        }
    }
}

impl Record {
    /// The hosts that the version `next` claims, and that the resource has not had since its creation. Each comes with the time of
    /// its claim, in RFC 3339. Only Kubernetes needs them, because an editor can claim only the hostnames of its grant.
    pub fn added_hosts(&self, next: &Resource, now: &str) -> BTreeMap<String, String> {
        let earlier = self
            .content
            .as_ref()
            .ok()
            .filter(|earlier| earlier.has_proxies_of(next))
            .map(Resource::claimed_hosts)
            .unwrap_or_default();
        let with_time = |host: String| {
            let time = if earlier.contains(&host) { self.status.added_hosts.get(&host)? } else { now };
            Some((host, time.to_owned()))
        };
        next.claimed_hosts().into_iter().filter(|_| next.is_from_kubernetes()).filter_map(with_time).collect()
    }
}

impl StoredResource {
    /// Orders the claims to one of its hosts, as [`Self::age`] orders resources. A claim is never older than its resource.
    pub fn claim(&self, host: &str) -> (Creation<'_>, &str, &str) {
        let (created, name, namespace) = self.age();
        (self.added_hosts.get(host).map_or(created, |time| created.max(Creation::Timestamp(time))), name, namespace)
    }
}

#[cfg(test)]
mod tests {
    use types::Revision;

    use super::*;
    use crate::{CREATED_ANNOTATION, SourceText, Status, UID_ANNOTATION, Version, parse};

    #[test]
    fn a_host_that_an_update_adds_is_as_old_as_that_update() {
        let mut last: Option<Record> = None;
        for (now, hosts) in [("2020", "a.test, b.test"), ("2021", "a.test, c.test"), ("2022", "a.test, b.test, c.test")]
        {
            let metadata = format!("{{name: a, annotations: {{{UID_ANNOTATION}: u, {CREATED_ANNOTATION}: '2020'}}}}");
            let text = format!(
                "{{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {metadata}, spec: {{hosts: [{hosts}]}}}}"
            );
            let resource = parse(&[SourceText { name: String::new(), text }], "shop").0.remove(0).resource;
            let added_hosts = last.map(|last| last.added_hosts(&resource, now)).unwrap_or_default();
            let json = Record::encode(&resource, &Status { added_hosts, ..Status::default() });
            let version = Version { created: Revision::FIRST, modified: Revision::FIRST, generation: 1, lease: None };
            last = Some(Record::decode((&resource.id).into(), version, Ok(json.as_bytes())));
        }
        let stored = last.unwrap().into_stored().unwrap();
        let claims = ["a.test", "b.test", "c.test"].map(|host| stored.claim(host).0);
        assert_eq!(claims, ["2020", "2022", "2021"].map(Creation::Timestamp));
    }
}
