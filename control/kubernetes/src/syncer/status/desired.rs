//! Computes our entries in the status of each custom resource. It does no I/O.

use config::{CompiledMesh, Conditions, GATEWAY_CONTROLLER, is_served};
use resources::{
    Id, Kind, UID_ANNOTATION,
    kinds::gateway_api::{GROUP, GatewayAddress, gateway_label},
};
use serde_json::{Value, json};

use super::{
    StatusUpdate,
    merge::{is_same, merge},
};
use crate::syncer::{
    events::{Event, truncated},
    kinds::Source,
    object::{CustomResourceDetails, GENERATION_ANNOTATION, ObjectDetails, items, text},
    state::{Entry, StatusView},
};

const ACCEPTED: &str = "Accepted";
const PROGRAMMED: &str = "Programmed";
const PENDING: &str = "Pending";

/// The features of the conformance suite 1.6 whose tests pass, in order. The suite allows no mesh features in a class.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule Gateway \
    GatewayAddressEmpty GatewayBackendClientCertificate GatewayFrontendClientCertificateValidation \
    GatewayFrontendClientCertificateValidationInsecureFallback GatewayHTTPListenerIsolation \
    GatewayHTTPSListenerDetectMisdirectedRequests GatewayInfrastructure GatewayPort8080 GatewayStaticAddresses HTTPRoute \
    HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode HTTPRoute308RedirectStatusCode \
    HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket HTTPRouteBackendRequestHeaderModification \
    HTTPRouteBackendTimeout HTTPRouteCORS HTTPRouteDestinationPortMatching HTTPRouteHostRewrite HTTPRouteMethodMatching \
    HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect HTTPRoutePathRewrite HTTPRoutePortRedirect \
    HTTPRouteQueryParamMatching HTTPRouteRequestMirror HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror \
    HTTPRouteRequestTimeout HTTPRouteResponseHeaderModification HTTPRouteRetry HTTPRouteRetryBackendTimeout \
    HTTPRouteRetryConnectionError HTTPRouteSchemeRedirect ListenerSet ReferenceGrant TCPRoute TLSRoute TLSRouteModeMixed \
    TLSRouteModeTerminate";

/// What one reconciliation has to write.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) writes: Vec<StatusUpdate>,
    /// All whose cause remains, also those that exist.
    pub(super) events: Vec<Event>,
    /// Whether a proxy has yet to acknowledge a change.
    pub(super) awaits_proxies: bool,
    /// Whether a status will change without a notification.
    pub(super) is_pending: bool,
}

impl Plan {
    /// `acknowledged`: a revision that all proxies have acknowledged. `now`: the time of a transition.
    pub(super) fn new(compiled: &CompiledMesh, view: &StatusView, acknowledged: i64, now: &str) -> Self {
        let mut plan = Self::default();
        let ids = view.entries.iter().filter_map(|(_, entry)| Some(entry.object.resource.as_ref()?.id.clone()));
        let conditions = Conditions::of(compiled, ids);
        for (name, entry) in &view.entries {
            let (Source::Kind(kind), ObjectDetails::Custom(custom)) = (name.source, &entry.object.details) else {
                plan.events.extend(Event::all_of(name, entry));
                continue;
            };
            let custom_resource =
                CustomResource { compiled, id: Id::new(kind, &name.namespace, &name.name), entry, custom };
            let is_ours = custom_resource.is_ours();
            if is_ours {
                plan.events.extend(Event::all_of(name, entry));
            }
            // A route that is no longer ours loses our entries.
            if kind == Kind::ReferenceGrant || !(is_ours || is_route(kind)) {
                continue;
            }
            let ours = if let Some(rejection) = entry.rejection() {
                let mut ours = custom_resource.rejected(truncated(&rejection));
                custom_resource.complete(&mut ours, view);
                ours
            } else if let Some(revision) = custom_resource.compiled_revision() {
                let mut ours = conditions.status_of(&custom_resource.id, custom.generation);
                custom_resource.complete(&mut ours, view);
                plan.awaits_proxies |= !custom_resource.add_programmed(&mut ours, revision <= acknowledged);
                ours
            } else {
                // A change of a `WorkloadEntry` does not start a reconciliation.
                plan.is_pending |= kind == Kind::WorkloadEntry;
                continue;
            };
            let merged = merge(&custom.status, &ours, now);
            if !is_same(&merged, &custom.status) {
                let resource_version = custom.resource_version.clone();
                plan.writes.push(StatusUpdate {
                    name: name.clone(),
                    version: entry.object.version,
                    resource_version,
                    ours,
                    merged,
                });
            }
        }
        plan.is_pending |= plan.awaits_proxies;
        plan
    }
}

