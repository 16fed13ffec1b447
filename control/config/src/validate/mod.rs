//! Validates a change of the configuration before it is stored.
//!
//! - Each changed resource is checked by itself. Then all references are checked that the change can affect.
//! - A change is refused only for mistakes that it causes, not for references that were broken before.
//! - A valid configuration compiles to resources that Envoy accepts.

mod dependents;
#[cfg(test)]
mod documentation;
mod references;

use std::collections::{BTreeMap, BTreeSet};

use resources::{Id, Issue, Origin, Parsed, Problem, Resource};
use types::TrustDomain;

use crate::mesh::{Mesh, Snapshot};
use references::Subject;

pub use dependents::Dependents;
pub(crate) use references::References;

/// The result of validating a change.
#[derive(Debug, Default)]
pub struct Verdict {
    /// Why the change is refused.
    pub problems: Vec<Problem>,
    /// What the changed resources say without effect, or with another one than it seems.
    pub warnings: Vec<Problem>,
    /// The checked resources that refer to others, before or after the change.
    pub users: BTreeSet<Id>,
}

/// Validates the resources `changed`, which turn the configuration `before` into `after`. Checks all references.
pub(crate) fn validate(changed: &[Parsed], before: &Snapshot, after: &Snapshot, trust_domain: &TrustDomain) -> Verdict {
    let before = Mesh::new(before.clone(), None);
    let after = Mesh::new(after.clone(), Some(&before));
    let all = Subject::all(&before).chain(Subject::all(&after)).collect();
    verdict(changed, [&before, &after], &all, trust_domain)
}

/// The same as [`validate`], at the cost of only the checks that the change can affect.
pub fn validate_affected(changed: &[Parsed], before: &Dependents, after: Snapshot) -> Verdict {
    let after = Mesh::new(after, Some(&before.mesh));
    verdict(changed, [&before.mesh, &after], &before.affected(&after), &before.trust_domain)
}

fn verdict(
    changed: &[Parsed],
    [before, after]: [&Mesh; 2],
    subjects: &BTreeSet<Subject>,
    trust_domain: &TrustDomain,
) -> Verdict {
    let origins: BTreeMap<&Id, &Origin> = changed.iter().map(|parsed| (&parsed.resource.id, &parsed.origin)).collect();
    let (mut issues, mut warnings) = (Vec::new(), Vec::new());
    for parsed in changed {
        let [wrong, odd] = parsed.resource.validate();
        issues.extend(wrong);
        warnings.extend(odd);
    }
    let earlier = References::default().check(before, trust_domain, subjects);
    let now = References::with_suggestions().check(after, trust_domain, subjects);
    warnings.extend(now.warnings.into_iter().filter(|warning| origins.contains_key(&warning.id)));
    let known: BTreeSet<_> = earlier.issues.iter().map(Issue::key).collect();
    let is_new = |issue: &Issue| origins.contains_key(&issue.id) || !known.contains(&issue.key());
    for issue in now.issues.into_iter().filter(is_new) {
        let is_written = origins.contains_key(&issue.id);
        let may_wait = if is_written { issue.is_pending } else { earlier.issues.iter().any(|old| issue.follows(old)) };
        if may_wait { warnings.push(issue) } else { issues.push(issue) }
    }
    let users = now.used.keys().chain(earlier.used.keys()).cloned().collect();
    let mut problems = Vec::new();
    for issue in issues {
        // A stored resource that is broken because another one was deleted.
        let gone = earlier.used.get(&issue.id).into_iter().flatten().filter(|used| after.snapshot.get(used).is_none());
        let gone: Vec<_> =
            gone.filter(|_| !origins.contains_key(&issue.id)).map(|used| in_use(used, &issue.id)).collect();
        if gone.is_empty() { problems.push(problem(issue, &origins)) } else { problems.extend(gone) }
    }
    let mut seen = BTreeSet::new();
    problems.retain(|problem| seen.insert(problem.clone()));
    let dropped = changed.iter().flat_map(|parsed| parsed.warnings.iter().cloned());
    let warnings = warnings.into_iter().map(|warning| problem(warning, &origins)).chain(dropped).collect();
    Verdict { problems, warnings, users }
}

/// The problem of deleting a resource that `user` refers to.
fn in_use(deleted: &Id, user: &Id) -> Problem {
    Problem {
        message: format!("{user} refers to it"),
        suggestion: "delete that first, or both in one command".to_owned(),
        resource: deleted.to_string(),
        ..Problem::default()
    }
}

/// Checks each resource by itself, when others of the same call could not be read. Those that have `problems` are left out:
/// they lack the fields that could not be read.
pub fn validate_alone(changed: &[Parsed], problems: &[Problem]) -> Vec<Problem> {
    let is_whole = |parsed: &&Parsed| {
        let name = parsed.resource.id.to_string();
        !problems.iter().any(|problem| problem.resource == name)
    };
    let check = |parsed: &Parsed| {
        let [issues, _] = parsed.resource.validate();
        let problem = |issue: Issue| parsed.origin.problem(&issue.id, &issue.field, issue.message, issue.suggestion);
        issues.into_iter().map(problem).collect::<Vec<_>>()
    };
    changed.iter().filter(is_whole).flat_map(check).collect()
}

/// Validates a workload that registers itself.
pub fn validate_workload(workload: &Resource) -> Vec<Problem> {
    let [issues, _] = workload.validate();
    issues.into_iter().map(|issue| problem(issue, &BTreeMap::new())).collect()
}

/// Adds the line of the source, if the resource is among the changed ones.
fn problem(issue: Issue, origins: &BTreeMap<&Id, &Origin>) -> Problem {
    let Issue { id, field, message, suggestion, code, .. } = issue;
    match origins.get(&id) {
        Some(origin) => Problem { code, ..origin.problem(&id, &field, message, suggestion) },
        None => Problem { field, message, suggestion, resource: id.to_string(), ..Problem::default() },
    }
}

#[cfg(test)]
mod tests;
