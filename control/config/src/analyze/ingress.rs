//! Says of each Ingress whether it works unchanged. One that ingress-nginx still serves is checked as if it had moved.

use std::collections::BTreeSet;

use resources::{Code, Diagnostic, Kind, ParsedResource};

use super::field_error;
use crate::{
    mesh::{Mesh, ingress::Class},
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
        if !incomplete.contains(&name) && errors.iter().chain(&*warnings).all(|found| found.resource != name) {
            warnings.push(origin.locate(field_error(Code::IngressUnchanged, &resource.id, "", verdict, "")));
        }
    }
}
