//! A YAML document as a tree with line numbers. JSON is valid YAML, and parsed in the same way.
//!
//! - Size, depth, anchors and aliases of a source are limited.
//! - A map may have a key twice, until [`Node::remove_duplicate_keys`].

use std::{borrow::Cow, collections::HashMap, fmt};

use serde::{
    de,
    de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor},
};
use serde_saphyr::{DuplicateKeyPolicy, Error, Spanned, budget::BudgetBreach};

/// The largest source, in bytes.
const SOURCE_BYTES_MAX: usize = 32 << 20;
/// Maximum number of documents of a source.
const DOCUMENTS_MAX: usize = 100_000;
/// Maximum number of keys and values of a source.
const NODES_MAX: usize = 4_000_000;
/// The estimated memory of one key or value, in bytes.
const NODE_BYTES: usize = 100;
/// The memory of a document or of a map in a list, about. It is decoded into a struct with all fields, even if it is
/// empty.
const ITEM_BYTES: usize = 1_000;
/// Maximum number of anchors, and of aliases, of a source.
const ALIASES_MAX: usize = 1_000;
/// The deepest nesting of lists and maps. API fields need about 12 levels.
const DEPTH_MAX: usize = 40;
/// The longest name of a field, a resource or a source in a diagnostic. Each of thousands of diagnostics may have a
/// copy of it.
pub(crate) const NAME_BYTES_MAX: usize = 1024;
/// Maximum number of duplicate keys that one document reports.
const DUPLICATES_MAX: usize = 50;
/// Characters of a string in an error message.
const SHOWN_MAX: usize = 60;

/// A value, and the line where it starts, from 1; 0 if unknown.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    pub(crate) line: u32,
    pub(crate) value: Value,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Null,
    Bool(bool),
    Integer(i64),
    Float(f64),
    String(String),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

/// A key with its value, and the line of the key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry {
    pub(crate) line: u32,
    pub(crate) key: String,
    pub(crate) node: Node,
}

/// An error in a document.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DocumentIssue {
    pub(crate) line: u32,
    pub(crate) field: String,
    pub(crate) message: String,
    pub(crate) suggestion: String,
    /// The field is valid, but has no effect here.
    pub(crate) is_warning: bool,
}

/// A field's JSON name from its protobuf name: `host_redirect` is `hostRedirect`.
pub(crate) fn camel_case(name: &str) -> Cow<'_, str> {
    if !name.contains('_') {
        return Cow::Borrowed(name);
    }
    let mut words = name.split('_');
    let mut camel = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        camel.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        camel.push_str(letters.as_str());
    }
    Cow::Owned(camel)
}

/// Why a source cannot be parsed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SyntaxError {
    pub(crate) line: u32,
    /// What follows "the file" in a sentence.
    pub(crate) message: String,
}

impl SyntaxError {
    fn too_large(limit: usize, unit: &str) -> Self {
        Self { line: 0, message: format!("has more than {limit} {unit}: split it into several") }
    }

    fn beyond_budget() -> Self {
        Self {
            line: 0,
            message: "takes too much memory to decode: apply fewer or smaller resources at once".to_owned(),
        }
    }

    fn of(error: &Error, nodes_max: usize) -> Self {
        match error {
            Error::Budget { breach: BudgetBreach::Documents { .. }, .. } => Self::too_large(DOCUMENTS_MAX, "documents"),
            Error::Budget { breach: BudgetBreach::Nodes { .. } | BudgetBreach::Events { .. }, .. } => {
                if nodes_max < NODES_MAX {
                    Self::beyond_budget()
                } else {
                    Self::too_large(NODES_MAX, "keys and values")
                }
            }
            Error::Budget { breach: BudgetBreach::Aliases { .. } | BudgetBreach::Anchors { .. }, .. } => {
                Self::too_large(ALIASES_MAX, "anchors or aliases")
            }
            _ => Self {
                line: error.location().map_or(0, |location| line(location.line())),
                message: format!("is not valid YAML: {error}"),
            },
        }
    }
}

