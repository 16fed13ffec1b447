//! Which classes of Ingresses belong to this mesh, and their settings.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ingress_nginx::{Annotations, NGINX_CONTROLLER, Reference, Setting, settings};
use resources::{
    Id, Kind, StoredResource,
    kinds::{
        config_map::ConfigMap,
        ingress::{
            CLASS_LABEL, Ingress, IngressClass, IngressRule, NAMESPACE_ANNOTATION, OLD_CLASS_ANNOTATION, named_class,
        },
    },
};

use super::ServedIngress;
use crate::mesh::{
    Snapshot,
    namespace_trust::has_untrusted_gateways,
    parents::{certificate_key, host_key},
    recording_apart,
};

const CONTROLLER: &str = "meshstore.io/ingress-controller";
/// Overrides the controller of a class, which Kubernetes does not allow to change. The other controller serves the
/// class, too.
pub(crate) const CONTROLLER_ANNOTATION: &str = "meshstore.io/controller";
/// With the value `true`, this mesh writes the addresses of the Ingresses in another controller's class.
const STATUS_ANNOTATION: &str = "meshstore.io/publish-status";
const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
/// The annotations of Kubernetes that choose the class of an Ingress.
pub const CLASS_ANNOTATIONS: [&str; 2] = [OLD_CLASS_ANNOTATION, DEFAULT_ANNOTATION];

/// Whose behaviour a class has where Kubernetes leaves that to the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    Standard,
    Istio,
    Nginx,
}

/// A class of Ingresses that this mesh serves.
#[derive(Clone, Copy)]
pub struct Class<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) name: &'a str,
    /// The `IngressClass` resource. `None` for a class that exists without a resource.
    pub(crate) stored: Option<&'a Arc<StoredResource>>,
    pub(crate) dialect: Dialect,
    /// The `ConfigMap` of ingress-nginx, which stands in for the parameters of a class that has not moved yet.
    found_parameters: Option<&'a Id>,
}

/// The name of an Ingress's class. Empty if it names none, and no class is the default.
pub(crate) fn class_name<'a>(snapshot: &'a Snapshot, stored: &'a StoredResource) -> &'a str {
    let default = || {
        // Of several default classes, Kubernetes takes the newest.
        let mut classes = snapshot.oldest_first::<IngressClass>().into_iter();
        classes.rfind(|(class, _)| is_true(class, DEFAULT_ANNOTATION)).map(|(class, _)| &class.id().name)
    };
    named_class(&stored.resource).or_else(default).map_or("", String::as_str)
}

/// The hosts for which an Ingress has routes. In ingress-nginx, the default backend of an Ingress with rules serves
/// only its hosts.
pub(super) fn host_names(ingress: &Ingress, dialect: Dialect) -> impl Iterator<Item = &str> {
    let serves_all = ingress.default_backend.is_some() && (dialect != Dialect::Nginx || ingress.rules.is_empty());
    ingress.rules.iter().map(IngressRule::domain).chain(serves_all.then_some("*"))
}

fn is_true(stored: &StoredResource, annotation: &str) -> bool {
    stored.resource.annotations.get(annotation).is_some_and(|value| value == "true")
}

/// The `ConfigMap` of the ingress-nginx that serves a class. `None` unless exactly one fits.
fn controller_config_map<'a>(snapshot: &'a Snapshot, class: Option<&Arc<StoredResource>>) -> Option<&'a Id> {
    /// The names in the manifests from before the Helm chart, and in the add-ons of minikube and microk8s.
    const OTHER_NAMES: [&str; 4] =
        ["nginx-configuration", "ingress-nginx", "nginx-load-balancer-conf", "nginx-load-balancer-microk8s-conf"];
    /// Helm gives a class and its `ConfigMap` the name of their release.
    const RELEASE: &str = "app.kubernetes.io/instance";
    let release = class.and_then(|class| class.resource.labels.get(RELEASE));
    let mut fitting = snapshot.all::<ConfigMap>().filter(|(map, _)| {
        let name = map.id().name.as_str();
        let labels = &map.resource.labels;
        let is_of_nginx = name.contains("nginx") || labels.values().any(|value| value.contains("ingress-nginx"));
        (is_of_nginx && name.ends_with("-controller") || OTHER_NAMES.contains(&name))
            && release.zip(labels.get(RELEASE)).is_none_or(|(of_class, of_map)| of_class == of_map)
    });
    let (map, _) = fitting.next()?;
    fitting.next().is_none().then(|| map.id())
}

