//! Deserializes typed values from the tree of a YAML document, with serde.
//!
//! - Unknown and unsupported fields do not stop the decoder: one pass reports all of them.
//! - A value of the wrong type stops it. The decoder then starts again without that value, until it has found all of
//!   them.
//! - serde compiles each generic method here for hundreds of types. So they leave their work to plain functions.

use std::{borrow::Cow, cell::RefCell, fmt};

use serde::{
    de,
    de::{DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor, value::StrDeserializer},
    forward_to_deserialize_any,
};

use super::{
    Node, closest, did_you_mean,
    node::{DocumentIssue, Entry, NAME_BYTES_MAX, Value, camel_case},
    unsupported::Unsupported,
};

/// The rules for the field names and values of a document.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schema {
    /// Whether field names may also be written in `snake_case`.
    pub(crate) allows_snake_case: bool,
    /// Fields and values that are rejected or have no effect.
    pub(crate) unsupported: [&'static [Unsupported]; 2],
    /// Fields that a server fills in. They are dropped, so that the output of `kubectl get` can be applied.
    pub(crate) ignored: [&'static [Ignored]; 2],
}

/// The name of a Rust type, one of its fields, and the values that are dropped. No values: all are.
pub(crate) type Ignored = (&'static str, &'static str, &'static [&'static str]);

/// The name of the type that durations are deserialized as.
const DURATION: &str = "DurationText";
/// Maximum number of values of a wrong type that one document reports.
const TYPE_ERRORS_MAX: usize = 50;

impl Schema {
    fn unsupported(&self, of: &str, name: &str) -> Option<&'static Unsupported> {
        self.unsupported.into_iter().flatten().find(|row| row.of == of && row.names.contains(&name))
    }

    fn is_ignored(&self, of: &str, field: &str, value: &Node) -> bool {
        let ignores = |values: &[&str]| values.is_empty() || value.text().is_some_and(|text| values.contains(&text));
        let mut all = self.ignored.into_iter().flatten();
        all.any(|(owner, name, values)| *owner == of && *name == field && ignores(values))
    }
}

/// Decodes `node` as a `T` and adds the errors to `issues`. Returns `None` if a value could not be decoded.
pub(crate) fn decode<T: DeserializeOwned>(node: &Node, schema: Schema, issues: &mut Vec<DocumentIssue>) -> Option<T> {
    let mut value = None;
    let is_valid = decode_until_done(node, schema, issues, &mut |decoder| {
        value = Some(T::deserialize(decoder)?);
        Ok(())
    });
    value.filter(|_| is_valid)
}

/// Calls `attempt` until it finds no further value of a wrong type. Returns whether it has found none at all.
fn decode_until_done(
    node: &Node,
    schema: Schema,
    issues: &mut Vec<DocumentIssue>,
    attempt: &mut dyn FnMut(Decoder<'_>) -> Result<(), DecodeError>,
) -> bool {
    let mut type_errors = Vec::<DocumentIssue>::new();
    loop {
        let state = DecoderState { schema, issues: RefCell::default(), type_errors: &type_errors };
        let result = attempt(Decoder { node, path: &Path::Root, state: &state });
        let found = state.issues.into_inner();
        if let Err(failure) = result {
            let issue = failure.issue(node);
            let is_last = issue.field.is_empty()
                || type_errors.len() == TYPE_ERRORS_MAX
                || type_errors.iter().any(|earlier| earlier.field == issue.field);
            type_errors.push(issue);
            if !is_last {
                continue;
            }
        }
        let is_valid = type_errors.is_empty();
        let start = issues.len();
        issues.extend(found.into_iter().chain(type_errors));
        issues[start..].sort_by_key(|issue| issue.line);
        return is_valid;
    }
}

struct DecoderState<'a> {
    schema: Schema,
    issues: RefCell<Vec<DocumentIssue>>,
    /// Values of a wrong type, which are omitted.
    type_errors: &'a [DocumentIssue],
}

impl DecoderState<'_> {
    fn has_type_error(&self, path: &Path<'_>) -> bool {
        !self.type_errors.is_empty() && {
            let path = path.to_string();
            self.type_errors.iter().any(|issue| issue.field == path)
        }
    }
}

