//! The listeners of a Gateway and of its listener sets, and which of them are programmed.
//!
//! - Two listeners of one resource in conflict are both omitted. Otherwise the Gateway wins, then the oldest set.

use std::collections::BTreeMap;

use resources::{
    Id, Kind, Stored,
    kinds::gateway_api::{
        ConditionError, FromNamespaces, GatewayAddress, GatewayClass, KubernetesGateway, ListenerProtocol, ListenerSet,
        ListenerSpec,
    },
};

use super::{Resolver, allows_namespace, existing, termination::Termination};

/// A Gateway of this mesh, or a `ListenerSet` that such a Gateway allows.
#[derive(Clone, Copy)]
pub(super) struct Parent<'a> {
    pub(super) id: &'a Id,
    pub(super) listeners: &'a [ListenerSpec],
    pub(super) gateway_id: &'a Id,
    pub(super) gateway: &'a KubernetesGateway,
}

/// A listener as a resource declares it.
pub(super) struct DeclaredListener<'a> {
    pub(super) parent: Parent<'a>,
    pub(super) spec: &'a ListenerSpec,
    pub(super) conflict: Option<ConditionError>,
}

/// A listener that proxies serve.
pub(crate) struct Listener<'a> {
    /// The Gateway or `ListenerSet` that declares it.
    pub(crate) owner: &'a Id,
    pub(crate) spec: &'a ListenerSpec,
    pub(crate) port: u16,
    pub(crate) protocol: ListenerProtocol,
    pub(crate) termination: Option<Termination<'a>>,
}

