//! Checks files without a server, as if they were the whole configuration.
//!
//! - Every error and warning of `mesh apply` is a message. [`lints`] adds what is valid, but probably not meant.
//! - Codes and levels are those of `istioctl analyze`.

mod lints;

use std::sync::Arc;

use proto::mesh;
use resources::{Code, Diagnostic, Documents, Parsed, Stored, kinds::config_map::DEFAULT_TRUST_DOMAIN};
use types::{Revision, TrustDomain};

use crate::{
    mesh::{Mesh, Snapshot},
    validate::validate,
    wire,
};

/// The severity of a [`Message`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Informational.
    Info,
    /// Something has no effect, or an unexpected one.
    Warning,
    /// The files are rejected, or traffic will fail.
    Error,
}

/// One result of [`analyze`].
#[derive(Clone, Debug)]
pub struct Message {
    /// Istio's code, such as `IST0101`.
    pub code: String,
    /// Its severity.
    pub level: Level,
    /// The location and the text.
    pub diagnostic: mesh::Diagnostic,
}

/// Checks the files. Returns the messages in the order of files and lines.
#[must_use]
pub fn analyze(sources: Vec<mesh::Source>, default_namespace: &str) -> Vec<Message> {
    let documents = Documents::parse(&wire::sources(sources), default_namespace);
    let [errors, warnings] = if documents.errors.is_empty() {
        check_together(&documents.parsed)
    } else {
        [documents.all_errors(), Vec::new()]
    };
    let errors = errors.into_iter().map(|diagnostic| (Level::Error, diagnostic));
    let warnings = warnings.into_iter().map(|warning| (warning.code.map_or(Level::Warning, level), warning));
    let mut all: Vec<_> =
        errors.chain(warnings).chain(documents.skipped.into_iter().map(|skipped| (Level::Info, skipped))).collect();
    all.sort_by(|(_, left), (_, right)| left.cmp(right));
    all.into_iter().map(|(level, diagnostic)| message(level, diagnostic)).collect()
}

/// The resources that the files declare, without their content. Documents that cannot be parsed are omitted.
#[must_use]
pub fn declared_resources(sources: Vec<mesh::Source>, default_namespace: &str) -> Vec<mesh::Resource> {
    let Documents { parsed, deleted, .. } = Documents::parse(&wire::sources(sources), default_namespace);
    parsed.iter().chain(&deleted).map(|parsed| wire::resource_name(&(&parsed.resource.id).into(), 0, 0)).collect()
}

/// The errors and the warnings of a mesh that consists of these resources.
fn check_together(parsed: &[Parsed]) -> [Vec<Diagnostic>; 2] {
    let revision = Revision::FIRST.next();
    let before = Snapshot::empty(Revision::FIRST);
    let mut after = Snapshot::empty(revision);
    for Parsed { resource, .. } in parsed {
        after.put(Arc::new(Stored::new(resource.clone(), revision, revision)));
    }
    let trust_domain =
        TrustDomain::parse(&after.mesh_config.trust_domain).or_else(|_| TrustDomain::parse(DEFAULT_TRUST_DOMAIN));
    let mut verdict = validate(parsed, &before, &after, &trust_domain.expect("the default trust domain is valid"));
    let mesh = Mesh::new(after, None);
    verdict.warnings.extend(parsed.iter().flat_map(|parsed| lints::check(&mesh, parsed)));
    [verdict.errors, [verdict.unresolved, verdict.warnings].concat()]
}

fn message(level: Level, diagnostic: Diagnostic) -> Message {
    let code = diagnostic.code.unwrap_or(if level == Level::Error { Code::Invalid } else { Code::SchemaWarning });
    Message { code: code.to_string(), level, diagnostic: wire::diagnostic(diagnostic) }
}

fn level(code: Code) -> Level {
    match code {
        Code::UndeclaredProtocol | Code::IneffectiveMatch => Level::Info,
        Code::UnreachableRule | Code::HostNotInGateway | Code::SchemaWarning | Code::UnknownRuleHost => Level::Warning,
        Code::NotFound
        | Code::Invalid
        | Code::ConflictingHosts
        | Code::ConflictingSidecars
        | Code::MultipleSidecarsWithoutSelectors
        | Code::PortRequired
        | Code::ConflictingGateways => Level::Error,
    }
}

#[cfg(test)]
mod tests;
