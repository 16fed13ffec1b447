//! Kubernetes' `LabelSelector`.

use std::collections::BTreeMap;

use super::check::Check;
use crate::{
    document::field::{choice, message},
    host::selects,
};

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

impl LabelSelector {
    pub fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        selects(&self.match_labels, labels) && self.match_expressions.iter().all(|one| one.holds(labels))
    }

    pub(super) fn validate(&self, check: &mut Check, field: &str) {
        check.labels(format_args!("{field}.matchLabels"), &self.match_labels);
        for (index, requirement) in self.match_expressions.iter().enumerate() {
            requirement.validate(check, &format!("{field}.matchExpressions[{index}]"));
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