/// The path of the value that is being decoded, as a linked list on the stack.
enum Path<'a> {
    Root,
    Field(&'a Path<'a>, &'a str),
    Item(&'a Path<'a>, usize),
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => Ok(()),
            Self::Field(Self::Root, name) => f.write_str(name),
            Self::Field(parent, name) => write!(f, "{parent}.{name:.NAME_BYTES_MAX$}"),
            Self::Item(parent, index) => write!(f, "{parent}[{index}]"),
        }
    }
}

/// Why a value could not be decoded. serde creates it without a location; the innermost decoder adds it.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct DecodeError {
    message: String,
    suggestion: String,
    at: Option<(u32, String)>,
}

impl DecodeError {
    fn issue(self, root: &Node) -> DocumentIssue {
        let (line, field) = self.at.unwrap_or((root.line, String::new()));
        DocumentIssue { line, field, message: self.message, suggestion: self.suggestion, is_warning: false }
    }
}

impl de::Error for DecodeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self { message: message.to_string(), suggestion: String::new(), at: None }
    }

    fn invalid_type(found: de::Unexpected<'_>, expected: &dyn de::Expected) -> Self {
        Self::custom(format_args!("expected {}, found {}", describe_expected(expected), describe_found(found)))
    }

    fn invalid_value(found: de::Unexpected<'_>, expected: &dyn de::Expected) -> Self {
        Self::invalid_type(found, expected)
    }
}

/// What serde expects, without names of Rust types.
fn describe_expected(expected: &dyn de::Expected) -> String {
    match expected.to_string().as_str() {
        "u8" | "u16" | "u32" | "u64" => "an integer from 0 to 4294967295".to_owned(),
        "i8" | "i16" | "i32" | "i64" => "an integer".to_owned(),
        other => other.to_owned(),
    }
}

fn describe_found(found: de::Unexpected<'_>) -> String {
    match found {
        de::Unexpected::Signed(number) => number.to_string(),
        de::Unexpected::Unsigned(number) => number.to_string(),
        de::Unexpected::Float(number) => number.to_string(),
        de::Unexpected::Bool(value) => value.to_string(),
        de::Unexpected::Str(text) => format!("the string {text:?}"),
        de::Unexpected::Seq => "a list".to_owned(),
        de::Unexpected::Map => "a map".to_owned(),
        de::Unexpected::Unit => "null".to_owned(),
        _ => "another value".to_owned(),
    }
}

#[derive(Clone, Copy)]
struct Decoder<'a> {
    node: &'a Node,
    path: &'a Path<'a>,
    state: &'a DecoderState<'a>,
}

impl<'a> Decoder<'a> {
    fn locate(self, failure: DecodeError) -> DecodeError {
        let at = failure.at.unwrap_or_else(|| (self.node.line, self.path.to_string()));
        DecodeError { at: Some(at), ..failure }
    }

    fn expected(self, what: &str, suggestion: String) -> DecodeError {
        let message = format!("expected {what}, found {}", self.node.describe());
        self.locate(DecodeError { message, suggestion, at: None })
    }

    fn report(self, name: &str, issue: DocumentIssue) {
        let field = Path::Field(self.path, name).to_string();
        self.state.issues.borrow_mut().push(DocumentIssue { field, ..issue });
    }

    /// The value as an integer. protobuf's JSON mapping also allows numbers as strings.
    fn integer(self) -> Option<i64> {
        match &self.node.value {
            Value::Integer(value) => Some(*value),
            Value::String(text) => text.parse().ok(),
            _ => None,
        }
    }