impl<'a> Resolver<'a> {
    /// The listeners that the proxies of a Gateway serve.
    pub(crate) fn listeners(self, gateway: &'a Stored) -> Vec<Listener<'a>> {
        let declared = self.parent(gateway).map(|parent| self.declared(parent)).unwrap_or_default();
        declared.iter().filter_map(|listener| self.programmed(listener).ok()).collect()
    }

    /// Checks that this mesh serves a Gateway or `ListenerSet`.
    pub(super) fn parent(self, stored: &'a Stored) -> Result<Parent<'a>, ConditionError> {
        let id = stored.id();
        if let Some(set) = stored.spec::<ListenerSet>() {
            return self.listener_set(id, set);
        }
        let gateway = stored.spec::<KubernetesGateway>();
        let gateway = gateway.ok_or_else(|| ConditionError::new("Invalid", format!("{id} has no listeners")))?;
        self.check_class(&gateway.gateway_class_name)?;
        let mut kinds = gateway.addresses.iter().map(GatewayAddress::kind);
        if let Some(kind) = kinds.find(|kind| ![GatewayAddress::IP, GatewayAddress::HOSTNAME].contains(kind)) {
            return Err(ConditionError::new(
                "UnsupportedAddress",
                format!("{id} cannot listen on an address of type {kind}"),
            ));
        }
        Ok(Parent { id, listeners: &gateway.listeners, gateway_id: id, gateway })
    }

    fn listener_set(self, id: &'a Id, set: &'a ListenerSet) -> Result<Parent<'a>, ConditionError> {
        let reason = "ParentNotAccepted";
        let gateway = set.parent_ref.target(&id.namespace).of_kinds(&[Kind::KubernetesGateway], "Invalid")?;
        let parent = self
            .parent(existing(self.snapshot, &gateway, reason)?)
            .map_err(|error| ConditionError { reason, ..error })?;
        let allowed = &parent.gateway.allowed_listeners.namespaces;
        if !allows_namespace(allowed, FromNamespaces::None, &gateway.namespace, &id.namespace, self.snapshot) {
            let message = format!("allowedListeners of {gateway} does not allow the namespace {}", id.namespace);
            return Err(ConditionError::new("NotAllowed", message));
        }
        Ok(Parent { id, listeners: &set.listeners, ..parent })
    }

    /// All listeners of the Gateway that `parent` is or belongs to, in the order of their precedence.
    pub(super) fn declared(self, parent: Parent<'a>) -> Vec<DeclaredListener<'a>> {
        let gateway = Parent { id: parent.gateway_id, listeners: &parent.gateway.listeners, ..parent };
        let attached = self.snapshot.attached(gateway.id).into_iter();
        let sets = attached.filter_map(|stored| self.listener_set(stored.id(), stored.spec()?).ok());
        let mut all = Vec::new();
        let mut taken = BTreeMap::new();
        for parent in std::iter::once(gateway).chain(sets) {
            for spec in parent.listeners {
                // The listeners that have a port agree on its protocol, so checking the first is enough.
                let first_of_port = taken.range((spec.port, "")..).next().map(|(_, other)| other);
                let earlier = first_of_port.into_iter().chain(taken.get(&(spec.port, spec.hostname()))).copied();
                let own =
                    parent.listeners.iter().filter(|other| other.name != spec.name).map(|other| (parent.id, other));
                let conflict = earlier.chain(own).find_map(|(owner, other)| conflict(spec, owner, other));
                if conflict.is_none() && spec.protocol().is_some() {
                    taken.insert((spec.port, spec.hostname()), (parent.id, spec));
                }
                all.push(DeclaredListener { parent, spec, conflict });
            }
        }
        all
    }

    /// Checks that a listener is valid, apart from its certificates.
    pub(super) fn accepted(self, listener: &DeclaredListener<'a>) -> Result<ListenerProtocol, ConditionError> {
        let DeclaredListener { parent, spec, conflict } = listener;
        if let Some(error) = conflict.clone().or_else(|| self.client_ca_certificates(*parent, spec).none_valid()) {
            return Err(error);
        }
        let message = || format!("proxies serve HTTP, HTTPS, TLS and TCP, but not {}", spec.protocol);
        spec.protocol().ok_or_else(|| ConditionError::new("UnsupportedProtocol", message()))
    }

    /// The listener as proxies serve it.
    pub(super) fn programmed(self, listener: &DeclaredListener<'a>) -> Result<Listener<'a>, ConditionError> {
        let DeclaredListener { parent, spec, .. } = *listener;
        let invalid = |error| listener.conflict.clone().unwrap_or(ConditionError { reason: "Invalid", ..error });
        Ok(Listener {
            owner: parent.id,
            spec,
            port: u16::try_from(spec.port).map_err(|error| ConditionError::new("Invalid", error.to_string()))?,
            protocol: self.accepted(listener).map_err(invalid)?,
            termination: self.termination(parent, spec).map_err(invalid)?,
        })
    }
}

/// Why a proxy could not distinguish the traffic of two listeners.
fn conflict(listener: &ListenerSpec, owner: &Id, other: &ListenerSpec) -> Option<ConditionError> {
    let own = listener.protocol()?;
    let other_protocol = other.protocol().filter(|_| other.port == listener.port)?;
    let (reason, purpose) =
        if own != other_protocol && !(own.has_tls() && other_protocol.has_tls()) || own == ListenerProtocol::Tcp {
            ("ProtocolConflict", other.protocol.as_str())
        } else if listener.hostname() == other.hostname() {
            ("HostnameConflict", "the same hostname")
        } else {
            return None;
        };
    Some(ConditionError::new(
        reason,
        format!("listener {} of {owner} has port {} for {purpose}", other.name, other.port),
    ))
}

impl Resolver<'_> {
    /// Checks that this mesh serves the Gateways of the class `name`.
    pub(super) fn check_class(self, name: &str) -> Result<(), ConditionError> {
        let id = Id::new(Kind::GatewayClass, "", name);
        let class = self.snapshot.get(&id).and_then(|stored| stored.spec::<GatewayClass>());
        let message = match class.map(|class| class.controller_name.as_str()) {
            Some(CONTROLLER | ISTIO_CONTROLLER) => return Ok(()),
            None if BUILT_IN.contains(&name) => return Ok(()),
            Some(other) => {
                format!("{id} belongs to the controller {other}, and this mesh is {CONTROLLER}")
            }
            None => {
                format!("there is no {id}: use {}, or add it with controllerName {CONTROLLER}", BUILT_IN.join(" or "))
            }
        };
        Err(ConditionError::new(PENDING, message))
    }
}

/// Classes of Istio count as ours.
const ISTIO_CONTROLLER: &str = "istio.io/gateway-controller";
/// The classes that exist without a resource.
pub(crate) const BUILT_IN: [&str; 2] = ["meshstore", "istio"];

/// The name of this implementation in classes and statuses.
pub(super) const CONTROLLER: &str = "meshstore.io/gateway-controller";

/// The reason of a resource that waits for another controller.
pub(super) const PENDING: &str = "Pending";
