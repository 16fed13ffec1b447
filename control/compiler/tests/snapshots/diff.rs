//! The structural difference of two JSON values.
//!
//! - `+KEY` is new. A key without that sign has changed, or has the value `(removed)`.
//! - The key of a message in a list is its name, or else its position.
//! - A list whose keys have changed shows all of them, in their new order.

use serde_json::{Map, Value, json};

pub(crate) const REMOVED: &str = "(removed)";

/// `None` if both are equal.
pub(crate) fn diff(before: &Value, after: &Value) -> Option<Value> {
    (before != after).then(|| match (before, after) {
        (Value::Object(before), Value::Object(after)) => of_maps(before, after),
        (Value::Array(before), Value::Array(after)) if before.iter().chain(after).all(Value::is_object) => {
            of_lists(&keyed(before), &keyed(after))
        }
        _ => after.clone(),
    })
}

fn of_maps(before: &Map<String, Value>, after: &Map<String, Value>) -> Value {
    changes(before, after).into_iter().filter_map(|(key, change)| Some((key, change?))).collect()
}

fn of_lists(before: &Map<String, Value>, after: &Map<String, Value>) -> Value {
    if before.keys().eq(after.keys()) {
        return of_maps(before, after);
    }
    let item = |(key, change): (String, Option<Value>)| match change {
        Some(change) => json!({key: change}),
        None => json!(key),
    };
    changes(before, after).into_iter().map(item).collect()
}

/// Each key of either map, with its change if it has one.
fn changes(before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<(String, Option<Value>)> {
    let present = after.iter().map(|(key, value)| match before.get(key) {
        Some(old) => (key.clone(), diff(old, value)),
        None => (format!("+{key}"), Some(value.clone())),
    });
    let removed = before.keys().filter(|key| !after.contains_key(*key));
    present.chain(removed.map(|key| (key.clone(), Some(json!(REMOVED))))).collect()
}

/// The second item with a name has the key `NAME(2)`.
fn keyed(items: &[Value]) -> Map<String, Value> {
    let mut keyed = Map::new();
    for (index, item) in items.iter().enumerate() {
        let count = items[..=index].iter().filter(|other| other["name"] == item["name"]).count();
        let mut fields = item.as_object().unwrap().clone();
        let key = match fields.shift_remove("name").as_ref().and_then(Value::as_str) {
            Some(name) if count == 1 => name.to_owned(),
            name => format!("{}({count})", name.unwrap_or_default()),
        };
        keyed.insert(key, fields.into());
    }
    keyed
}

#[test]
fn order_duplicates_and_removals_are_visible() {
    let before = json!([{"name": "a", "x": 1}, {"name": "b"}]);
    for (after, expected) in [
        (json!([{"name": "b"}, {"name": "a", "x": 1}]), json!(["b", "a"])),
        (json!([{"name": "b"}, {"name": "b"}]), json!(["b", {"+b(2)": {}}, {"a": REMOVED}])),
        (json!([{"name": "a", "y": 2}, {"name": "b"}]), json!({"a": {"+y": 2, "x": REMOVED}})),
    ] {
        assert_eq!(diff(&before, &after), Some(expected));
    }
}