/// A custom resource.
struct CustomResource<'a> {
    compiled: &'a CompiledMesh,
    id: Id,
    entry: &'a Entry,
    custom: &'a CustomResourceDetails,
}

impl CustomResource<'_> {
    /// Whether it is meant for this mesh, and not only for other controllers of the Gateway API.
    fn is_ours(&self) -> bool {
        let spec = &self.custom.spec;
        match self.id.kind {
            Kind::GatewayClass => spec["controllerName"] == GATEWAY_CONTROLLER,
            Kind::KubernetesGateway => {
                is_served(self.compiled, &Id::new(Kind::GatewayClass, "", text(&spec["gatewayClassName"])))
            }
            Kind::ListenerSet => self.is_our_parent(&spec["parentRef"]),
            kind if is_route(kind) => items(&spec["parentRefs"]).iter().any(|parent| self.is_our_parent(parent)),
            _ => true,
        }
    }

    fn is_our_parent(&self, parent: &Value) -> bool {
        self.parent_id(parent).is_some_and(|id| is_served(self.compiled, &id))
    }

    fn parent_id(&self, parent: &Value) -> Option<Id> {
        let kind =
            Kind::of_name(parent["group"].as_str().unwrap_or(GROUP), parent["kind"].as_str().unwrap_or("Gateway"))?;
        Some(Id::new(kind, parent["namespace"].as_str().unwrap_or(&self.id.namespace), text(&parent["name"])))
    }

    /// The revision at which the configuration got this generation of the object, and its parents. `None` if it has another.
    fn compiled_revision(&self) -> Option<i64> {
        let stored = self.compiled.snapshot.get(&self.id)?;
        let annotations = &stored.resource.annotations;
        let is_same = *annotations.get(UID_ANNOTATION)? == self.entry.object.uid
            && annotations.get(GENERATION_ANNOTATION)?.parse::<i64>().ok()? == self.custom.generation;
        // A change of its parent can attach an old route.
        let parents = items(&self.custom.spec["parentRefs"]).iter().filter_map(|parent| self.parent_id(parent));
        parents
            .filter_map(|id| self.compiled.snapshot.get(&id))
            .chain([stored])
            .map(|one| one.modified.get())
            .max()
            .filter(|_| is_same)
    }

    fn rejected(&self, message: &str) -> Value {
        let entries = |references: &str, field: &str, reason: &str| -> Vec<Value> {
            let conditions = [self.failed(ACCEPTED, reason, message)];
            let entry =
                |one: &Value| json!({field: one, "controllerName": GATEWAY_CONTROLLER, "conditions": conditions});
            items(&self.custom.spec[references]).iter().map(entry).collect()
        };
        match self.id.kind {
            kind if is_route(kind) => json!({"parents": entries("parentRefs", "parentRef", "UnsupportedValue")}),
            Kind::BackendTlsPolicy => json!({"ancestors": entries("targetRefs", "ancestorRef", "Invalid")}),
            Kind::GatewayClass => json!({"conditions": [self.failed(ACCEPTED, "Unsupported", message)]}),
            _ => {
                json!({"conditions": [self.failed(ACCEPTED, "Invalid", message), self.failed(PROGRAMMED, "Invalid", message)]})
            }
        }
    }

    /// Makes `Programmed` depend on the proxies. A route gets it for each parent. Returns whether that is final.
    fn add_programmed(&self, ours: &mut Value, is_acknowledged: bool) -> bool {
        let known = &self.custom.status;
        if let Some(Value::Array(parents)) = ours.get_mut("parents") {
            let mut is_final = true;
            for parent in parents {
                let is_same = |one: &&Value| {
                    one["controllerName"] == GATEWAY_CONTROLLER && one["parentRef"] == parent["parentRef"]
                };
                let known = items(&known["parents"]).iter().find(is_same).unwrap_or(&Value::Null);
                is_final &= self.set_programmed(parent, known, is_acknowledged);
            }
            return is_final;
        }
        // A Gateway that is not programmed has its own reason. Classes and policies of that API have no such condition.
        self.id.kind.group() == GROUP && !is_true(ours, PROGRAMMED) || self.set_programmed(ours, known, is_acknowledged)
    }

    /// `known`: what the API server has in the place of `ours`.
    fn set_programmed(&self, ours: &mut Value, known: &Value, is_acknowledged: bool) -> bool {
        // A new leader knows no acknowledgements, and a proxy that rejects a later change has had this one.
        let was_programmed = items(&known["conditions"]).iter().any(|one| {
            one["type"] == PROGRAMMED && one["status"] == "True" && one["observedGeneration"] == self.custom.generation
        });
        let programmed = if !is_true(ours, ACCEPTED) {
            self.failed(PROGRAMMED, "Invalid", "it is not accepted")
        } else if is_acknowledged || was_programmed {
            self.condition(PROGRAMMED, "True", PROGRAMMED, "")
        } else {
            self.failed(PROGRAMMED, PENDING, "a proxy has not acknowledged it yet: see `meshstore mesh status`")
        };
        let is_final = programmed["reason"] != PENDING;
        set(ours, programmed);
        is_final
    }

    /// Adds what only Kubernetes knows to a status of the Gateway API, and removes what belongs to other controllers.
    fn complete(&self, ours: &mut Value, view: &StatusView) {
        if let Some(Value::Array(parents)) = ours.get_mut("parents") {
            parents.retain(|parent| self.is_our_parent(&parent["parentRef"]));
        }
        let kind = self.id.kind;
        if kind == Kind::GatewayClass {
            ours["supportedFeatures"] = FEATURES.split(' ').map(|name| json!({"name": name})).collect();
        }
        // Those of an earlier generation must not stay.
        if matches!(kind, Kind::KubernetesGateway | Kind::ListenerSet) && ours["listeners"].is_null() {
            ours["listeners"] = json!([]);
        }
        if kind != Kind::KubernetesGateway {
            return;
        }
        let namespace = &self.id.namespace;
        let assigned =
            view.addresses.get(&(namespace.clone(), self.entry.object.uid.clone())).cloned().unwrap_or_default();
        let is_ready = view.ready_gateways.contains(&(namespace.clone(), gateway_label(&self.id.name)));
        let failure = view.deploy_failures.get(&self.id).map(|failure| ("NoResources", truncated(failure).to_owned()));
        if is_true(ours, PROGRAMMED)
            && let Some((reason, message)) = failure.or_else(|| why_not_serving(&self.custom.spec, &assigned, is_ready))
        {
            set(ours, self.failed(PROGRAMMED, reason, &message));
        }
        ours["addresses"] = assigned.into();
    }

    fn failed(&self, kind: &str, reason: &str, message: &str) -> Value {
        self.condition(kind, "False", reason, message)
    }

    fn condition(&self, kind: &str, status: &str, reason: &str, message: &str) -> Value {
        let generation = self.custom.generation;
        json!({"type": kind, "status": status, "reason": reason, "message": message, "observedGeneration": generation})
    }
}

