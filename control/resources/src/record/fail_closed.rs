//! What takes the place of a stored resource that cannot be read.
//!
//! - Dropping it would fail open: a DENY policy would allow, a route that blocks a path would pass it, TLS origination would
//!   become plain text. So a substitute refuses all traffic that the resource may have applied to.
//! - The substitute keeps the fields that say where the resource applies, if they can be read by themselves. If not, a policy
//!   applies to its whole namespace.
//! - Other kinds only make something available, such as a Service, a Gateway or a Secret. Their absence is closed already.

use serde_json::{Value, json};

use super::Record;
use crate::kinds::{Id, Kind, Resource, UnreadableResource, config_map};

/// The group of the kinds that are policies, also of those that a later release adds.
const SECURITY: &str = "security.istio.io";
/// The fields by which a policy selects workloads.
const SCOPE: &[&str] = &["selector", "targetRef", "targetRefs"];
/// A name that no resource can have, since it is not in lower case. References to it fail.
const NOWHERE: &str = "UNREADABLE";

impl Record {
    /// The resource that is enforced in place of this one, which is unreadable. `None` if its absence opens nothing.
    pub fn substitute(&self) -> Option<Resource> {
        let known = self.key.id();
        let is_policy = self.key.group == SECURITY;
        // A route that was never valid has never protected anything, and must not take a host from other routes.
        if !is_policy && matches!(self.content, Err(UnreadableResource::NeverValid(_))) {
            return None;
        }
        let deny_all = json!({"action": "DENY", "rules": [{}]});
        let nowhere = json!([{"route": [{"destination": {"host": NOWHERE}}]}]);
        let (kind, scope, spec): (_, &[&str], _) = match known.as_ref().map(|id| id.kind) {
            Some(kind @ Kind::PeerAuthentication) => (kind, &["selector"], json!({"mtls": {"mode": "STRICT"}})),
            _ if is_policy => (Kind::AuthorizationPolicy, SCOPE, deny_all),
            // Every policy depends on its trust domain aliases and on its normalization of paths.
            _ if known.as_ref().is_some_and(config_map::has_settings) => (Kind::AuthorizationPolicy, &[], deny_all),
            Some(kind @ Kind::Sidecar) => {
                let spec = json!({"egress": [{"hosts": ["~/*"]}], "outboundTrafficPolicy": {"mode": "REGISTRY_ONLY"}});
                (kind, &["workloadSelector"], spec)
            }
            Some(kind @ Kind::VirtualService) => {
                (kind, &["hosts", "gateways", "exportTo"], json!({"http": nowhere, "tcp": nowhere}))
            }
            Some(kind @ Kind::DestinationRule) => {
                let spec = json!({"trafficPolicy": {"tls": {"mode": "MUTUAL", "credentialName": NOWHERE}}});
                (kind, &["host", "exportTo", "workloadSelector"], spec)
            }
            Some(kind @ (Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute)) => (
                kind,
                &["parentRefs", "hostnames"],
                json!({"rules": [{"backendRefs": [{"name": NOWHERE, "port": 1}]}]}),
            ),
            Some(kind @ Kind::BackendTlsPolicy) => {
                let authority = json!({"group": "", "kind": "ConfigMap", "name": NOWHERE});
                (
                    kind,
                    &["targetRefs"],
                    json!({"validation": {"hostname": "invalid", "caCertificateRefs": [authority]}}),
                )
            }
            _ => return None,
        };
        // A substitute of another kind must not take the name of a real resource.
        let other_kind =
            || Id::new(kind, &self.key.namespace, &format!("{NOWHERE}-{}-{}", self.key.kind, self.key.name));
        let id = known.filter(|id| id.kind == kind).unwrap_or_else(other_kind);
        let mut scoped = spec.clone();
        for (field, value) in scope.iter().filter_map(|field| Some((field, self.remains["spec"].get(field)?))) {
            scoped[field] = value.clone();
        }
        let read = |spec: Value| {
            let document = json!({"metadata": {"name": id.name, "namespace": id.namespace}, "spec": spec});
            Resource::from_json(&id, document.to_string().as_bytes()).ok()
        };
        // A target of an unknown kind is readable, but would select nothing.
        let selects = |resource: &Resource| {
            let [mistakes, _] = resource.validate();
            !mistakes.iter().any(|issue| SCOPE.iter().any(|field| issue.field.starts_with(&format!("spec.{field}"))))
        };
        read(scoped).filter(selects).or_else(|| read(spec))
    }
}

#[cfg(test)]
mod tests {
    use types::Revision;

    use super::*;
    use crate::{Key, Version};

    fn substitute(kind: Kind, spec: &Value) -> Option<Value> {
        let id = Id::new(kind, "shop", "a");
        let json =
            json!({"metadata": {"name": "a", "namespace": id.namespace}, "laterField": 1, "spec": spec}).to_string();
        let version = Version { created: Revision::FIRST, modified: Revision::FIRST, generation: 1, lease: None };
        let record = Record::decode(Key::from(&id), version, Ok(json.as_bytes()));
        assert!(record.content.is_err(), "{id}");
        let document: Value = serde_json::from_str(&record.substitute()?.to_json()).unwrap();
        Some(document["spec"].clone())
    }

    #[test]
    fn each_kind_that_restricts_traffic_has_a_substitute() {
        let kinds = Kind::ALL.iter().filter(|kind| substitute(**kind, &json!({})).is_some());
        let expected = "VirtualService DestinationRule HTTPRoute GRPCRoute TLSRoute TCPRoute BackendTLSPolicy \
                        PeerAuthentication RequestAuthentication AuthorizationPolicy Sidecar";
        assert_eq!(kinds.map(|kind| kind.name()).collect::<Vec<_>>().join(" "), expected);
    }

    #[test]
    fn a_policy_keeps_its_scope_only_if_that_is_understood() {
        let selector = json!({"matchLabels": {"app": "a"}});
        for (spec, kept) in [
            (json!({"selector": selector, "rules": 7}), Some(&selector)),
            (json!({"selector": {"matchExpressions": []}}), None),
            (json!({"targetRefs": [{"group": "later.example", "kind": "Later", "name": "a"}]}), None),
        ] {
            let found = substitute(Kind::RequestAuthentication, &spec).unwrap();
            assert_eq!((found.get("selector"), found.get("targetRefs")), (kept, None), "{spec}");
            assert_eq!((&found["action"], &found["rules"]), (&json!("DENY"), &json!([{}])));
        }
    }
}
