//! Resolves Ingresses: which class has them, which gateway serves that class, and how the Ingresses of one host are
//! merged.
//!
//! Owns: the meaning of classes, hosts and paths. The crate `ingress_nginx` parses their settings.
//! Out:  an `IngressHost` for each host. The front end translates it to the model.
//!
//! - A gateway proxy serves one class. So an internal class never appears at the address of a public one.
//! - A setting that may restrict access and is not enforced closes its routes.

mod backend;
mod cache;
mod class;
mod compression;
mod header_maps;
mod host;
mod owner;

use ingress_nginx::{Annotations, Finding, snippet::Snippet};
use resources::{
    Id, Kind, StoredResource,
    kinds::{
        ingress::{Ingress, IngressClass},
        route_settings::RouteSettings,
    },
};

use super::{Snapshot, gateway_api::permit};

pub(crate) use backend::{apply_backend_settings, backend_secrets};
pub(crate) use cache::{IngressCache, MergedHost};
pub use class::{CLASS_ANNOTATIONS, Class};
pub(crate) use class::{CONTROLLER_ANNOTATION, Dialect, class_name};
pub(crate) use host::{IngressHost, Location, PathKind};
pub(crate) use owner::HostOwner;

/// The annotations that name a Secret or a `ConfigMap`.
pub(crate) const REFERENCES: [(&str, Kind); 5] = [
    ("auth-secret", Kind::Secret),
    ("auth-tls-secret", Kind::Secret),
    ("proxy-ssl-secret", Kind::Secret),
    ("auth-proxy-set-headers", Kind::ConfigMap),
    ("custom-headers", Kind::ConfigMap),
];

/// An Ingress with the annotations that its class reads.
#[derive(Clone, Copy)]
pub(crate) struct ServedIngress<'a> {
    pub(crate) stored: &'a StoredResource,
    pub(crate) spec: &'a Ingress,
    pub(crate) annotations: Annotations<'a>,
}

impl<'a> ServedIngress<'a> {
    pub(crate) fn namespace(self) -> &'a str {
        &self.stored.id().namespace
    }

    pub(crate) fn is_canary(self) -> bool {
        self.annotations.flag("canary", false)
    }

    /// What ingress-nginx inserts into the `location` of each of its paths.
    pub(crate) fn location_snippet(self) -> Snippet {
        Snippet::joined(
            ["configuration-snippet", "location-snippet"].iter().filter_map(|name| self.annotations.snippet(name)),
        )
    }

    /// The text of its own `server-snippet`, if that is valid and allowed.
    pub(crate) fn server_snippet(self) -> Option<&'a str> {
        self.annotations.as_written("server-snippet").filter(|own| self.annotations.text("server-snippet") == Some(own))
    }

    /// Whether one of its own snippets treats some requests differently from others.
    pub(crate) fn has_snippet_blocks(self) -> bool {
        let written = ["configuration-snippet", "server-snippet"]
            .into_iter()
            .filter(|name| self.annotations.as_written(name).is_some());
        written.filter_map(|name| self.annotations.snippet(name)).any(|snippet| snippet.cases().next().is_some())
    }

    fn verifies_clients(self) -> bool {
        let is_off =
            || self.annotations.text("auth-tls-verify-client").is_some_and(|mode| mode.eq_ignore_ascii_case("off"));
        self.annotations.text("auth-tls-secret").is_some() && !is_off()
    }

    /// The protocol in which the gateway calls the backends of the Ingress, for messages.
    pub(crate) fn backend_protocol(self) -> String {
        let declared = self.annotations.text("backend-protocol").unwrap_or("HTTP").to_ascii_uppercase();
        if self.annotations.flag("ssl-passthrough", false) { "TLS passthrough".to_owned() } else { declared }
    }

    /// The resource that an annotation names as `NAME` or `NAMESPACE/NAME`. Fails if it lacks its `ReferenceGrant`.
    pub(crate) fn reference(self, snapshot: &Snapshot, annotation: &str, kind: Kind) -> Option<Result<Id, Finding>> {
        let id = parse_reference(kind, self.annotations.text(annotation)?, self.namespace());
        Some(match permit(snapshot, self.stored.id(), &id) {
            Ok(()) => Ok(id),
            Err(error) => Err(Finding::closing(Annotations::field(annotation), error.message, self.how_to_grant(&id))),
        })
    }

    /// A suggestion with the whole `ReferenceGrant` that lets the Ingress refer to a resource of the core group.
    pub(crate) fn how_to_grant(self, Id { kind, namespace, name }: &Id) -> String {
        let from = self.namespace();
        let kind = kind.name();
        format!(
            "apply {{apiVersion: gateway.networking.k8s.io/v1beta1, kind: ReferenceGrant, \
             metadata: {{name: {name}-for-{from}, namespace: {namespace}}}, \
             spec: {{from: [{{group: networking.k8s.io, kind: Ingress, namespace: {from}}}], \
             to: [{{group: '', kind: {kind}, name: {name}}}]}}}}"
        )
    }

    /// Whether a `RouteSettings` with authentication targets the Ingress.
    pub(crate) fn has_authenticating_settings(self, snapshot: &Snapshot) -> bool {
        let id = self.stored.id();
        let all = snapshot.all_in::<RouteSettings>(&id.namespace).filter_map(|stored| stored.spec::<RouteSettings>());
        let authenticating = all.filter(|one| one.authenticates());
        authenticating.flat_map(|one| &one.target_refs).any(|target| target.id(&id.namespace) == *id)
    }

    /// The Secrets of its `tls` entries, each with its index.
    pub(crate) fn certificates(self) -> impl Iterator<Item = (usize, Id)> {
        let named = self.spec.tls.iter().enumerate().filter(|(_, tls)| !tls.secret_name.is_empty());
        named.map(|(index, tls)| (index, Id::new(Kind::Secret, &self.stored.id().namespace, &tls.secret_name)))
    }
}

