//! Writes JSON in the style of YAML, in few lines. The result is for people, and nothing parses it.
//!
//! - A value that fits its line has flow style. Nested maps with one key each share a line: `a > b > c`.
//! - `$NAME` replaces the fields that `abbreviations.yaml` has under that name.
//! - A long value that repeats is written once with an anchor, and then as an alias.

use std::{mem::take, sync::LazyLock};

use serde_json::{Map, Value};

use crate::{mesh::PLACEHOLDERS, read};

const COLUMNS: usize = 120;
/// A shorter value is easier to read than its alias.
const ALIASED_BYTES_MIN: usize = 70;

static ABBREVIATIONS: LazyLock<Map<String, Value>> =
    LazyLock::new(|| serde_saphyr::from_str(&read("abbreviations.yaml")).unwrap());

#[derive(Clone, PartialEq)]
enum Node {
    Scalar(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
    Anchored(String, Box<Node>),
}

pub(crate) fn write(value: &Value) -> String {
    let mut root = Node::new(value);
    let mut repeated = Vec::new();
    root.find_repeated(&mut Vec::new(), &mut repeated);
    root.add_aliases(&repeated, &mut Vec::new());
    root.block(0).join("\n")
}

impl Node {
    fn new(value: &Value) -> Self {
        match value {
            Value::Array(items) => Self::List(items.iter().map(Self::new).collect()),
            Value::Object(fields) => Self::abbreviated(fields.iter().collect()),
            Value::String(text) => Self::Scalar(quoted(text)),
            _ => Self::Scalar(value.to_string()),
        }
    }

    fn abbreviated(mut fields: Vec<(&String, &Value)>) -> Self {
        let mut names = Vec::new();
        for (name, common) in ABBREVIATIONS.iter() {
            let common = common.as_object().unwrap();
            if common.iter().all(|field| fields.contains(&field)) {
                fields.retain(|(key, _)| !common.contains_key(*key));
                names.push(format!("${name}"));
            }
        }
        let own = fields.iter().map(|(key, value)| ((*key).clone(), Self::new(value)));
        match (!names.is_empty()).then(|| Self::Scalar(names.join(" "))) {
            Some(names) if fields.is_empty() => names,
            names => Self::Map(own.chain(names.map(|names| ("<<".to_owned(), names))).collect()),
        }
    }

    fn children(&mut self) -> Vec<&mut Self> {
        match self {
            Self::List(items) => items.iter_mut().collect(),
            Self::Map(fields) => fields.iter_mut().map(|(_, value)| value).collect(),
            Self::Scalar(_) | Self::Anchored(..) => Vec::new(),
        }
    }

    /// Collects values by their text in flow style. The parts of a repetition do not count again.
    fn find_repeated(&mut self, seen: &mut Vec<String>, repeated: &mut Vec<String>) {
        let text = self.flow();
        if seen.contains(&text) {
            repeated.push(text);
        } else if text.len() >= ALIASED_BYTES_MIN && !matches!(self, Self::Scalar(_)) {
            seen.push(text);
            for child in self.children() {
                child.find_repeated(seen, repeated);
            }
        }
    }

    fn add_aliases(&mut self, repeated: &[String], anchors: &mut Vec<String>) {
        let text = self.flow();
        if let Some(index) = anchors.iter().position(|anchor| *anchor == text) {
            *self = Self::Scalar(format!("*{}", index + 1));
            return;
        }
        let anchor = repeated.contains(&text).then(|| {
            anchors.push(text);
            format!("&{}", anchors.len())
        });
        for child in self.children() {
            child.add_aliases(repeated, anchors);
        }
        if let Some(anchor) = anchor {
            *self = Self::Anchored(anchor, Box::new(self.clone()));
        }
    }

    fn flow(&self) -> String {
        match self {
            Self::Scalar(text) => text.clone(),
            Self::List(items) => format!("[{}]", items.iter().map(Self::flow).collect::<Vec<_>>().join(", ")),
            Self::Map(fields) => {
                let fields: Vec<_> = fields.iter().map(|(key, value)| format!("{key}: {}", value.flow())).collect();
                format!("{{{}}}", fields.join(", "))
            }
            Self::Anchored(anchor, value) => format!("{anchor} {}", value.flow()),
        }
    }

    /// The lines of a list or a map in block style.
    fn block(&self, indent: usize) -> Vec<String> {
        let margin = " ".repeat(indent);
        match self {
            Self::List(items) => items.iter().flat_map(|item| item.lines(format!("{margin}-"), indent)).collect(),
            Self::Map(fields) => {
                fields.iter().flat_map(|(key, value)| value.lines(format!("{margin}{key}:"), indent)).collect()
            }
            Self::Scalar(_) | Self::Anchored(..) => unreachable!("`lines` writes these"),
        }
    }

    /// The lines of a value. `head` is the start of the first, with a key or a dash at the column `indent`.
    fn lines(&self, head: String, indent: usize) -> Vec<String> {
        let flow = self.flow();
        let is_word = |item: &Self| matches!(item, Self::Scalar(text) if text.len() < COLUMNS / 2);
        let below = |head: String, indent: usize| [vec![head], self.block(indent)].concat();
        match self {
            Self::Map(_) if indent == 0 => below(head, 2),
            _ if head.len() + flow.len() < COLUMNS || flow == "{}" => vec![format!("{head} {flow}")],
            Self::Anchored(anchor, value) => value.lines(format!("{head} {anchor}"), indent),
            Self::Scalar(_) => wrapped(head, flow.split(' '), indent + 2),
            Self::List(items) if items.iter().all(is_word) => {
                wrapped(head, flow.split_inclusive(", ").map(str::trim_end), indent + 2)
            }
            Self::List(_) => below(head, indent),
            Self::Map(_) if head.ends_with('-') => {
                let mut lines = self.block(indent + 2);
                lines[0].replace_range(..head.len(), &head);
                lines
            }
            Self::Map(fields) => match (&fields[..], head.strip_suffix(':')) {
                ([(key, value)], Some(path)) if path.len() + key.len() + 10 < COLUMNS => {
                    value.lines(format!("{path} > {key}:"), indent)
                }
                _ => below(head, indent + 2),
            },
        }
    }
}

fn wrapped<'a>(mut line: String, words: impl Iterator<Item = &'a str>, indent: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for word in words {
        if line.len() + word.len() >= COLUMNS {
            lines.push(take(&mut line));
            line.push_str(&" ".repeat(indent - 1));
        }
        line.extend([" ", word]);
    }
    lines.push(line);
    lines
}

fn quoted(text: &str) -> String {
    if let Some((word, _)) = PLACEHOLDERS.iter().find(|(_, pem)| pem == text) {
        return (*word).to_owned();
    }
    let is_plain = text.starts_with(|first: char| first.is_alphanumeric() || "/(+".contains(first))
        && !text.ends_with([' ', ':'])
        && !text.contains([',', '[', ']', '{', '}', '#'])
        && !text.contains(": ")
        && serde_json::from_str::<Value>(text).is_err();
    if text.contains(char::is_control) {
        Value::from(text).to_string()
    } else if is_plain {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "''"))
    }
}
