//! Fail-closed substitutes for stored resources that cannot be decoded.
//!
//! - Dropping it would fail open: a DENY policy would allow, a route that blocks a path would allow it, TLS origination
//!   would become plaintext. So a substitute denies all traffic that the resource may have applied to.
//! - The substitute keeps the fields that say where the resource applies, if they can be decoded by themselves. If not,
//!   a policy denies all requests of its namespace.
//! - Other kinds only make something available, such as a Gateway or a Secret. Their absence already fails closed.

use serde_json::{Value, json};

use super::Record;
use crate::kinds::{Id, Kind, Resource, SECURITY, UnreadableResource, config_map};

/// The fields by which a policy selects workloads.
const SCOPE: &[&str] = &["selector", "targetRef", "targetRefs"];
/// A name that no resource can have, since it is not in lower case. References to it fail.
const UNRESOLVABLE: &str = "UNREADABLE";

impl Record {
    /// The resource that is enforced in place of this one, which is unreadable. `None` if its absence fails closed.
    pub fn substitute(&self) -> Option<Resource> {
        let known = self.key.id();
        if known.as_ref().is_some_and(|id| id.kind == Kind::TrafficExtension) {
            return self.failing_script();
        }
        let is_policy = self.key.group == SECURITY || known.as_ref().is_some_and(|id| id.kind == Kind::RouteSettings);
        // A route that was never valid has never protected anything, and must not take a host from other routes.
        // TLS origination is the exception: Istio may have applied it, and without it the calls would be plaintext.
        let kind = known.as_ref().map(|id| id.kind);
        let protects_calls = kind == Some(Kind::BackendTlsPolicy)
            || kind == Some(Kind::DestinationRule) && originates_tls(&self.raw_json["spec"]);
        if !is_policy && !protects_calls && matches!(self.content, Err(UnreadableResource::NeverValid(_))) {
            return None;
        }
        // A ProxySettings may remove headers that the workload trusts, or limit request bodies.
        let is_policy = is_policy || known.as_ref().is_some_and(|id| id.kind == Kind::ProxySettings);
        let is_policy = is_policy || self.is_unloadable_limit();
        let backend = json!([{"name": UNRESOLVABLE, "port": 1}]);
        let unresolvable_route = json!([{"route": [{"destination": {"host": UNRESOLVABLE}}]}]);
        let (kind, scope, spec): (_, &[&str], _) = match kind {
            Some(kind @ Kind::PeerAuthentication) => (kind, &["selector"], json!({"mtls": {"mode": "STRICT"}})),
            Some(kind @ Kind::RouteSettings) => {
                (kind, &["targetRefs"], json!({"basicAuth": {"secretName": UNRESOLVABLE}}))
            }
            _ if is_policy => (Kind::AuthorizationPolicy, SCOPE, deny_all()),
            // Every policy depends on its trust domain aliases and on its normalization of paths.
            _ if known.as_ref().is_some_and(config_map::is_mesh_config) => return self.deny_namespace(),
            // Policies select workloads by the labels that their group gives them.
            Some(Kind::WorkloadGroup) => return self.deny_namespace(),
            // A policy that targets a Service applies to the workloads that it selects.
            Some(Kind::Service) if !self.raw_json["spec"].is_object() => return self.deny_namespace(),
            Some(kind @ Kind::Service) => (kind, &["selector"], json!({})),
            // Requests to an unknown host pass through, without the TLS of its DestinationRule.
            Some(kind @ Kind::ServiceEntry) => {
                (kind, &["hosts", "addresses", "ports", "exportTo"], json!({"resolution": "STATIC"}))
            }
            Some(kind @ Kind::Sidecar) => {
                let spec = json!({"egress": [{"hosts": ["~/*"]}], "outboundTrafficPolicy": {"mode": "REGISTRY_ONLY"}});
                (kind, &["workloadSelector"], spec)
            }
            // If an `ApiProduct` were dropped, its hosts would need no API key.
            Some(kind @ Kind::ApiProduct) => (kind, &["hosts"], json!({"operations": []})),
            Some(kind @ Kind::VirtualService) => (
                kind,
                &["hosts", "gateways", "exportTo"],
                json!({"http": unresolvable_route, "tcp": unresolvable_route}),
            ),
            Some(kind @ Kind::DestinationRule) => {
                let spec = json!({"trafficPolicy": {"tls": {"mode": "MUTUAL", "credentialName": UNRESOLVABLE}}});
                (kind, &["host", "exportTo", "workloadSelector"], spec)
            }
            Some(kind @ (Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute | Kind::UdpRoute)) => {
                (kind, &["parentRefs", "hostnames"], json!({"rules": [{"backendRefs": backend}]}))
            }
            Some(kind @ Kind::Ingress) => (kind, &["ingressClassName"], self.closed_ingress()),
            Some(kind @ Kind::BackendTlsPolicy) => {
                let ca_certificate = json!({"group": "", "kind": "ConfigMap", "name": UNRESOLVABLE});
                (
                    kind,
                    &["targetRefs"],
                    json!({"validation": {"hostname": "invalid", "caCertificateRefs": [ca_certificate]}}),
                )
            }
            _ => return None,
        };
        // Without a readable `spec`, the resource's hosts are unknown, so no substitute can cover them.
        if !is_policy && kind != Kind::Sidecar && !self.raw_json["spec"].is_object() {
            return None;
        }
        let mut scoped = spec.clone();
        for (field, value) in scope.iter().filter_map(|field| Some((field, self.raw_json["spec"].get(field)?))) {
            scoped[field] = value.clone();
        }
        // A later release may have added fields to ports and to matches. Of each, the part that selects traffic is
        // kept.
        if let Some(ports) = scoped.get_mut("ports").and_then(Value::as_array_mut) {
            for port in ports.iter_mut().filter_map(Value::as_object_mut) {
                port.retain(|field, _| ["number", "protocol", "name"].contains(&field.as_str()));
            }
        }
        if matches!(kind, Kind::HttpRoute | Kind::GrpcRoute) {
            // Of several routes for a host, the most specific match wins.
            let rules = self.raw_json["spec"]["rules"].as_array().into_iter().flatten();
            let readable = |stored: &Value| {
                let rule = |one: &Value| json!({"matches": [one], "backendRefs": backend});
                let candidates = [rule(stored), rule(&json!({"path": stored["path"]}))];
                candidates.into_iter().find(|rule| self.with_spec(kind, &json!({"rules": [rule]})).is_some())
            };
            let kept = rules.filter_map(|rule| rule["matches"].as_array()).flatten().filter_map(readable);
            scoped["rules"] = std::iter::once(json!({"backendRefs": backend})).chain(kept).collect();
        }
        // A target of an unknown kind is readable, but would select nothing.
        let selects = |resource: &Resource| {
            let [errors, _] = resource.validate();
            !errors.iter().any(|error| SCOPE.iter().any(|field| error.field.starts_with(&format!("spec.{field}"))))
        };
        let found = self.with_spec(kind, &scoped).filter(selects);
        found.or_else(|| {
            if is_policy || kind == Kind::Service { self.deny_namespace() } else { self.with_spec(kind, &spec) }
        })
    }