impl<'a> Class<'a> {
    /// The class with this name. `None` if there is no such class, or if it belongs to another controller.
    pub(crate) fn named(snapshot: &'a Snapshot, name: &'a str) -> Option<Self> {
        let stored = snapshot.get(&Id::new(Kind::IngressClass, "", name));
        let controller = stored.and_then(|stored| {
            stored.resource.annotations.get(CONTROLLER_ANNOTATION).or(Some(&stored.spec::<IngressClass>()?.controller))
        });
        let dialect = match (controller.map(String::as_str), name) {
            (Some(CONTROLLER), _) | (None, "meshstore") => Dialect::Standard,
            (Some(NGINX_CONTROLLER), _) => Dialect::Nginx,
            // Istio's classes count as ours only outside Kubernetes. In Kubernetes, Istio may run beside this mesh.
            (Some("istio.io/ingress-controller"), _) if !stored?.resource.is_from_kubernetes() => Dialect::Istio,
            (None, "istio") => Dialect::Istio,
            _ => return None,
        };
        Some(Self { snapshot, name, stored, dialect, found_parameters: None })
    }

    /// All classes of this mesh that have a resource.
    pub(crate) fn all(snapshot: &'a Snapshot) -> impl Iterator<Item = Self> {
        snapshot.all::<IngressClass>().filter_map(|(stored, _)| Self::named(snapshot, &stored.id().name))
    }

    /// The class of an Ingress. `None` if this mesh does not serve the resource as an Ingress.
    pub fn of_ingress(snapshot: &'a Snapshot, stored: &'a StoredResource) -> Option<Self> {
        Self::named(snapshot, class_name(snapshot, stored)).filter(|class| class.serve(stored).is_some())
    }

    /// The class that an Ingress would have after a move from ingress-nginx. `None` if it belongs to a third
    /// controller.
    pub(crate) fn after_move(snapshot: &'a Snapshot, stored: &'a StoredResource) -> Option<Self> {
        let name = class_name(snapshot, stored);
        let class = snapshot.get(&Id::new(Kind::IngressClass, "", name));
        let is_nginx =
            class.and_then(|class| class.spec::<IngressClass>()).is_none_or(|spec| spec.controller.contains("nginx"));
        let found_parameters = controller_config_map(snapshot, class);
        is_nginx.then_some(Self { snapshot, name, stored: class, dialect: Dialect::Nginx, found_parameters })
    }

    /// The class that a gateway proxy serves. That proxy gets keys from all namespaces, and in Kubernetes any user can
    /// give a pod a label. So the labels do not suffice: the proxy must also run in a namespace that the class allows.
    pub(crate) fn of_proxy(
        snapshot: &'a Snapshot,
        namespace: &str,
        labels: &'a BTreeMap<String, String>,
    ) -> Option<Self> {
        let class = Self::of_labels(snapshot, labels)?;
        class
            .namespace()
            .map_or_else(|| !has_untrusted_gateways(snapshot, namespace), |own| own == namespace)
            .then_some(class)
    }

    /// The class that the labels of a gateway proxy name.
    pub(crate) fn of_labels(snapshot: &'a Snapshot, labels: &'a BTreeMap<String, String>) -> Option<Self> {
        let of_istio = || labels.get("istio").filter(|value| *value == "ingressgateway").map(|_| "istio");
        Self::named(snapshot, labels.get(CLASS_LABEL).map(String::as_str).or_else(of_istio)?)
    }

