//! `-l`, kubectl's equality-based label selector.

use client::mesh::Resource;
use serde_json::Value;

/// A name and a value.
pub(super) type Label = (String, String);

/// Parses `NAME=VALUE` or `NAME==VALUE`.
pub(super) fn parse(text: &str) -> Result<Label, &'static str> {
    let pair = text.split_once("==").or_else(|| text.split_once('='));
    let (name, value) = pair.filter(|(name, _)| !name.is_empty() && !name.ends_with('!')).ok_or("use NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Whether the resource has all labels of the selector.
pub(super) fn selects(selector: &[Label], resource: &Resource) -> bool {
    if selector.is_empty() {
        return true;
    }
    let document: Value = serde_json::from_str(&resource.json).unwrap_or_default();
    selector.iter().all(|(name, value)| document["metadata"]["labels"][name] == **value)
}