    /// Whether it is a `RateLimit` that no proxy can load, and that must not be skipped.
    fn is_unloadable_limit(&self) -> bool {
        matches!(self.content, Err(UnreadableResource::Unloadable(_)))
            && self.key.id().is_some_and(|id| id.kind == Kind::RateLimit)
            && ["dryRun", "failOpen"].iter().all(|field| self.raw_json["spec"][field] != true)
    }

    /// A `TrafficExtension` without code, which fails its requests. Unlike a DENY policy, it also covers outbound
    /// requests.
    fn failing_script(&self) -> Option<Resource> {
        let candidates: [&[&str]; 3] = [&["selector", "targetRefs", "match"], &["selector", "targetRefs"], &[]];
        candidates.into_iter().find_map(|kept| {
            let mut spec = json!({"phase": "AUTHN"});
            for (field, value) in kept.iter().filter_map(|field| Some((field, self.raw_json["spec"].get(field)?))) {
                spec[field] = value.clone();
            }
            let resource = self.with_spec(Kind::TrafficExtension, &spec)?;
            let [errors, _] = resource.validate();
            // An invalid target or port would select nothing.
            let selects =
                errors.iter().all(|error| error.field.starts_with("spec.lua") || error.field.starts_with("metadata"));
            selects.then_some(resource)
        })
    }

