//! Reads Kubernetes objects as JSON, in which any field may be missing.

use serde_json::Value;

/// An object with those of `fields` that `object` has.
pub(crate) fn pick(object: &Value, fields: &[&str]) -> Value {
    let set = fields.iter().filter(|field| !object[**field].is_null());
    set.map(|field| (*field, object[*field].clone())).collect()
}

/// The string in a value. Empty if the value is no string.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The items of an array. Empty if the value is no array.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The keys and values of a map of strings, such as labels.
pub(crate) fn entries(value: &Value) -> impl Iterator<Item = (&str, &str)> {
    value.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), text(value)))
}

/// The item of a list that has this name.
pub(crate) fn named<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
    items(list).iter().find(|item| item["name"] == name)
}

/// Adds an item to a list, unless the list has one with the same name.
pub(crate) fn add_named(list: &mut Value, item: Value) {
    if !items(list).iter().any(|one| one["name"] == item["name"]) {
        *list = items(list).iter().cloned().chain([item]).collect();
    }
}
