//! The stages that a resource of any kind passes: decoding, normalization and validation.

use super::{
    FieldError, Id, Kind, Resource, ResourceCheck, authorization_policy, empty_fields, normalize::normalize, redaction,
    strings, traffic_extension,
};
use crate::document::{DocumentIssue, Node};

impl Resource {
    /// Decodes a document of `kind`. Errors are added to `issues`.
    pub(crate) fn decode(
        kind: Kind,
        node: &Node,
        default_namespace: &str,
        issues: &mut Vec<DocumentIssue>,
    ) -> Option<Self> {
        let (metadata, mut spec) = kind.decode(node, issues)?;
        normalize(&mut spec, &metadata.annotations);
        let namespace = if metadata.namespace.is_empty() { default_namespace.to_owned() } else { metadata.namespace };
        let id = Id::new(kind, &namespace, &metadata.name);
        Some(Self { id, labels: metadata.labels, annotations: metadata.annotations, spec })
    }

    /// Validates it by itself. Returns the errors, and the warnings.
    pub fn validate(&self) -> [Vec<FieldError>; 2] {
        let mut check = ResourceCheck::new(&self.id);
        check.metadata(&self.labels);
        match self.id.kind {
            Kind::AuthorizationPolicy => authorization_policy::validate_dry_run(self, &mut check),
            Kind::TrafficExtension => traffic_extension::validate_on_error(self, &mut check),
            _ => {}
        }
        self.spec.validate(&mut check);
        check.into_errors_and_warnings()
    }

    /// Like [`Self::validate`], with the rules that apply only to a write. A stored resource that breaks them stays in
    /// effect.
    pub(crate) fn validate_write(&self, document: Option<&Node>) -> [Vec<FieldError>; 2] {
        let [errors, warnings] = self.validate();
        let mut check = ResourceCheck::new(&self.id);
        redaction::validate(self, &mut check);
        let [placeholders, _] = check.into_errors_and_warnings();
        if !placeholders.is_empty() {
            return [placeholders, warnings];
        }
        // Skip the generic checks if the kind's own validation has failed, since its errors are more helpful.
        if !errors.is_empty() {
            return [errors, warnings];
        }
        let mut check = ResourceCheck::new(&self.id);
        strings::validate(self, &mut check);
        if let Some(document) = document {
            empty_fields::validate(self, document, &mut check);
        }
        let [errors, _] = check.into_errors_and_warnings();
        [errors, warnings]
    }
}
