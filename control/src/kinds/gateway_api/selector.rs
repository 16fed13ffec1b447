//! The namespaces from which a listener takes routes, or a Gateway takes listeners.

use std::collections::BTreeMap;

use crate::{
    kinds::namespace,
    mesh::{Snapshot, selects},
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

message! {
    /// All conditions must hold.
    LabelSelector {
        match_labels: BTreeMap<String, String>,
        match_expressions: Vec<LabelRequirement>,
    }
}

message! {
    LabelRequirement {
        key: String,
        operator: Option<Operator>,
        values: Vec<String>,
    }
}

choice! {
    Operator { In = "In", NotIn = "NotIn", Exists = "Exists", DoesNotExist = "DoesNotExist", }
}

impl Namespaces {
    /// Whether a resource of the namespace `own` admits the namespace `other`. `default` stands for an unset `from`.
    pub(super) fn admit(&self, default: FromNamespaces, own: &str, other: &str, snapshot: &Snapshot) -> bool {
        match self.from.unwrap_or(default) {
            FromNamespaces::Same => own == other,
            FromNamespaces::All => true,
            FromNamespaces::None => false,
            FromNamespaces::Selector => self.selector.as_ref().is_some_and(|selector| {
                let labels = namespace::labels(snapshot, other);
                selects(&selector.match_labels, &labels)
                    && selector.match_expressions.iter().all(|one| one.holds(&labels))
            }),
        }
    }

    pub(super) fn validate(&self, check: &mut Check, field: &str) {
        let field = format!("{field}.selector");
        match (&self.selector, self.from == Some(FromNamespaces::Selector)) {
            (None, false) => {}
            (None, true) => check.warn(field, "without a selector, no namespace is selected", "add one"),
            (Some(_), false) => check.warn(field, "the selector has no effect", "set from: Selector"),
            (Some(selector), true) => {
                check.labels(format_args!("{field}.matchLabels"), &selector.match_labels);
                for (index, requirement) in selector.match_expressions.iter().enumerate() {
                    requirement.validate(check, &format!("{field}.matchExpressions[{index}]"));
                }
            }
        }
    }
}

impl LabelRequirement {
    fn holds(&self, labels: &BTreeMap<String, String>) -> bool {
        let value = labels.get(&self.key);
        let is_listed = value.is_some_and(|value| self.values.contains(value));
        self.operator.is_some_and(|operator| match operator {
            Operator::In => is_listed,
            Operator::NotIn => !is_listed,
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
        })
    }

    fn validate(&self, check: &mut Check, field: &str) {
        if self.key.is_empty() || self.operator.is_none() {
            check.issue(field, "an expression needs a key and an operator", "");
        } else if matches!(self.operator, Some(Operator::In | Operator::NotIn)) == self.values.is_empty() {
            check.issue(field, "In and NotIn need values, and the other operators take none", "");
        }
    }
}
