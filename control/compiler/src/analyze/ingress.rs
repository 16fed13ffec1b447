//! Says of each Ingress whether it works unchanged. An Ingress that ingress-nginx still serves is checked as if it had
//! moved to this mesh.

use std::collections::{BTreeMap, BTreeSet};

use ingress_nginx::{Finding, KEY_FIELD, settings};
use resources::{Code, Diagnostic, FieldError, Kind, ParsedResource, StoredResource};

use super::field_error;
use crate::{
    mesh::{
        Mesh,
        ingress::{Class, Dialect, IngressHost},
        namespace_trust::{is_by_tenant, is_trusted_name},
    },
    translate::Translator,
    validate::findings_after_move,
};

/// Adds a verdict to `warnings` for each Ingress that works unchanged. `errors` and `warnings` have what validation has
/// found. `incomplete` names the resources that could not be checked in full.
pub(super) fn add_verdicts(
    mesh: &Mesh,
    resources: &[ParsedResource],
    errors: &[Diagnostic],
    incomplete: &BTreeSet<String>,
    warnings: &mut Vec<Diagnostic>,
) {
    let translator = Translator::new(mesh);
    let mut moving_classes = BTreeMap::new();
    for ParsedResource { resource, origin, .. } in resources.iter().filter(|one| one.resource.id.kind == Kind::Ingress)
    {
        let Some(stored) = mesh.snapshot.get(&resource.id) else { continue };
        let name = resource.id.to_string();
        let mut verdict = "this Ingress works unchanged";
        if Class::of_ingress(&mesh.snapshot, stored).is_none() {
            let Some(findings) = findings_after_move(stored, &translator) else { continue };
            warnings.retain(|warning| warning.resource != name || warning.code != Some(Code::IngressUnserved));
            warnings.extend(findings.into_iter().map(|finding| origin.locate(finding)));
            let class = Class::after_move(&mesh.snapshot, stored);
            if let Some((config_map, class)) = class.and_then(Class::parameters).zip(class) {
                moving_classes.insert(config_map, class);
                verdict = "this Ingress will work unchanged once the mesh serves its class";
            } else {
                verdict = "this Ingress will work unchanged once the mesh serves its class, unless the ConfigMap of \
                           ingress-nginx closes it; the input has no such ConfigMap, or several";
            }
        }
        warnings.extend(hosts_to_share(stored, &translator).into_iter().map(|warning| origin.locate(warning)));
        if !incomplete.contains(&name) && errors.iter().chain(&*warnings).all(|found| found.resource != name) {
            warnings.push(origin.locate(field_error(Code::IngressUnchanged, &resource.id, "", verdict, "")));
        }
    }
    for parsed in resources {
        if let Some(class) = moving_classes.get(&parsed.resource.id) {
            report_keys(*class, parsed, warnings);
        }
    }
}

/// Reports the keys of ingress-nginx's `ConfigMap` at their own lines, and not once for each Ingress.
fn report_keys(class: Class<'_>, config_map: &ParsedResource, warnings: &mut Vec<Diagnostic>) {
    let id = &config_map.resource.id;
    let of_headers = [settings::PROXY_SET_HEADERS, settings::ADD_HEADERS].map(|key| class.reference(key));
    let used: Vec<_> = of_headers.iter().flatten().chain([id]).map(ToString::to_string).collect();
    warnings.retain(|warning| warning.code != Some(Code::NoEffect) || !used.contains(&warning.resource));
    for finding in class.findings() {
        let Some(field) = finding.field.strip_prefix(KEY_FIELD).map(|key| format!("data.{key}")) else { continue };
        warnings.push(config_map.origin.locate(Finding { field, ..finding }.about(id)));
    }
}

/// The hosts that other namespaces have to share before an Ingress moves. In ingress-nginx, any namespace may use any
/// host.
fn hosts_to_share<'a>(stored: &'a StoredResource, translator: &Translator<'a>) -> Vec<FieldError> {
    let (id, snapshot) = (stored.id(), &translator.mesh.snapshot);
    let class = match Class::of_ingress(snapshot, stored) {
        // If the mesh already serves a tenant's Ingress, validation has reported the hosts that need sharing.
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
    translator.ingresses.hosts_of(class, ingress).iter().filter_map(|merged| warning(&merged.host)).collect()
}