fn parse_reference(kind: Kind, reference: &str, default_namespace: &str) -> Id {
    let (namespace, name) = reference.split_once('/').unwrap_or((default_namespace, reference));
    Id::new(kind, namespace, name)
}

/// Whether a Secret exists and has a certificate with its key.
pub(crate) fn has_certificate(snapshot: &Snapshot, secret: &Id) -> bool {
    snapshot.secret(&secret.namespace, &secret.name).is_some_and(|secret| secret.certificate().is_some())
}

/// The Secrets and the `ConfigMap` resources that an Ingress or a class of this mesh names.
pub(super) fn referenced_objects(snapshot: &Snapshot, stored: &StoredResource) -> Vec<Id> {
    if stored.id().kind == Kind::IngressClass {
        let class = Class::named(snapshot, &stored.id().name);
        return class
            .into_iter()
            .flat_map(|class| {
                [
                    class.parameters(),
                    class.default_certificate(),
                    class.reference("proxy-set-headers", Kind::ConfigMap),
                    class.reference("add-headers", Kind::ConfigMap),
                ]
            })
            .flatten()
            .collect();
    }
    let Some(ingress) = Class::of_ingress(snapshot, stored).and_then(|class| class.serve(stored)) else {
        return Vec::new();
    };
    let of_annotations = REFERENCES.map(|(name, kind)| ingress.reference(snapshot, name, kind)?.ok());
    ingress.certificates().map(|(_, id)| id).chain(of_annotations.into_iter().flatten()).collect()
}

/// Whether a class, or an Ingress of the same namespace, reads the `ConfigMap` with this ID.
pub(crate) fn reads_config_map(snapshot: &Snapshot, id: &Id) -> bool {
    let is_reader = |stored: &StoredResource| referenced_objects(snapshot, stored).contains(id);
    id.kind == Kind::ConfigMap
        && (snapshot.all::<IngressClass>().any(|(class, _)| is_reader(class))
            || snapshot.all_in::<Ingress>(&id.namespace).any(|ingress| is_reader(ingress)))
}
