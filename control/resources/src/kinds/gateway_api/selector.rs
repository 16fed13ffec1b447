//! The namespaces from which a listener accepts routes, or a Gateway accepts listener sets.

use crate::{
    document::field::{enumeration, message},
    kinds::{check::ResourceCheck, label_selector::LabelSelector},
};

message! {
    /// Selects namespaces.
    Namespaces {
        /// Which namespaces are selected. Default: `Same` for routes, `None` for listener sets.
        from: Option<FromNamespaces>,
        /// With `from: Selector`, matches the labels of `Namespace` resources. Every namespace has the label
        /// `kubernetes.io/metadata.name`.
        selector: Option<LabelSelector>,
    }
}

enumeration! {
    /// Which namespaces are selected.
    FromNamespaces {
        /// Only the resource's own namespace.
        Same = "Same",
        /// Every namespace.
        All = "All",
        /// The namespaces that `selector` matches.
        Selector = "Selector",
        /// No namespace.
        None = "None",
    }
}

impl Namespaces {
    pub(super) fn validate(&self, check: &mut ResourceCheck, field: &str) {
        let field = format!("{field}.selector");
        match (&self.selector, self.from == Some(FromNamespaces::Selector)) {
            (None, false) => {}
            (None, true) => check.warn(field, "without a selector, no namespace is selected", "add one"),
            (Some(_), false) => check.warn(field, "the selector has no effect", "set from: Selector"),
            (Some(selector), true) => selector.validate(check, &field),
        }
    }
}
