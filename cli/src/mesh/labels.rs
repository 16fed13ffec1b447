//! `-l`, kubectl's equality-based label selector.

/// A name and a value.
pub(super) type Label = (String, String);

/// Parses `NAME=VALUE` or `NAME==VALUE`.
pub(super) fn parse(text: &str) -> Result<Label, &'static str> {
    let pair = text.split_once("==").or_else(|| text.split_once('='));
    let (name, value) = pair.filter(|(name, _)| !name.is_empty() && !name.ends_with('!')).ok_or("use NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
