//! YAML that is embedded in a string of another document, such as `data.mesh` of a `ConfigMap`.

use serde::de::DeserializeOwned;

use super::{
    DocumentIssue, Node,
    decode::{Schema, decode},
    node::Value,
    unsupported::Unsupported,
};

/// The limit on the estimated memory of one embedded document. A large `MeshConfig` takes a hundredth of the limit.
const DECODED_BYTES_MAX: usize = 16 << 20;

/// Parses the document in `text`. Returns its value, unless a part of it has the wrong type, and all errors. An empty
/// text has the default value.
pub(crate) fn decode_text<T: DeserializeOwned + Default>(
    text: &str,
    unsupported: &'static [Unsupported],
) -> (Option<T>, Vec<DocumentIssue>) {
    let mut issues = Vec::new();
    let rejected = |message| (None, vec![DocumentIssue { message, ..DocumentIssue::default() }]);
    let mut documents = match Node::documents_within(text, DECODED_BYTES_MAX) {
        Ok((documents, _)) => documents,
        Err(error) => return rejected(format!("line {} of the embedded YAML {}", error.line, error.message)),
    };
    // Redaction parses this text, too, and must see all of its values.
    if let Some(duplicate) = documents.iter_mut().flat_map(Node::remove_duplicate_keys).next() {
        return rejected(format!("line {} of the embedded YAML has a {}", duplicate.line, duplicate.message));
    }
    let schema = Schema { allows_snake_case: true, unsupported: [unsupported, &[]], ignored: [&[], &[]] };
    match &documents[..] {
        [] => (Some(T::default()), issues),
        [document] if document.value == Value::Null => (Some(T::default()), issues),
        [document] => (decode(document, schema, &mut issues), issues),
        _ => rejected("the value has several YAML documents, but must have one".to_owned()),
    }
}

/// The line of the field at `path`, which may point into a string with YAML. `source` is the text of the whole file.
pub(crate) fn line_of(document: &Node, path: &str, source: &str) -> u32 {
    let (node, line, rest) = document.closest(path);
    let inside = node.text().filter(|_| !rest.is_empty() && starts_block(source, line));
    match inside.map(|text| Node::documents_within(text, DECODED_BYTES_MAX)) {
        Some(Ok((documents, _))) => documents.first().map_or(line, |inner| line.saturating_add(inner.line_of(rest))),
        _ => line,
    }
}

/// Whether a literal block scalar starts after this line, as after `mesh: |-`.
fn starts_block(source: &str, line: u32) -> bool {
    let line = usize::try_from(line).ok().and_then(|line| source.lines().nth(line.checked_sub(1)?));
    let line = line.and_then(|line| line.split(" #").next()).unwrap_or_default();
    line.trim_end().trim_end_matches(['-', '+']).trim_end_matches(|end: char| end.is_ascii_digit()).ends_with('|')
}