    /// The variant of the enum `name` that the value stands for. An ignored value stands for the first variant.
    fn variant(self, name: &'static str, variants: &'static [&'static str]) -> Result<&'static str, DecodeError> {
        // An enum without a default in the upstream API has an empty value, which is not a valid value.
        let named: Vec<_> = variants.iter().copied().filter(|variant| !variant.is_empty()).collect();
        let one_of = format!("one of {}", named.join(", "));
        let text = self.node.text().ok_or_else(|| self.expected(&one_of, String::new()))?;
        // In Istio's API, a gateway's protocol is a string in any case.
        let is_match =
            |variant: &&&str| **variant == text || (name == "GatewayProtocol" && variant.eq_ignore_ascii_case(text));
        if let Some(variant) = variants.iter().find(is_match) {
            return Ok(variant);
        }
        let unsupported = self.state.schema.unsupported(name, text);
        if let (Some(row), Some(first)) = (unsupported.filter(|row| row.is_ignored), variants.first()) {
            let line = self.node.line;
            let field = self.path.to_string();
            let message = row.message(text);
            self.state.issues.borrow_mut().push(DocumentIssue {
                line,
                field,
                message,
                is_warning: true,
                ..DocumentIssue::default()
            });
            return Ok(first);
        }
        let choice = if let [only] = named[..] { format!("use {only}") } else { format!("use {one_of}") };
        let (message, suggestion) = if let Some(row) = unsupported {
            (row.message(text), choice)
        } else {
            let similar = closest(text, named);
            (format!("unknown value {text:?}"), similar.map_or(choice, |similar| format!("did you mean {similar}?")))
        };
        Err(self.locate(DecodeError { message, suggestion, at: None }))
    }

    fn entries(self) -> Result<&'a [Entry], DecodeError> {
        let Value::Map(entries) = &self.node.value else { return Err(self.expected("a map", String::new())) };
        Ok(entries)
    }

    fn known_field<'n>(
        &self,
        name: &'static str,
        fields: &'static [&'static str],
        entry: &'n Entry,
    ) -> Option<(Cow<'n, str>, &'n Node)> {
        let key = if self.state.schema.allows_snake_case { camel_case(&entry.key) } else { Cow::Borrowed(&*entry.key) };
        if self.state.schema.is_ignored(name, &key, &entry.node)
            || entry.node.value == Value::Null && fields.contains(&&*key)
            || self.state.has_type_error(&Path::Field(self.path, &key))
        {
            return None;
        }
        if fields.contains(&&*key) {
            return Some((key, &entry.node));
        }
        let unsupported = self.state.schema.unsupported(name, &key);
        let is_warning = unsupported.is_some_and(|row| row.is_ignored);
        let (message, suggestion) = if let Some(row) = unsupported {
            (row.message(&format!("field {key:?}")), if is_warning { String::new() } else { "remove it".to_owned() })
        } else {
            (format!("unknown field {key:?}"), did_you_mean(&key, fields.iter().copied()))
        };
        self.report(
            &key,
            DocumentIssue { line: entry.line, message, suggestion, is_warning, ..DocumentIssue::default() },
        );
        None
    }
}

macro_rules! integers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            let value = self.integer().ok_or_else(|| self.expected("an integer", String::new()))?;
            visitor.visit_i64(value).map_err(|failure| self.locate(failure))
        }
    )*};
}

