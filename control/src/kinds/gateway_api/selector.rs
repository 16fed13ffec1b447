//! The namespaces from which a listener takes routes, or a Gateway takes listeners.

use crate::{
    kinds::{label_selector::LabelSelector, namespace},
    mesh::Snapshot,
    model::field::{choice, message},
    validate::Check,
};

message! {
    Namespaces {
        from: Option<FromNamespaces>,
        selector: Option<LabelSelector>,
    }
}

choice! {
    FromNamespaces { Same = "Same", All = "All", Selector = "Selector", None = "None", }
}

impl Namespaces {
    /// Whether a resource of the namespace `own` admits the namespace `other`. `default` stands for an unset `from`.
    pub(super) fn admit(&self, default: FromNamespaces, own: &str, other: &str, snapshot: &Snapshot) -> bool {
        match self.from.unwrap_or(default) {
            FromNamespaces::Same => own == other,
            FromNamespaces::All => true,
            FromNamespaces::None => false,
            FromNamespaces::Selector => {
                self.selector.as_ref().is_some_and(|selector| selector.selects(&namespace::labels(snapshot, other)))
            }
        }
    }

    pub(super) fn validate(&self, check: &mut Check, field: &str) {
        let field = format!("{field}.selector");
        match (&self.selector, self.from == Some(FromNamespaces::Selector)) {
            (None, false) => {}
            (None, true) => check.warn(field, "without a selector, no namespace is selected", "add one"),
            (Some(_), false) => check.warn(field, "the selector has no effect", "set from: Selector"),
            (Some(selector), true) => selector.validate(check, &field),
        }
    }
}