/// The reason and the message of a valid Gateway that clients cannot reach.
fn why_not_serving(spec: &Value, assigned: &[Value], is_ready: bool) -> Option<(&'static str, String)> {
    let requested = items(&spec["addresses"]).iter().filter(|one| one["type"] != GatewayAddress::HOSTNAME);
    let is_missing = |ip: &&str| !ip.is_empty() && assigned.iter().all(|one| one["value"] != *ip);
    if let Some(ip) = requested.map(|one| text(&one["value"])).find(is_missing) {
        Some(("AddressNotUsable", format!("the load balancer of its Service does not have the address {ip}")))
    } else if assigned.is_empty() {
        Some((
            "AddressNotAssigned",
            "its Service has no address yet. Does the cluster have a load balancer?".to_owned(),
        ))
    } else {
        (!is_ready).then(|| (PENDING, "none of its pods is ready".to_owned()))
    }
}

fn is_route(kind: Kind) -> bool {
    matches!(kind, Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute)
}

fn is_true(status: &Value, kind: &str) -> bool {
    items(&status["conditions"]).iter().any(|one| one["type"] == kind && one["status"] == "True")
}

/// Adds a condition, in place of one of its type.
fn set(status: &mut Value, condition: Value) {
    if let Some(Value::Array(conditions)) = status.get_mut("conditions") {
        conditions.retain(|one| one["type"] != condition["type"]);
        conditions.push(condition);
    }
}