impl<'de> Deserializer<'de> for Decoder<'_> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match &self.node.value {
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::Integer(value) => visitor.visit_i64(*value),
            Value::Float(value) => visitor.visit_f64(*value),
            Value::String(text) => visitor.visit_str(text),
            Value::List(_) => return self.deserialize_seq(visitor),
            Value::Map(_) => return self.deserialize_map(visitor),
        }
        .map_err(|failure| self.locate(failure))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        // kubectl reads YAML 1.1, which has more words for booleans.
        let is_one_of = |text: &str, words: [&str; 3]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
        match &self.node.value {
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::String(text) if is_one_of(text, ["y", "yes", "on"]) => visitor.visit_bool(true),
            Value::String(text) if is_one_of(text, ["n", "no", "off"]) => visitor.visit_bool(false),
            _ => Err(self.expected("true or false", String::new())),
        }
    }

    integers!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    integers!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match &self.node.value {
            #[expect(clippy::cast_precision_loss, reason = "a number beyond 2^53 is out of every field's range")]
            Value::Integer(value) => visitor.visit_f64(*value as f64),
            Value::Float(value) => visitor.visit_f64(*value),
            _ => Err(self.expected("a number", String::new())),
        }
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_f64(visitor)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let quoted = match &self.node.value {
            Value::String(text) => return visitor.visit_str(text).map_err(|failure| self.locate(failure)),
            Value::Integer(value) => format!("quote it: \"{value}\""),
            Value::Float(value) => format!("quote it: \"{value}\""),
            Value::Bool(value) => format!("quote it: \"{value}\""),
            _ => String::new(),
        };
        Err(self.expected("a string", quoted))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.node.value == Value::Null { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        if let (DURATION, Value::Integer(seconds)) = (name, &self.node.value) {
            return Err(self.expected("a duration", format!("for seconds, use \"{seconds}s\"")));
        }
        visitor.visit_newtype_struct(self).map_err(|failure| self.locate(failure))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let Value::List(items) = &self.node.value else { return Err(self.expected("a list", String::new())) };
        visitor.visit_seq(Items { of: self, items: items.iter().enumerate() }).map_err(|failure| self.locate(failure))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_map(Fields::of_map(self)?).map_err(|failure| self.locate(failure))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_map(Fields::of_struct(self, name, fields)?).map_err(|failure| self.locate(failure))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let variant = self.variant(name, variants)?;
        visitor.visit_enum(StrDeserializer::new(variant)).map_err(|failure| self.locate(failure))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! { i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct identifier }
}

struct Items<'a, I> {
    of: Decoder<'a>,
    items: I,
}

impl<'de, 'a, I: Iterator<Item = (usize, &'a Node)>> SeqAccess<'de> for Items<'_, I> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, DecodeError> {
        let of = self.of;
        let Some((index, node)) = self.items.find(|(index, _)| !of.state.has_type_error(&Path::Item(of.path, *index)))
        else {
            return Ok(None);
        };
        let path = Path::Item(self.of.path, index);
        let item = Decoder { node, path: &path, state: self.of.state };
        seed.deserialize(item).map(Some).map_err(|failure| item.locate(failure))
    }
}

struct Fields<'a> {
    of: Decoder<'a>,
    rest: std::vec::IntoIter<(Cow<'a, str>, &'a Node)>,
    current: Option<(Cow<'a, str>, &'a Node)>,
}

impl<'a> Fields<'a> {
    /// All entries of a map.
    fn of_map(of: Decoder<'a>) -> Result<Self, DecodeError> {
        let valid = of.entries()?.iter().filter(|entry| !of.state.has_type_error(&Path::Field(of.path, &entry.key)));
        let fields: Vec<_> = valid.map(|entry| (Cow::Borrowed(&*entry.key), &entry.node)).collect();
        Ok(Self { of, rest: fields.into_iter(), current: None })
    }

    /// The entries whose names are in `fields`. The others become issues.
    fn of_struct(of: Decoder<'a>, name: &'static str, fields: &'static [&'static str]) -> Result<Self, DecodeError> {
        let known: Vec<_> = of.entries()?.iter().filter_map(|entry| of.known_field(name, fields, entry)).collect();
        Ok(Self { of, rest: known.into_iter(), current: None })
    }
}

impl<'de> MapAccess<'de> for Fields<'_> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, DecodeError> {
        self.current = self.rest.next();
        let Some((key, node)) = &self.current else { return Ok(None) };
        let path = Path::Field(self.of.path, key);
        let of = Decoder { node, path: &path, state: self.of.state };
        seed.deserialize(Key(key)).map(Some).map_err(|failure| of.locate(failure))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, DecodeError> {
        let (key, node) = self.current.take().expect("serde asks for a value after its key");
        let path = Path::Field(self.of.path, &key);
        let value = Decoder { node, path: &path, state: self.of.state };
        seed.deserialize(value).map_err(|failure| value.locate(failure))
    }
}

/// A key of a map. protobuf's JSON mapping writes numeric keys as strings.
struct Key<'a>(&'a str);

impl<'de> Deserializer<'de> for Key<'_> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_str(self.0)
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let number = self
            .0
            .parse()
            .map_err(|_| <DecodeError as de::Error>::custom(format_args!("{:?} is not a number", self.0)))?;
        visitor.visit_u32(number)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
