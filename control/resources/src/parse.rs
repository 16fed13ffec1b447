//! Parses resources from YAML sources.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
};

use crate::{
    document::{self, Diagnostic, Finding, Node, Value},
    kinds::{FieldError, Id, Kind, Resource, other_kind, replacements},
};

/// The text of a file, and its name for error messages.
#[derive(Clone, Debug, Default)]
pub struct SourceText {
    /// The name of the file.
    pub name: String,
    /// YAML or JSON documents.
    pub text: String,
}

/// The document that a resource was parsed from. It gives errors that are found later their lines. The default is no document.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    source: Arc<SourceText>,
    document: Option<Arc<Node>>,
}

impl Origin {
    /// A diagnostic for a field of the document.
    pub fn diagnostic(&self, id: &impl Display, field: &str, message: String, suggestion: String) -> Diagnostic {
        Diagnostic {
            source: self.source.name.clone(),
            line: self.document.as_ref().map_or(0, |document| document::line_of(document, field, &self.source.text)),
            field: field.to_owned(),
            message,
            suggestion,
            resource: id.to_string(),
            code: None,
        }
    }

    /// Converts an error in the resource to a diagnostic.
    pub fn locate(&self, FieldError { id, field, message, suggestion, code }: FieldError) -> Diagnostic {
        Diagnostic { code, ..self.diagnostic(&id, &field, message, suggestion) }
    }

    /// The `resourceVersion` that the stored resource must still have. A document with a `uid` comes from Kubernetes, whose
    /// versions mean nothing here.
    pub fn expected_version(&self) -> Option<String> {
        let metadata = &self.document.as_ref()?.get("metadata")?.node;
        match &metadata.get("resourceVersion").filter(|_| metadata.get("uid").is_none())?.node.value {
            Value::String(version) if !version.is_empty() => Some(version.clone()),
            Value::Integer(version) => Some(version.to_string()),
            _ => None,
        }
    }
}

/// A resource with the document that it was parsed from.
#[derive(Clone, Debug)]
pub struct Parsed {
    /// What the document declares.
    pub resource: Resource,
    /// Where it was parsed.
    pub origin: Origin,
    /// About fields of the document that the resource lacks, since they have no effect.
    pub warnings: Vec<Diagnostic>,
}

impl From<Resource> for Parsed {
    fn from(resource: Resource) -> Self {
        Self { resource, origin: Origin::default(), warnings: Vec::new() }
    }
}

impl Parsed {
    /// Validates the resource by itself. Returns the errors, and the warnings.
    pub fn validate(&self) -> [Vec<Diagnostic>; 2] {
        let locate =
            |errors: Vec<FieldError>| errors.into_iter().map(|error| self.origin.locate(error)).collect::<Vec<_>>();
        let [errors, warnings] = self.resource.validate_write(self.origin.document.as_deref()).map(locate);
        [errors, [warnings, self.warnings.clone()].concat()]
    }
}

/// The documents of some sources.
#[derive(Debug, Default)]
pub struct Documents {
    /// The resources that could be parsed.
    pub parsed: Vec<Parsed>,
    /// Those with Kustomize's `$patch: delete`. They need no more than a name.
    pub deleted: Vec<Parsed>,
    /// A warning for each document of a kind that the mesh does not need.
    pub skipped: Vec<Diagnostic>,
    /// Why documents could not be parsed.
    pub errors: Vec<Diagnostic>,
}

impl Documents {
    /// Parses all documents of all sources.
    pub fn parse(sources: &[SourceText], default_namespace: &str) -> Self {
        let mut parser = Parser { default_namespace, found: Self::default() };
        for source in sources {
            parser.source(source);
        }
        parser.reject_duplicates();
        parser.found
    }

    /// All errors, if some documents could not be parsed: also those that the others have by themselves. Their
    /// references would only seem broken.
    pub fn all_errors(&self) -> Vec<Diagnostic> {
        // A resource with an error lacks the fields that could not be parsed.
        let incomplete: BTreeSet<_> = self.errors.iter().map(|diagnostic| &diagnostic.resource).collect();
        let complete = self.parsed.iter().filter(|parsed| !incomplete.contains(&parsed.resource.id.to_string()));
        let errors = complete.flat_map(|parsed| {
            let [errors, _] = parsed.validate();
            errors
        });
        self.errors.iter().cloned().chain(errors).collect()
    }
}

/// The resources of all sources that could be parsed, and all errors.
pub fn parse(sources: &[SourceText], default_namespace: &str) -> (Vec<Parsed>, Vec<Diagnostic>) {
    let Documents { parsed, errors, .. } = Documents::parse(sources, default_namespace);
    (parsed, errors)
}

struct Parser<'a> {
    default_namespace: &'a str,
    found: Documents,
}

