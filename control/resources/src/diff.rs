//! The difference between two versions of a resource, field by field.

use std::collections::BTreeSet;

use proto::mesh::FieldChange;
use serde_json::Value;

/// The fields that name a resource. They are the same in all its versions.
const IDENTITY: [&str; 4] = ["apiVersion", "kind", "metadata.name", "metadata.namespace"];

/// The fields in which two documents differ. `None` is a resource that does not exist. Pass redacted documents: the
/// result quotes them.
pub fn diff(before: Option<&Value>, after: Option<&Value>) -> Vec<FieldChange> {
    let mut changes = Vec::new();
    compare("", before, after, &mut changes);
    changes.retain(|change| !IDENTITY.contains(&&*change.field));
    changes
}

fn compare(field: &str, before: Option<&Value>, after: Option<&Value>, changes: &mut Vec<FieldChange>) {
    if before == after {
        return;
    }
    let found = changes.len();
    let both = || before.into_iter().chain(after);
    if both().all(Value::is_object) {
        let names: BTreeSet<_> = both().filter_map(Value::as_object).flat_map(|fields| fields.keys()).collect();
        for name in names {
            let path = if field.is_empty() { name.clone() } else { format!("{field}.{name}") };
            compare(&path, before.and_then(|old| old.get(name)), after.and_then(|new| new.get(name)), changes);
        }
    } else if both().all(Value::is_array) {
        let [old, new] = [before, after].map(|list| list.and_then(Value::as_array).map_or(&[][..], Vec::as_slice));
        compare_lists(field, old, new, changes);
    } else if both().all(|value| value.as_str().is_some_and(|text| text.contains('\n'))) {
        // A multi-line string is an embedded document, such as the MeshConfig, so it is compared line by line.
        let [old, new] = [before, after].map(|text| text.and_then(Value::as_str).unwrap_or_default());
        let [old, new] = [old, new].map(|text| text.lines().map(Value::from).collect::<Vec<_>>());
        compare_lists(field, &old, &new, changes);
    }
    // An empty object or list differs from an absent one: `selector: {}` has an effect.
    if changes.len() == found {
        changes.push(replaced(field.to_owned(), before, after));
    }
}

/// Pairs the items between the common prefix and the common suffix. So one inserted route is one change, and a new
/// order, which decides what matches first, is never hidden.
fn compare_lists(field: &str, before: &[Value], after: &[Value], changes: &mut Vec<FieldChange>) {
    let prefix = before.iter().zip(after).take_while(|(old, new)| old == new).count();
    let [before, after] = [&before[prefix..], &after[prefix..]];
    let suffix = before.iter().rev().zip(after.iter().rev()).take_while(|(old, new)| old == new).count();
    let [before, after] = [before, after].map(|items| &items[..items.len() - suffix]);
    for offset in 0..before.len().max(after.len()) {
        let path = |item: &Value| match item["name"].as_str() {
            Some(name) => format!("{field}[name={name}]"),
            None => format!("{field}[{}]", prefix + offset),
        };
        match (before.get(offset), after.get(offset)) {
            (Some(old), Some(new)) if path(old) == path(new) => compare(&path(new), Some(old), Some(new), changes),
            (old, new) => {
                changes.extend(old.map(|item| replaced(path(item), old, None)));
                changes.extend(new.map(|item| replaced(path(item), None, new)));
            }
        }
    }
}

fn replaced(field: String, before: Option<&Value>, after: Option<&Value>) -> FieldChange {
    let [before, after] = [before, after].map(|value| value.map_or_default(Value::to_string));
    FieldChange { field, before, after }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(before: &str, after: &str) -> Vec<String> {
        let [before, after] =
            [before, after].map(|yaml| (!yaml.is_empty()).then(|| serde_saphyr::from_str::<Value>(yaml).unwrap()));
        let line = |FieldChange { field, before, after }| format!("{field}: {before}>{after}");
        diff(before.as_ref(), after.as_ref()).into_iter().map(line).collect()
    }

    #[test]
    fn each_difference_is_one_field() {
        let cases: [(&str, &str, &[&str]); 8] = [
            ("{a: 1}", "{a: 1}", &[]),
            ("{a: {b: 1, c: 2}}", "{a: {b: 3, d: 4}}", &["a.b: 1>3", "a.c: 2>", "a.d: >4"]),
            ("", "{kind: K, metadata: {name: n}, spec: {rules: [{}]}}", &["spec.rules[0]: >{}"]),
            ("{spec: {a: 1}}", "{spec: {a: 1, selector: {}}}", &["spec.selector: >{}"]),
            ("{l: [1, 3]}", "{l: [1, 2, 3]}", &["l[1]: >2"]),
            ("{l: [{name: a, w: 1}]}", "{l: [{name: a, w: 2}]}", &["l[name=a].w: 1>2"]),
            (r#"{t: "a\nb\nc"}"#, r#"{t: "a\nx\nc"}"#, &[r#"t[1]: "b">"x""#]),
            ("{a: [1]}", "{a: x}", &[r#"a: [1]>"x""#]),
        ];
        for (before, after, expected) in cases {
            assert_eq!(lines(before, after), expected, "{before} {after}");
        }
    }

    #[test]
    fn a_new_order_is_a_difference() {
        assert_eq!(lines("{l: [{name: a}, {name: b}]}", "{l: [{name: b}, {name: a}]}").len(), 4);
    }
}