    /// The hosts and paths of an Ingress, without their backends. Otherwise a shorter path of another Ingress would get
    /// their requests.
    fn closed_ingress(&self) -> Value {
        let backend = json!({"service": {"name": UNRESOLVABLE, "port": {"number": 1}}});
        let rules = self.raw_json["spec"]["rules"].as_array().into_iter().flatten().map(|rule| {
            let paths = rule["http"]["paths"].as_array().into_iter().flatten();
            let closed = |(path, path_type)| json!({"path": path, "pathType": path_type, "backend": backend});
            let paths: Value = paths.flat_map(closed_paths).map(closed).collect();
            json!({"host": rule["host"].as_str().unwrap_or_default(), "http": {"paths": paths}})
        });
        let class =
            self.raw_json["metadata"]["annotations"]["kubernetes.io/ingress.class"].as_str().unwrap_or_default();
        json!({"ingressClassName": class, "rules": rules.collect::<Value>()})
    }

    fn deny_namespace(&self) -> Option<Resource> {
        self.with_spec(Kind::AuthorizationPolicy, &deny_all())
    }

    /// A substitute. One of another kind must not take the name of a real resource.
    fn with_spec(&self, kind: Kind, spec: &Value) -> Option<Resource> {
        let other_kind =
            || Id::new(kind, &self.key.namespace, &format!("{UNRESOLVABLE}-{}-{}", self.key.kind, self.key.name));
        let id = self.key.id().filter(|id| id.kind == kind).unwrap_or_else(other_kind);
        let document = json!({"metadata": {"name": id.name, "namespace": id.namespace}, "spec": spec});
        Resource::from_json(&id, document.to_string().as_bytes()).ok()
    }
}

/// A path of an Ingress with its type. If the path may be a regular expression, also the literal text with which all
/// its matches begin.
fn closed_paths(path: &Value) -> impl Iterator<Item = (&str, &str)> {
    const BY_CLASS: &str = "ImplementationSpecific";
    let text = path["path"].as_str().unwrap_or("/");
    let path_type = path["pathType"].as_str().filter(|known| ["Exact", "Prefix"].contains(known));
    let literal = text.find(['(', '[', '{', '*', '+', '?', '$', '|', '\\']).map(|end| {
        // A quantifier applies to the character before it.
        let is_quantifier = text[end..].starts_with(['{', '*', '+', '?']);
        text[..end].strip_suffix(|_| is_quantifier).filter(|rest| !rest.is_empty()).unwrap_or(&text[..end])
    });
    [(text, path_type.unwrap_or(BY_CLASS))].into_iter().chain(literal.map(|literal| (literal, BY_CLASS)))
}

fn deny_all() -> Value {
    json!({"action": "DENY", "rules": [{}]})
}

impl Resource {
    /// Whether this version must not stay in effect for `rejected`, a later one that is invalid. That is so if only the
    /// later version originates TLS, because the calls would stay in plaintext.
    pub fn is_weaker_than(&self, rejected: &Self) -> bool {
        let has_tls = |resource: &Self| {
            serde_json::from_str::<Value>(&resource.to_json()).is_ok_and(|json| originates_tls(&json["spec"]))
        };
        self.id.kind == Kind::DestinationRule && has_tls(rejected) && !has_tls(self)
    }
}