impl Node {
    /// Parses the documents of a source. Empty documents are omitted.
    pub(crate) fn documents(text: &str) -> Result<Vec<Self>, SyntaxError> {
        Self::documents_within(text, usize::MAX).map(|(documents, _)| documents)
    }

    /// As [`Self::documents`], if decoding the documents takes at most `bytes_max` of memory. Also returns that
    /// estimate.
    pub(crate) fn documents_within(text: &str, bytes_max: usize) -> Result<(Vec<Self>, usize), SyntaxError> {
        let nodes_max = NODES_MAX.min(bytes_max / NODE_BYTES);
        if text.len() > SOURCE_BYTES_MAX {
            return Err(SyntaxError::too_large(SOURCE_BYTES_MAX >> 20, "MiB"));
        }
        let options = serde_saphyr::options! {
            strict_booleans: true,
            duplicate_keys: DuplicateKeyPolicy::PassThrough,
            emit_comments: false,
            with_snippet: false,
            budget: serde_saphyr::budget! {
                max_depth: DEPTH_MAX,
                flow_nesting_limit: DEPTH_MAX,
                max_aliases: ALIASES_MAX,
                max_anchors: ALIASES_MAX,
                max_documents: DOCUMENTS_MAX,
                max_nodes: nodes_max,
                max_events: 2 * (NODES_MAX + DOCUMENTS_MAX),
            },
            alias_limits: serde_saphyr::alias_limits! {
                max_total_replayed_events: 100_000,
                max_replay_stack_depth: 16,
            },
        };
        let documents: Vec<Self> = serde_saphyr::from_multiple_with_options(text, options)
            .map_err(|error| SyntaxError::of(error.without_snippet(), nodes_max))?;
        let bytes = documents.iter().map(Self::decoded_item_bytes).sum();
        if bytes > bytes_max {
            return Err(SyntaxError::beyond_budget());
        }
        Ok((documents, bytes))
    }

    fn decoded_bytes(&self) -> usize {
        let of_children = match &self.value {
            Value::List(items) => items.iter().map(Self::decoded_item_bytes).sum(),
            Value::Map(entries) => {
                entries.iter().map(|entry| NODE_BYTES + entry.key.len() + entry.node.decoded_bytes()).sum()
            }
            Value::String(text) => text.len(),
            _ => 0,
        };
        NODE_BYTES + of_children
    }

    fn decoded_item_bytes(&self) -> usize {
        self.decoded_bytes() + if matches!(self.value, Value::Map(_) | Value::Null) { ITEM_BYTES } else { 0 }
    }

    /// Keeps the last of a map's equal keys, as kubectl does. Returns an issue for each key that it drops.
    pub(crate) fn remove_duplicate_keys(&mut self) -> Vec<DocumentIssue> {
        let mut issues = Vec::new();
        self.remove_duplicates_into(&mut issues);
        issues
    }

    fn remove_duplicates_into(&mut self, issues: &mut Vec<DocumentIssue>) {
        match &mut self.value {
            Value::List(items) => items.iter_mut().for_each(|item| item.remove_duplicates_into(issues)),
            Value::Map(entries) => {
                let last: HashMap<_, _> = entries.iter().enumerate().map(|(at, entry)| (&*entry.key, at)).collect();
                let winners: Vec<_> = entries.iter().map(|entry| last[&*entry.key]).collect();
                let dropped = entries.iter().zip(&winners).enumerate().filter(|(at, (_, winner))| at != *winner);
                for (_, (entry, winner)) in dropped.take(DUPLICATES_MAX.saturating_sub(issues.len())) {
                    let message = format!(
                        "duplicate key {:?}: line {} replaces its value",
                        truncated(&entry.key),
                        entries[*winner].line
                    );
                    let suggestion = "keep one".to_owned();
                    issues.push(DocumentIssue { line: entry.line, message, suggestion, ..DocumentIssue::default() });
                }
                let mut is_last = winners.iter().enumerate().map(|(at, winner)| at == *winner);
                entries.retain(|_| is_last.next() == Some(true));
                for entry in entries {
                    entry.node.remove_duplicates_into(issues);
                }
            }
            _ => {}
        }
    }

