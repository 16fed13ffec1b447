//! The namespaces from which a listener takes routes, or a Gateway takes listeners.

use crate::{
    document::field::{choice, message},
    kinds::{check::Check, label_selector::LabelSelector},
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