impl Parser<'_> {
    fn source(&mut self, source: &SourceText) {
        match Node::documents(&source.text) {
            Ok(documents) => {
                let source = Arc::new(source.clone());
                for document in documents {
                    self.document(&source, document);
                }
            }
            Err(error) => {
                let line = error.line;
                let message = format!("the file {}", error.message);
                self.found.errors.push(Diagnostic {
                    source: source.name.clone(),
                    line,
                    message,
                    ..Diagnostic::default()
                });
            }
        }
    }

    fn document(&mut self, source: &Arc<SourceText>, document: Node) {
        if document.value == Value::Null {
            return;
        }
        let text = |field| document.get(field).and_then(|entry| entry.node.text()).unwrap_or_default();
        if text("kind") == "List" {
            return self.list(source, &document);
        }
        if let Some(other) = other_kind(text("apiVersion"), text("kind")) {
            let label = label(text("kind"), &document, self.default_namespace);
            let line = document.line_of("kind");
            let message = other.message(&label);
            let suggestion = replacements(text("kind"), &document);
            let finding = Finding { line, field: "kind".to_owned(), message, suggestion, ..Finding::default() };
            let list = if other.is_ignored { &mut self.found.skipped } else { &mut self.found.errors };
            return list.push(diagnostic(source, &label, finding));
        }
        match kind_of(&document) {
            Ok(kind) => self.resource(source, kind, document),
            Err(finding) => self.reject(source, "", finding),
        }
    }

    /// Parses the items of Kubernetes' `v1 List`.
    fn list(&mut self, source: &Arc<SourceText>, list: &Node) {
        let Some(items) = list.get("items") else { return };
        if let Value::List(documents) = &items.node.value {
            return documents.iter().for_each(|document| self.document(source, document.clone()));
        }
        let message = format!("expected a list, found {}", items.node.describe());
        let finding = Finding { line: items.line, field: "items".to_owned(), message, ..Finding::default() };
        self.reject(source, "", finding);
    }

    fn resource(&mut self, source: &Arc<SourceText>, kind: Kind, mut document: Node) {
        let is_deleted = take_deletion(&mut document);
        let mut findings = Vec::new();
        let resource = Resource::decode(kind, &document, self.default_namespace, &mut findings);
        let label = label(kind.name(), &document, self.default_namespace);
        let (warnings, errors): (Vec<_>, Vec<_>) = findings.into_iter().partition(|finding| finding.is_warning);
        for finding in errors {
            self.reject(source, &label, finding);
        }
        if let Some(resource) = resource {
            let origin = Origin { source: source.clone(), document: Some(Arc::new(document)) };
            let warnings = warnings.into_iter().map(|finding| diagnostic(source, &label, finding)).collect();
            let list = if is_deleted { &mut self.found.deleted } else { &mut self.found.parsed };
            list.push(Parsed { resource, origin, warnings });
        }
    }

    fn reject(&mut self, source: &SourceText, resource: &str, finding: Finding) {
        self.found.errors.push(diagnostic(source, resource, finding));
    }

    /// A call must not contain the same resource twice.
    fn reject_duplicates(&mut self) {
        let mut first = BTreeMap::<&Id, &Origin>::new();
        for Parsed { resource, origin, .. } in self.found.parsed.iter().chain(&self.found.deleted) {
            let Some(earlier) = first.insert(&resource.id, origin) else { continue };
            let at = format!(
                "{}, line {}",
                earlier.source.name,
                earlier.document.as_ref().map_or(0, |document| document.line)
            );
            let message = format!("{} is also in {at}", resource.id);
            let suggestion = "keep one of them".to_owned();
            self.found.errors.push(origin.diagnostic(&resource.id, "metadata.name", message, suggestion));
        }
    }
}

/// Removes `$patch: delete`. Returns whether the document had it.
fn take_deletion(document: &mut Node) -> bool {
    let Value::Map(entries) = &mut document.value else { return false };
    let found = entries.iter().position(|entry| entry.key == "$patch" && entry.node.text() == Some("delete"));
    found.map(|index| entries.remove(index)).is_some()
}

fn diagnostic(source: &SourceText, resource: &str, finding: Finding) -> Diagnostic {
    let Finding { line, field, message, suggestion, .. } = finding;
    Diagnostic {
        source: source.name.clone(),
        line,
        field,
        message,
        suggestion,
        resource: resource.to_owned(),
        code: None,
    }
}

/// The kind and name of a document for error messages. The name may be missing.
fn label(kind: &str, document: &Node, default_namespace: &str) -> String {
    let metadata = document.get("metadata");
    let field = |name| metadata.and_then(|metadata| metadata.node.get(name)).and_then(|entry| entry.node.text());
    match field("name") {
        Some(name) if Kind::named(kind).any(|kind| !kind.is_namespaced()) => format!("{kind} {name}"),
        Some(name) => format!("{kind} {}/{name}", field("namespace").unwrap_or(default_namespace)),
        None => kind.to_owned(),
    }
}

fn kind_of(document: &Node) -> Result<Kind, Finding> {
    if !matches!(document.value, Value::Map(_)) {
        let message = format!("expected a resource, found {}", document.describe());
        return Err(Finding { line: document.line, message, ..Finding::default() });
    }
    let text = |field: &str| {
        let (line, message) = match document.get(field) {
            None => (document.line, format!("a resource needs the field {field:?}")),
            Some(entry) => match entry.node.text() {
                Some(text) => return Ok(text),
                None => (entry.line, format!("expected a string, found {}", entry.node.describe())),
            },
        };
        Err(Finding { line, field: field.to_owned(), message, ..Finding::default() })
    };
    let api_version = text("apiVersion")?;
    let kind = text("kind")?;
    Kind::of_document(api_version, kind).map_err(|unknown| Finding {
        line: document.line_of(unknown.field),
        field: unknown.field.to_owned(),
        message: unknown.message,
        suggestion: unknown.suggestion,
        is_warning: false,
    })
}

#[cfg(test)]
mod tests;