    /// The entry with this key, if the value is a map that has it.
    pub(crate) fn get(&self, key: &str) -> Option<&Entry> {
        match &self.value {
            Value::Map(entries) => entries.iter().find(|entry| entry.key == key),
            _ => None,
        }
    }

    /// The value, if it is a string.
    pub(crate) fn text(&self) -> Option<&str> {
        match &self.value {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    /// Describes the value in an error message. Of a string, only the beginning: it may be a private key.
    pub(crate) fn describe(&self) -> String {
        match &self.value {
            Value::Null => "null".to_owned(),
            Value::Bool(value) => format!("the boolean {value}"),
            Value::Integer(value) => format!("the number {value}"),
            Value::Float(value) => format!("the number {value}"),
            Value::String(text) => format!("the string {:?}", truncated(text)),
            Value::List(_) => "a list".to_owned(),
            Value::Map(_) => "a map".to_owned(),
        }
    }

    /// The line of the field at `path`, for example `spec.http[0].route`. If it does not exist, that of its closest
    /// parent.
    pub(crate) fn line_of(&self, path: &str) -> u32 {
        self.closest(path).1
    }

    /// The field at `path`, or its closest parent, with its line and the rest of the path.
    pub(super) fn closest<'a, 'p>(&'a self, path: &'p str) -> (&'a Self, u32, &'p str) {
        let mut node = self;
        let mut line = self.line;
        let mut rest = path;
        while !rest.is_empty() {
            rest = rest.strip_prefix('.').unwrap_or(rest);
            let Some((next, at, after)) = node.step(rest) else { break };
            (node, line, rest) = (next, at, after);
        }
        (node, line, rest)
    }

    /// Resolves the first segment of a path. Returns the child, its line, and the rest of the path.
    fn step<'a, 'p>(&'a self, path: &'p str) -> Option<(&'a Node, u32, &'p str)> {
        match &self.value {
            Value::List(items) => {
                let (index, after) = path.strip_prefix('[')?.split_once(']')?;
                let item = items.get(index.parse::<usize>().ok()?)?;
                Some((item, item.line, after))
            }
            // Keys such as labels may contain dots. Take the longest key that matches.
            Value::Map(entries) => {
                let is_match = |entry: &&Entry| {
                    let key = camel_case(&entry.key);
                    path.strip_prefix(&*key).is_some_and(|after| after.is_empty() || after.starts_with(['.', '[']))
                };
                let entry = entries.iter().filter(is_match).max_by_key(|entry| entry.key.len())?;
                let taken = camel_case(&entry.key).len();
                Some((&entry.node, entry.line, &path[taken..]))
            }
            _ => None,
        }
    }
}

fn line(line: u64) -> u32 {
    u32::try_from(line).unwrap_or(u32::MAX)
}

/// The beginning of a string's first line.
fn truncated(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    let line = line.split_once("PRIVATE KEY").map_or(line, |(before, _)| before);
    let mut shown: String = line.chars().take(SHOWN_MAX).collect();
    if shown.len() < text.len() {
        shown.push('…');
    }
    shown
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let spanned = Spanned::<Value>::deserialize(deserializer)?;
        Ok(Self { line: line(spanned.referenced.line()), value: spanned.value })
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: de::Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        Value::deserialize(deserializer)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Integer(value))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Value, E> {
        i64::try_from(value).map(Value::Integer).map_err(|_| E::custom(format_args!("the number {value} is too large")))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Float(value))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element()? {
            items.push(item);
        }
        Ok(Value::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<Spanned<Key>>()? {
            let node = map.next_value::<Node>()?;
            let line = match line(key.referenced.line()) {
                0 => node.line,
                known => known,
            };
            entries.push(Entry { line, key: key.value.0, node });
        }
        Ok(Value::Map(entries))
    }
}

/// The key of a map. Numbers and booleans are converted to strings.
struct Key(String);

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(text) => Ok(Self(text)),
            Value::Integer(value) => Ok(Self(value.to_string())),
            Value::Float(value) => Ok(Self(value.to_string())),
            Value::Bool(value) => Ok(Self(value.to_string())),
            Value::Null | Value::List(_) | Value::Map(_) => Err(de::Error::custom("a key must be a string")),
        }
    }
}
