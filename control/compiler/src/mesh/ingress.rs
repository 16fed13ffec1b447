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

use std::{collections::BTreeSet, sync::Arc};

use ingress_nginx::{Annotations, Finding, Reference, Setting, VerifyClient, settings, snippet::Snippet};
use resources::{
    Id, Kind, StoredResource,
    kinds::{
        ingress::{Ingress, IngressClass},
        route_settings::RouteSettings,
    },
};

use super::{
    ChangeSet, Read, Snapshot,
    gateway_api::{how_to_grant, permit},
    parents::{certificate_key, host_key, parents},
};

pub(crate) use backend::apply_backend_settings;
pub(crate) use cache::{IngressCache, MergedHost};
pub use class::{CLASS_ANNOTATIONS, Class};
pub(crate) use class::{CONTROLLER_ANNOTATION, Dialect, class_name};
pub(crate) use host::{IngressHost, Location, PathKind};
pub use ingress_nginx::{guards_service, may_restrict_access};
pub(crate) use owner::HostOwner;

/// The annotations that name a Secret or a `ConfigMap`.
pub(crate) const REFERENCES: [&Setting<Reference>; 5] = [
    settings::AUTH_SECRET,
    settings::AUTH_TLS_SECRET,
    settings::PROXY_SSL_SECRET,
    settings::AUTH_PROXY_SET_HEADERS,
    settings::CUSTOM_HEADERS,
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
        self.annotations.value(settings::CANARY)
    }

    /// What ingress-nginx inserts into the `location` of each of its paths.
    pub(crate) fn location_snippet(self) -> Snippet {
        let parts = [settings::CONFIGURATION_SNIPPET, settings::LOCATION_SNIPPET];
        Snippet::joined(parts.into_iter().filter_map(|part| self.annotations.get(part)))
    }

    /// Its own `server-snippet`, if that is valid and allowed.
    pub(crate) fn server_snippet(self) -> Option<&'a Arc<Snippet>> {
        let written = self.annotations.as_written(settings::SERVER_SNIPPET)?;
        self.annotations.get(settings::SERVER_SNIPPET).filter(|snippet| snippet.text == written)
    }

    /// Whether one of its own snippets treats some requests differently from others.
    pub(crate) fn has_snippet_blocks(self) -> bool {
        let written = [settings::CONFIGURATION_SNIPPET, settings::SERVER_SNIPPET]
            .into_iter()
            .filter(|setting| self.annotations.as_written(setting).is_some());
        written.filter_map(|setting| self.annotations.get(setting)).any(|snippet| snippet.cases().next().is_some())
    }

    fn verifies_clients(self) -> bool {
        self.annotations.has(settings::AUTH_TLS_SECRET)
            && self.annotations.value(settings::AUTH_TLS_VERIFY_CLIENT) != VerifyClient::Off
    }

    /// The protocol in which the gateway calls the backends of the Ingress, for messages.
    pub(crate) fn backend_protocol(self) -> String {
        let declared = self.annotations.value(settings::BACKEND_PROTOCOL).to_string();
        if self.annotations.value(settings::SSL_PASSTHROUGH) { "TLS passthrough".to_owned() } else { declared }
    }

    /// The resource that an annotation names. Fails if it lacks its `ReferenceGrant`.
    pub(crate) fn reference(self, snapshot: &Snapshot, annotation: &Setting<Reference>) -> Option<Result<Id, Finding>> {
        let id = self.annotations.get(annotation)?.id(self.namespace());
        Some(match permit(snapshot, self.stored.id(), &id) {
            Ok(()) => Ok(id),
            Err(error) => Err(Finding::closing(annotation.field(), error.message, how_to_grant(self.stored.id(), &id))),
        })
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

impl Class<'_> {
    /// What is wrong with its settings.
    pub(crate) fn findings(self) -> Vec<Finding> {
        if let Some(missing) = self.parameters().filter(|id| self.snapshot.get(id).is_none()) {
            return vec![Finding::closing("spec.parameters", format!("there is no {missing}"), "apply it")];
        }
        let mut found = self.settings().class_findings().to_vec();
        found.extend(owner::invalid_assignments(self));
        found.extend(self.header_map(settings::PROXY_SET_HEADERS).findings);
        found.extend(self.header_map(settings::ADD_HEADERS).findings);
        found
    }
}

/// Whether an Ingress of any class has a DNS name: as a host, as an alias, or in `spec.tls`. `*` always counts.
pub(crate) fn is_named(snapshot: &Snapshot, name: &str) -> bool {
    let [claiming, listing] = keys_of(name).map(|key| snapshot.attached_index(&key).len());
    claiming + listing > 0 || name == "*"
}

/// The DNS names whose Ingresses have changed. Without `changed`, all names that Ingresses have.
pub(crate) fn changed_names(snapshot: &Snapshot, changed: Option<&ChangeSet>) -> BTreeSet<Arc<str>> {
    let name_of = |key: &Id| keys_of(&key.name).contains(key).then(|| Arc::from(&*key.name));
    // Listing the Ingresses records a dependency on all of them. The caller needs that dependency even if `changed` is
    // given, to run again after each change of an Ingress.
    let all = snapshot.all::<Ingress>();
    match changed {
        None => {
            all.flat_map(|(stored, _)| parents(stored)).filter_map(|key| name_of(&key)).chain(["*".into()]).collect()
        }
        Some(changed) => {
            let keys =
                changed.parts.iter().filter_map(|read| if let Read::Attached(key) = read { Some(key) } else { None });
            keys.filter_map(name_of).collect()
        }
    }
}

fn keys_of(name: &str) -> [Id; 2] {
    [host_key(Kind::Ingress, name), certificate_key(name)]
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
                    class.reference(settings::PROXY_SET_HEADERS),
                    class.reference(settings::ADD_HEADERS),
                ]
            })
            .flatten()
            .collect();
    }
    let Some(ingress) = Class::of_ingress(snapshot, stored).and_then(|class| class.serve(stored)) else {
        return Vec::new();
    };
    let of_annotations = REFERENCES.map(|annotation| ingress.reference(snapshot, annotation)?.ok());
    ingress.certificates().map(|(_, id)| id).chain(of_annotations.into_iter().flatten()).collect()
}

/// Whether a class, or an Ingress of the same namespace, reads the `ConfigMap` with this ID.
pub(crate) fn reads_config_map(snapshot: &Snapshot, id: &Id) -> bool {
    let is_reader = |stored: &StoredResource| referenced_objects(snapshot, stored).contains(id);
    id.kind == Kind::ConfigMap
        && (snapshot.all::<IngressClass>().any(|(class, _)| is_reader(class))
            || snapshot.all_in::<Ingress>(&id.namespace).any(|ingress| is_reader(ingress)))
}
