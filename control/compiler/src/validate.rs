//! Validates a change of the configuration before it is stored, and computes the conditions of stored resources.
//!
//! - Each changed resource is checked by itself. Then all references are checked that the change can affect.
//! - A change is rejected only for the errors and conflicts that it causes. A missing reference is reported, and
//!   rejects nothing: Helm, Argo CD and Flux apply and delete resources in any order.
//! - A valid configuration compiles to resources that Envoy accepts. For the built-in proxy, its own decoder checks
//!   that.

mod conditions;
mod dependents;
#[cfg(test)]
mod documentation_tests;
mod empty_subsets;
mod export_conditions;
mod gateway_api_status;
mod mesh_wide_mtls;
mod mtls_conflicts;
mod peer_edits;
mod proxyless;
mod references;
mod relations;
mod shared_proxies;
mod unmatched_selectors;
mod unprotected_hosts;

use std::collections::{BTreeMap, BTreeSet};

use resources::{Diagnostic, FieldError, Id, Origin, ParsedResource};
use types::TrustDomain;

use crate::{
    compile::load_error,
    mesh::{Mesh, Snapshot, ingress::reads_config_map},
    translate::Translator,
};
use references::{CheckTarget, References};

pub use conditions::Conditions;
pub use dependents::Dependents;
pub use relations::Relations;

pub(crate) use references::ingress::findings_after_move;

/// The result of validating a change.
#[derive(Debug, Default)]
pub struct ValidationResult {
    /// Why the change is rejected.
    pub errors: Vec<Diagnostic>,
    /// The references that cannot be resolved: in the changed resources, and in other resources that the change breaks.
    /// The list also has the resources that an older resource shadows.
    pub unresolved: Vec<Diagnostic>,
    /// Settings of the changed resources that have no effect, or an unexpected one. Also the hosts that lose their last
    /// API product.
    pub warnings: Vec<Diagnostic>,
}

/// Validates the resources `changed`, which turn the configuration `before` into `after`. Checks all references.
pub(crate) fn validate(
    changed: &[ParsedResource],
    before: &Snapshot,
    after: &Snapshot,
    trust_domain: &TrustDomain,
) -> ValidationResult {
    let before = Mesh::new(before.clone(), None);
    let after = Mesh::new(after.clone(), Some(&before));
    let all = CheckTarget::all(&before).chain(CheckTarget::all(&after)).collect();
    run_checks(changed, [&before, &after], &all, trust_domain)
}

/// Validates the resources `changed`, which turn `before` into `after`. Runs only the checks that the change can
/// affect.
///
/// `before` is the mesh of `base`, or was [made](Mesh::new) from it. `after` was made from `before`.
pub fn validate_affected(
    changed: &[ParsedResource],
    base: &Dependents,
    [before, after]: [&Mesh; 2],
) -> ValidationResult {
    run_checks(changed, [before, after], &base.affected(after), &base.trust_domain)
}

/// The errors and the warnings of a resource by itself: those of its fields, and whether a proxy can load it.
pub fn validate_alone(parsed: &ParsedResource) -> [Vec<Diagnostic>; 2] {
    let [mut errors, warnings] = parsed.validate();
    if errors.is_empty() {
        errors.extend(load_error(&parsed.resource).map(|error| parsed.origin.locate(error)));
    }
    [errors, warnings]
}

fn run_checks(
    changed: &[ParsedResource],
    [before, after]: [&Mesh; 2],
    targets: &BTreeSet<CheckTarget>,
    trust_domain: &TrustDomain,
) -> ValidationResult {
    let origins: BTreeMap<&Id, &Origin> = changed.iter().map(|parsed| (&parsed.resource.id, &parsed.origin)).collect();
    // The checks run on both configurations, because a mesh may already be broken: a change is rejected only for the
    // errors that it adds. Suggestions search the whole mesh, so only the run that users see computes them.
    let earlier = References::default().check(&Translator::new(before), trust_domain, targets);
    let now = References::with_suggestions().check(&Translator::new(after), trust_domain, targets);
    // A field that was broken before stays the old error, even if its message now names another resource.
    let caused = |now: Vec<FieldError>, earlier: &[FieldError]| {
        let known: BTreeSet<_> = earlier.iter().map(|error| (&error.id, &error.field)).collect();
        let is_caused =
            |error: &FieldError| origins.contains_key(&error.id) || !known.contains(&(&error.id, &error.field));
        // Several checks can find the same error.
        let mut seen = BTreeSet::new();
        let errors = now.into_iter().filter(is_caused).map(|error| located(error, &origins));
        errors.filter(|diagnostic| seen.insert(diagnostic.clone())).collect::<Vec<_>>()
    };
    let refused = caused(now.refusals(), &earlier.refusals());
    // Warnings about other resources would repeat on every apply. Their authors saw them when they applied those.
    let own_warnings = now.warnings.into_iter().filter(|warning| origins.contains_key(&warning.id));
    let unprotected_hosts = unprotected_hosts::warnings(&before.snapshot, &after.snapshot);
    let mtls_conflicts = mtls_conflicts::warnings(changed, before, after);
    let mut result = ValidationResult {
        // Only conflicts reject a change. A missing or shadowed resource is normal while a tool applies files one by
        // one.
        errors: caused(now.conflicts, &earlier.conflicts),
        unresolved: [caused(now.unresolved, &earlier.unresolved), caused(now.shadowed, &earlier.shadowed), refused]
            .concat(),
        warnings: own_warnings
            .chain(unprotected_hosts)
            .chain(mtls_conflicts)
            .chain(mesh_wide_mtls::warning(&before.snapshot, &after.snapshot))
            .map(|warning| located(warning, &origins))
            .collect(),
    };
    for parsed in changed {
        let [errors, warnings] = validate_alone(parsed);
        result.errors.extend(errors);
        result.warnings.extend(warnings_in(after, parsed, warnings));
        let conflicts = shared_proxies::errors(&parsed.resource, &before.snapshot, &after.snapshot);
        result.errors.extend(conflicts.into_iter().map(|error| parsed.origin.locate(error)));
        let peer_edit = peer_edits::warning(&parsed.resource, &before.snapshot, &after.snapshot);
        result.warnings.extend(peer_edit.map(|warning| parsed.origin.locate(warning)));
    }
    result
}

/// The warnings that hold for as long as a resource is in `mesh`, apart from those about its references. `own`: the
/// warnings about the resource by itself.
fn warnings_in(mesh: &Mesh, parsed: &ParsedResource, mut own: Vec<Diagnostic>) -> Vec<Diagnostic> {
    let resource = &parsed.resource;
    // A ConfigMap that is validated alone is reported as having no effect. That warning is dropped if an Ingress or its
    // class reads it.
    let is_read = || reads_config_map(&mesh.snapshot, &resource.id);
    own.retain(|warning| warning.code != Some(resources::Code::NoEffect) || !is_read());
    let others = proxyless::warnings(&resource.id, &mesh.snapshot)
        .into_iter()
        .chain(unmatched_selectors::warning(resource, &mesh.snapshot))
        .chain(empty_subsets::warnings(resource, mesh));
    own.extend(others.map(|warning| parsed.origin.locate(warning)));
    own
}

/// Adds the line of the source, if the resource is among the changed ones.
fn located(error: FieldError, origins: &BTreeMap<&Id, &Origin>) -> Diagnostic {
    origins.get(&error.id).copied().unwrap_or(&Origin::default()).locate(error)
}

#[cfg(test)]
mod tests;