/// Whether any traffic policy in this part of a `DestinationRule` originates TLS.
fn originates_tls(part: &Value) -> bool {
    match part {
        Value::Array(items) => items.iter().any(originates_tls),
        Value::Object(fields) => {
            matches!(part["tls"]["mode"].as_str(), Some("SIMPLE" | "MUTUAL")) || fields.values().any(originates_tls)
        }
        _ => false,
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
    fn a_rule_that_was_never_valid_closes_its_host_only_if_it_originates_tls() {
        for (mode, is_closed) in [("SIMPLE", true), ("ISTIO_MUTUAL", false)] {
            let spec =
                json!({"host": "a.example.com", "subsets": [{"name": "a", "trafficPolicy": {"tls": {"mode": mode}}}]});
            let status = crate::Status { never_valid: true, ..crate::Status::default() };
            let json =
                json!({"metadata": {"name": "a", "namespace": "shop"}, "spec": spec, "status": status}).to_string();
            let version = Version { created: Revision::FIRST, modified: Revision::FIRST, generation: 1, lease: None };
            let record =
                Record::decode(Key::from(&Id::new(Kind::DestinationRule, "shop", "a")), version, Ok(json.as_bytes()));
            assert!(matches!(record.content, Err(UnreadableResource::NeverValid(_))));
            assert_eq!(record.substitute().is_some(), is_closed, "{mode}");
        }
    }

    #[test]
    fn a_rule_without_tls_does_not_stand_in_for_one_with_it() {
        let rule = |mode: &str| {
            let spec = json!({"host": "a.example.com", "trafficPolicy": {"tls": {"mode": mode}}});
            let json = json!({"metadata": {"name": "a", "namespace": "shop"}, "spec": spec}).to_string();
            Resource::from_json(&Id::new(Kind::DestinationRule, "shop", "a"), json.as_bytes()).unwrap()
        };
        for (valid, rejected, expected) in
            [("DISABLE", "SIMPLE", true), ("SIMPLE", "MUTUAL", false), ("SIMPLE", "DISABLE", false)]
        {
            assert_eq!(rule(valid).is_weaker_than(&rule(rejected)), expected, "{valid} {rejected}");
        }
    }

    #[test]
    fn each_kind_that_restricts_traffic_has_a_substitute() {
        let kinds = Kind::ALL.iter().filter(|kind| substitute(**kind, &json!({})).is_some());
        let mut names: Vec<_> = kinds.map(|kind| kind.name()).collect();
        names.sort_unstable();
        let expected = "ApiProduct AuthorizationPolicy BackendTLSPolicy DestinationRule GRPCRoute HTTPRoute Ingress \
                        PeerAuthentication ProxySettings RequestAuthentication RouteSettings Service ServiceEntry Sidecar \
                        TCPRoute TLSRoute TrafficExtension UDPRoute VirtualService WorkloadGroup";
        assert_eq!(names.join(" "), expected);
    }

    #[test]
    fn an_ingress_keeps_the_literal_beginning_of_its_paths() {
        for (path, literal) in [("/admin/(.*)", "/admin/"), ("/api/v[0-9]+/a", "/api/v"), ("/admins?", "/admin")] {
            let spec = json!({"later": 1, "rules": [{"http": {"paths": [{"path": path}]}}]});
            let path = &substitute(Kind::Ingress, &spec).unwrap()["rules"][0]["http"]["paths"][1];
            assert_eq!([&path["path"], &path["backend"]["service"]["name"]], [literal, UNRESOLVABLE]);
        }
    }

    #[test]
    fn readable_resources_do_not_take_precedence_over_a_substitute() {
        let lost_scope = substitute(Kind::PeerAuthentication, &json!({"selector": 7})).unwrap();
        assert_eq!(lost_scope["action"], "DENY");
        let service = substitute(Kind::Service, &json!({"selector": {"app": "a"}, "ports": 7})).unwrap();
        assert_eq!(service["selector"]["app"], "a", "policies that target it keep their workloads");
        assert_eq!(substitute(Kind::Service, &json!({"selector": 7})).unwrap()["action"], "DENY");
        let admin = json!([{"path": {"type": "PathPrefix", "value": "/admin"}, "later": 1}]);
        let route = substitute(Kind::HttpRoute, &json!({"rules": [{"matches": admin, "later": 1}]})).unwrap();
        assert_eq!(route["rules"][1]["matches"][0]["path"]["value"], "/admin", "{route}");
        assert_eq!(route["rules"][1]["backendRefs"][0]["name"], UNRESOLVABLE);
        let entry = json!({"hosts": ["a.example"], "ports": [{"number": 80, "later": 1}]});
        assert_eq!(substitute(Kind::ServiceEntry, &entry).unwrap()["hosts"][0], "a.example");
    }

    #[test]
    fn an_author_of_a_later_release_leaves_a_resource_readable() {
        let id = Id::new(Kind::AuthorizationPolicy, "shop", "a");
        let json =
            json!({"metadata": {"name": "a", "namespace": "shop"}, "spec": {}, "status": {"author": {"later": 1}}});
        let version = Version { created: Revision::FIRST, modified: Revision::FIRST, generation: 1, lease: None };
        assert!(Record::decode(Key::from(&id), version, Ok(json.to_string().as_bytes())).content.is_ok());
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

    #[test]
    fn a_script_loses_its_code_and_keeps_the_valid_part_of_its_scope() {
        let selector = json!({"matchLabels": {"app": "a"}});
        for (spec, kept) in [
            (json!({"selector": selector, "match": [{"mode": "CLIENT"}], "lua": {"inlineCode": "a"}}), [true, true]),
            (json!({"selector": selector, "match": [{"mode": "SERVER", "ports": [{}]}]}), [true, false]),
            (json!({"selector": 7}), [false, false]),
        ] {
            let found = substitute(Kind::TrafficExtension, &spec).unwrap();
            assert_eq!(["selector", "match"].map(|field| found.get(field).is_some()), kept, "{spec}");
            assert_eq!(found.get("lua"), None);
        }
    }
}