    /// The namespace of its proxies. Each class from Kubernetes has one.
    pub fn namespace(self) -> Option<&'a str> {
        self.stored?.resource.annotations.get(NAMESPACE_ANNOTATION).map(String::as_str)
    }

    /// The class's resource, if this mesh writes the status of its Ingresses. Two controllers would overwrite each
    /// other's addresses.
    pub fn publisher(self) -> Option<&'a StoredResource> {
        let stored = self.stored?;
        let controller = stored.spec::<IngressClass>()?.controller.as_str();
        ([CONTROLLER, NGINX_CONTROLLER].contains(&controller) || is_true(stored, STATUS_ANNOTATION)).then_some(stored)
    }

    /// The `ConfigMap` with its settings.
    pub(crate) fn parameters(self) -> Option<Id> {
        let reference = self.stored.and_then(|stored| stored.spec::<IngressClass>()?.parameters.as_ref());
        let Some(reference) = reference else { return self.found_parameters.cloned() };
        Some(Id::new(Kind::ConfigMap, &reference.namespace, &reference.name))
    }

    /// Its settings, which are also the defaults of annotations.
    pub(crate) fn settings(self) -> Annotations<'a> {
        let map = self.parameters().and_then(|id| self.snapshot.get(&id));
        Annotations::of_class(map.map(Arc::as_ref), self.dialect == Dialect::Nginx)
    }

    /// The ports for HTTP and for HTTPS.
    pub(crate) fn ports(self) -> [u16; 2] {
        [settings::HTTP_PORT, settings::HTTPS_PORT].map(|key| self.settings().value(key))
    }

    /// The drain time of its proxies, if it replaces that of the mesh.
    pub(crate) fn drain_time(self) -> Option<Duration> {
        self.settings().get(settings::WORKER_SHUTDOWN_TIMEOUT).copied()
    }

    /// The Secret for the hosts without a certificate of their own, and for clients without SNI.
    pub(crate) fn default_certificate(self) -> Option<Id> {
        self.reference(settings::DEFAULT_SSL_CERTIFICATE)
    }

    /// The resource that a key names. A class needs no grant for it.
    pub(crate) fn reference(self, key: &Setting<Reference>) -> Option<Id> {
        Some(self.settings().get(key)?.id(&self.parameters()?.namespace))
    }

    /// An Ingress as this class reads it. `None` unless the resource is an Ingress of this class.
    pub(crate) fn serve(self, stored: &'a StoredResource) -> Option<ServedIngress<'a>> {
        let spec = stored.spec()?;
        // The classes that need no resource do not exist in Kubernetes, where nothing would deploy their gateways.
        let exists = self.stored.is_some() || self.dialect == Dialect::Nginx || !stored.resource.is_from_kubernetes();
        let is_own = exists && class_name(self.snapshot, stored) == self.name;
        is_own.then(|| ServedIngress { stored, spec, annotations: self.settings().with_ingress(stored) })
    }

    /// Its Ingresses, the oldest first.
    pub(crate) fn ingresses(self) -> impl Iterator<Item = ServedIngress<'a>> {
        self.snapshot.oldest_first::<Ingress>().into_iter().filter_map(move |(stored, _)| self.serve(stored))
    }

    /// Whether it has any Ingress. One of them is enough to show that, so the result depends only on that one.
    pub(crate) fn has_ingress(self) -> bool {
        let find = || self.snapshot.all::<Ingress>().find(|(stored, _)| self.serve(stored).is_some());
        let (found, reads) = recording_apart(find);
        let Some((stored, _)) = found else {
            reads.record_read();
            return false;
        };
        self.snapshot.get(stored.id()).and_then(|stored| self.serve(stored)).is_some()
    }

    /// Its Ingresses that have a name as a host, as an alias or as a redirect, the oldest first.
    pub(crate) fn claimants(self, name: &str) -> impl Iterator<Item = ServedIngress<'a>> + use<'a> {
        self.snapshot.attached(&host_key(Kind::Ingress, name)).into_iter().filter_map(move |stored| self.serve(stored))
    }

    /// Its Ingresses that list a name in `spec.tls`, the oldest first.
    pub(crate) fn with_certificate_for(self, name: &str) -> impl Iterator<Item = ServedIngress<'a>> + use<'a> {
        self.snapshot.attached(&certificate_key(name)).into_iter().filter_map(move |stored| self.serve(stored))
    }

    /// The hosts that some of its Ingresses route.
    pub(crate) fn hosts(self, ingresses: impl IntoIterator<Item = ServedIngress<'a>>) -> BTreeSet<&'a str> {
        ingresses.into_iter().flat_map(|ingress| host_names(ingress.spec, self.dialect)).collect()
    }
}
