//! Says of each Ingress whether it works unchanged. One that ingress-nginx still serves is checked as if it had moved.

use std::collections::BTreeSet;

use resources::{Code, Diagnostic, FieldError, Id, Kind, ParsedResource, StoredResource};

use super::field_error;
use crate::{
    mesh::{
        Mesh,
        gateway_api::permit,
        ingress::{Annotations, AuthUrl, Class, Dialect, IngressHost},
        namespace_trust::{is_by_tenant, is_trusted_name},
    },
    translate::Translator,
    validate::findings_after_move,
};

/// `errors` and `warnings` have what validation has found. `incomplete` names the resources that could not be checked in full.
pub(super) fn add_verdicts(
    mesh: &Mesh,
    resources: &[ParsedResource],
    errors: &[Diagnostic],
    incomplete: &BTreeSet<String>,
    warnings: &mut Vec<Diagnostic>,
) {
    let translator = Translator::new(mesh);
    for ParsedResource { resource, origin, .. } in resources.iter().filter(|one| one.resource.id.kind == Kind::Ingress)
    {
        let Some(stored) = mesh.snapshot.get(&resource.id) else { continue };
        let name = resource.id.to_string();
        let mut verdict = "this Ingress works unchanged";
        if Class::of_ingress(&mesh.snapshot, stored).is_none() {
            let Some(findings) = findings_after_move(stored, &translator) else { continue };
            warnings.retain(|warning| warning.resource != name || warning.code != Some(Code::IngressUnserved));
            warnings.extend(findings.into_iter().map(|finding| origin.locate(finding)));
            verdict = "this Ingress will work unchanged once the mesh serves its class";
        }
        warnings.extend(needed_grants(stored, &translator).into_iter().map(|warning| origin.locate(warning)));
        if !incomplete.contains(&name) && errors.iter().chain(&*warnings).all(|found| found.resource != name) {
            warnings.push(origin.locate(field_error(Code::IngressUnchanged, &resource.id, "", verdict, "")));
        }
    }
}

/// What other namespaces have to allow before an Ingress moves. In ingress-nginx, any namespace may use any host, and call any Service.
fn needed_grants<'a>(stored: &'a StoredResource, translator: &Translator<'a>) -> Vec<FieldError> {
    let (id, snapshot) = (stored.id(), &translator.mesh.snapshot);
    let class = match Class::of_ingress(snapshot, stored) {
        // Validation has reported this for a tenant's Ingress that the mesh serves already.
        Some(class) => (class.dialect == Dialect::Nginx && !is_by_tenant(snapshot, stored)).then_some(class),
        None => Class::after_move(snapshot, stored),
    };
    let class = class.filter(|_| !is_trusted_name(snapshot, &id.namespace));
    let Some((class, ingress)) = class.and_then(|class| Some((class, class.serve(stored)?))) else { return Vec::new() };
    let warning = |IngressHost { name, owner, .. }: &IngressHost<'_>| {
        let other = owner.namespace.filter(|_| !owner.admits_namespace(&id.namespace))?;
        let message = format!(
            "the namespaces {other} and {} both use the host {name:?}; on Kubernetes, only its owner is served unless it is shared",
            id.namespace
        );
        Some(field_error(Code::IngressDiffers, id, "spec.rules", &message, &owner.how_to_share(&id.namespace)))
    };
    let url = ingress.annotations.as_written("auth-url").and_then(|url| AuthUrl::parse(url, "host"));
    let service = url.and_then(|url| match url.host.split('.').collect::<Vec<_>>()[..] {
        [name, namespace, "svc", ..] => Some(Id::new(Kind::Service, namespace, name)),
        _ => None,
    });
    let ungranted = service.and_then(|service| permit(snapshot, id, &service).err()).map(|error| {
        let message = format!("on Kubernetes, requests will get status 503, because {}", error.message);
        field_error(Code::IngressDiffers, id, Annotations::field("auth-url"), &message, "add that ReferenceGrant")
    });
    translator
        .ingresses
        .hosts_of(class, ingress)
        .iter()
        .filter_map(|merged| warning(&merged.host))
        .chain(ungranted)
        .collect()
}
