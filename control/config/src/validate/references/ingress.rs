//! Reports what does not work in an Ingress, or in the settings of its class.

use std::collections::BTreeSet;

use resources::{Code, FieldError, StoredResource};

use super::References;
use crate::{
    compile::ingress::Translation,
    mesh::{
        Mesh,
        gateway_api::Resolver,
        ingress::{
            Annotations, CONTROLLER_ANNOTATION, Class, Finding, IngressHost, Location, NGINX_CONTROLLER, PathKind,
            ServedIngress, class_name, has_certificate, protocol_conflicts,
        },
    },
};

pub(super) fn check_class(stored: &StoredResource, mesh: &Mesh, references: &mut References) {
    let Some(class) = Class::named(&mesh.snapshot, &stored.id().name) else { return };
    references.add_findings(stored, class.findings());
    if let Some(secret) = class.default_certificate().filter(|secret| !has_certificate(&mesh.snapshot, secret)) {
        let message = format!("there is no {secret} with a certificate, so the default certificate is self-signed");
        references.missing(stored.id(), "spec.parameters.default-ssl-certificate", message, "");
    }
}

pub(super) fn check(stored: &StoredResource, mesh: &Mesh, references: &mut References) {
    let snapshot = &mesh.snapshot;
    let id = stored.id();
    let Some((class, ingress)) =
        Class::of_ingress(snapshot, stored).and_then(|class| Some((class, class.serve(stored)?)))
    else {
        // In Kubernetes, another controller serves it.
        return references.warnings.extend((!stored.resource.is_from_kubernetes()).then(|| unserved(stored, mesh)));
    };
    references.add_findings(stored, findings(mesh, class, ingress, |host, location| host.options(location).err()));
    for (field, backend) in ingress.spec.backends() {
        if let Err(error) = Resolver::of(mesh).ingress_destination(id, backend) {
            references.missing(id, field, error.message, "");
        }
    }
    for (index, secret) in ingress.certificates().filter(|(_, secret)| !has_certificate(snapshot, secret)) {
        let message = format!("there is no {secret} with a certificate, so its hosts get the default certificate");
        references.missing(id, format_args!("spec.tls[{index}].secretName"), message, "");
    }
}

/// What would not work in an Ingress of ingress-nginx after the move. Its Services and Secrets are taken to exist.
pub(crate) fn findings_after_move(stored: &StoredResource, mesh: &Mesh) -> Option<Vec<FieldError>> {
    let class = Class::after_move(&mesh.snapshot, stored)?;
    let ingress = class.serve(stored)?;
    let mut found = findings(mesh, class, ingress, |host, location| host.check(location).err());
    for name in ["auth-secret", "auth-tls-secret"] {
        let denied = ingress.secret(&mesh.snapshot, name).and_then(Result::err);
        found.extend(
            denied
                .map(|error| Finding::closing(Annotations::field(name), error.message, "add one, or copy the Secret")),
        );
    }
    Some(found.into_iter().map(|finding| finding.about(stored.id())).collect())
}

/// `why_closed` checks each location of the Ingress.
fn findings<'a>(
    mesh: &'a Mesh,
    class: Class<'a>,
    ingress: ServedIngress<'a>,
    why_closed: impl Fn(Translation<'_>, &Location<'_>) -> Option<Finding>,
) -> BTreeSet<Finding> {
    // The main Ingress decides all but how requests reach the canary.
    let applies = |finding: &Finding| !(ingress.is_canary() && finding.closes);
    let mut found: BTreeSet<_> = ingress.annotations.findings().into_iter().filter(applies).collect();
    found.extend(protocol_conflicts(Resolver::of(mesh), class, ingress));
    let is_own = |location: &&Location<'_>| location.ingress.stored.id() == ingress.stored.id();
    for name in class.hosts([ingress]) {
        let host = &IngressHost::new(class, name);
        let translation = Translation { resolver: Resolver::of(mesh), host, port: 0, has_tls: false };
        let (locations, unused) = host.locations();
        found.extend(locations.iter().filter(is_own).filter_map(|location| why_closed(translation, location)));
        // The default backend of an Ingress with hosts still serves those.
        let matters =
            |one: &&Location<'_>| name != "*" || one.kind != PathKind::Default || ingress.spec.rules.is_empty();
        for location in unused.iter().filter(is_own).filter(matters) {
            let same = locations.iter().find(|other| (other.path, other.kind) == (location.path, location.kind));
            let message = match same.map(|main| main.canary.as_deref().filter(|_| ingress.is_canary()).unwrap_or(main))
            {
                _ if ingress.is_canary() && ingress.has_authenticating_settings(&mesh.snapshot) => {
                    "a canary gets no requests while it has authentication of its own".to_owned()
                }
                Some(older) => {
                    format!("{} has the same host and path, and the older one wins", older.ingress.stored.id())
                }
                None => "a canary has no effect without a main Ingress for the same host and path".to_owned(),
            };
            found.insert(Finding::warning(&location.field, message, ""));
        }
    }
    found
}

fn unserved(stored: &StoredResource, mesh: &Mesh) -> FieldError {
    let message = match class_name(&mesh.snapshot, stored) {
        "" => "no gateway serves this Ingress, since it has no class and no class is the default".to_owned(),
        name => format!("no gateway serves this Ingress, since the class {name:?} does not belong to this mesh"),
    };
    let suggestion = format!(
        "use the class \"meshstore\", or an IngressClass with the annotation {CONTROLLER_ANNOTATION}={NGINX_CONTROLLER}"
    );
    FieldError {
        code: Some(Code::IngressUnserved),
        ..FieldError::new(stored.id(), "spec.ingressClassName", message, suggestion)
    }
}

impl References {
    fn add_findings(&mut self, stored: &StoredResource, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            let list = if finding.closes { &mut self.unresolved } else { &mut self.warnings };
            list.push(finding.about(stored.id()));
        }
    }
}
