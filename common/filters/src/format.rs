//! Envoy's format language for logs and headers: text with command operators such as `%RESPONSE_CODE%`.
//!
//! - An unknown operator is rejected by name. A value that is missing is written as `-`, or as `null` in JSON.

mod operators;
mod time;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use proto::{
    envoy::config::core::v3::{SubstitutionFormatString, substitution_format_string},
    google::protobuf::{Struct, Value as WireValue, value::Kind},
};
use serde_json::Value as Json;

use self::operators::Operator;
pub(crate) use self::operators::{Argument, operators};
use super::{
    StreamInfo,
    protobuf::{XdsError, inline, reject_unread_fields},
};

/// The most that one format, one set of header mutations or one rewrite copies from a request. A short format can
/// repeat a long header thousands of times.
pub const EXPANDED_BYTES_MAX: usize = 256 << 10;

/// A string with operators.
#[derive(Clone, Debug, Default)]
pub struct Format(Vec<FormatSegment>);

#[derive(Clone, Debug)]
enum FormatSegment {
    Literal(String),
    /// A command operator, with the most characters that its value may have.
    Operator(Operator, Option<usize>),
}

/// The value of a command operator for a record.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum OperatorValue {
    Missing,
    Number(u64),
    String(String),
}

impl From<&str> for OperatorValue {
    fn from(text: &str) -> Self {
        if text.is_empty() { Self::Missing } else { Self::String(text.to_owned()) }
    }
}

impl Format {
    /// Parses a text with command operators, such as `%REQ(:PATH)%`.
    pub fn compile(text: &str) -> Result<Self, XdsError> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('%') {
            push_text(&mut parts, before);
            if let Some(after) = after.strip_prefix('%') {
                push_text(&mut parts, "%");
                rest = after;
                continue;
            }
            let malformed = || format!("%{after:?} is not a command operator; write %% for a percent sign");
            let (command, after) = Command::parse(after).ok_or_else(|| XdsError::invalid("format", malformed()))?;
            parts.push(FormatSegment::Operator(Operator::compile(command.name, command.arguments)?, command.length));
            rest = after;
        }
        push_text(&mut parts, rest);
        Ok(Self(parts))
    }

    /// A string without operators.
    pub fn literal(text: String) -> Self {
        Self(vec![FormatSegment::Literal(text)])
    }

    /// The text, if it has no operators.
    pub(crate) fn as_literal(&self) -> Option<&str> {
        match &self.0[..] {
            [] => Some(""),
            [FormatSegment::Literal(text)] => Some(text),
            _ => None,
        }
    }

    /// A request header, or `default` if it is absent.
    pub fn header(name: &str, default: String) -> Result<Self, XdsError> {
        Ok(Self(vec![FormatSegment::Operator(Operator::header(name, default)?, None)]))
    }

    /// The text for a record. `missing` is the placeholder for values that it does not have.
    pub fn text(&self, record: &StreamInfo, missing: &str) -> String {
        let mut budget = EXPANDED_BYTES_MAX;
        self.text_within(record, missing, &mut budget)
    }

    /// Subtracts what the operators copy from `budget`. Once that is exhausted, the other values are missing.
    pub(crate) fn text_within(&self, record: &StreamInfo, missing: &str, budget: &mut usize) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                FormatSegment::Literal(literal) => text.push_str(literal),
                FormatSegment::Operator(..) if *budget == 0 => text.push_str(missing),
                FormatSegment::Operator(operator, length) => match operator.find(record) {
                    OperatorValue::Missing => text.push_str(missing),
                    OperatorValue::Number(number) => text.push_str(&number.to_string()),
                    OperatorValue::String(found) => {
                        *budget = budget.saturating_sub(found.len());
                        text.push_str(truncated(&found, *length));
                    }
                },
            }
        }
        text
    }

    /// The text for a record, as a URL. Within the query, values are percent-encoded, so that a client cannot add a
    /// parameter.
    pub(crate) fn url(&self, record: &StreamInfo) -> String {
        const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
        let mut budget = EXPANDED_BYTES_MAX;
        let mut url = String::new();
        let mut is_in_query = false;
        for part in &self.0 {
            let text = Self(vec![part.clone()]).text_within(record, "", &mut budget);
            if matches!(part, FormatSegment::Operator(..)) && is_in_query {
                url.extend(utf8_percent_encode(&text, ESCAPED));
            } else {
                is_in_query |= text.contains('?');
                url.push_str(&text);
            }
        }
        url
    }

    /// A single operator keeps its type.
    fn json(&self, record: &StreamInfo) -> Json {
        let [FormatSegment::Operator(operator, length)] = &self.0[..] else { return self.text(record, "-").into() };
        match operator.find(record) {
            OperatorValue::Missing => Json::Null,
            OperatorValue::Number(number) => number.into(),
            OperatorValue::String(found) => truncated(&found, *length).into(),
        }
    }
}

fn push_text(parts: &mut Vec<FormatSegment>, more: &str) {
    match parts.last_mut() {
        _ if more.is_empty() => {}
        Some(FormatSegment::Literal(text)) => text.push_str(more),
        _ => parts.push(FormatSegment::Literal(more.to_owned())),
    }
}

/// A command operator as parsed.
pub(crate) struct Command<'a> {
    name: &'a str,
    pub(crate) arguments: Option<&'a str>,
    pub(crate) length: Option<usize>,
}

impl<'a> Command<'a> {
    /// Parses `NAME%`, `NAME(ARGUMENTS)%` or `NAME(ARGUMENTS):LENGTH%`. Returns what follows, too. `None` if it is
    /// malformed.
    pub(crate) fn parse(text: &'a str) -> Option<(Self, &'a str)> {
        let end = text.find(|c: char| !c.is_ascii_uppercase() && !c.is_ascii_digit() && c != '_')?;
        let (name, mut rest) = text.split_at(end);
        let mut arguments = None;
        if let Some(after) = rest.strip_prefix('(') {
            let (inside, after) = after.split_once(')')?;
            (arguments, rest) = (Some(inside), after);
        }
        let (length, rest) = rest.split_once('%')?;
        let length = if length.is_empty() { None } else { Some(length.strip_prefix(':')?.parse().ok()?) };
        Some((Self { name, arguments, length }, rest))
    }
}

fn truncated(text: &str, length: Option<usize>) -> &str {
    let end = length.and_then(|length| text.char_indices().nth(length)).map_or(text.len(), |(end, _)| end);
    &text[..end]
}

/// The format of a log line.
#[derive(Clone, Debug)]
pub struct LineFormat {
    encoding: LogEncoding,
    omit_empty: bool,
}

#[derive(Clone, Debug)]
enum LogEncoding {
    Text(Format),
    Json(Template),
}

/// JSON with operators in its strings.
#[derive(Clone, Debug)]
enum Template {
    String(Format),
    Fixed(Json),
    List(Vec<Template>),
    Object(Vec<(String, Template)>),
}

impl LineFormat {
    /// Lines of plain text, from a format with command operators.
    pub fn text(format: &str) -> Result<Self, XdsError> {
        Ok(Self { encoding: LogEncoding::Text(Format::compile(format)?), omit_empty: false })
    }

    /// Lines of JSON, whose string values may have command operators.
    pub fn json(fields: Struct) -> Result<Self, XdsError> {
        Ok(Self { encoding: LogEncoding::Json(Template::object(fields)?), omit_empty: false })
    }

    /// Parses the format of an access log, which is text or JSON.
    #[expect(deprecated, reason = "control planes still send the deprecated fields")]
    pub fn compile(mut wire: SubstitutionFormatString) -> Result<Self, XdsError> {
        use substitution_format_string::Format as Wire;
        let line = match wire.format.take().ok_or(XdsError::Missing("log_format"))? {
            Wire::TextFormat(text) => Self::text(&text)?,
            Wire::JsonFormat(fields) => Self::json(fields)?,
            Wire::TextFormatSource(source) => {
                let text = inline("text_format_source", Some(source))?;
                Self::text(std::str::from_utf8(&text).map_err(|error| XdsError::invalid("text_format_source", error))?)?
            }
        };
        let omit_empty = std::mem::take(&mut wire.omit_empty_values);
        // `json_format_options` is ignored, because keys are always sorted.
        wire.json_format_options = None;
        wire.content_type.clear();
        reject_unread_fields(&wire)?;
        Ok(Self { omit_empty, ..line })
    }

    /// The line for a record, with its trailing newline.
    pub fn line(&self, record: &StreamInfo) -> Vec<u8> {
        match &self.encoding {
            LogEncoding::Text(format) => format.text(record, if self.omit_empty { "" } else { "-" }).into_bytes(),
            LogEncoding::Json(template) => {
                let mut line = template.json(record, self.omit_empty).unwrap_or_default().to_string().into_bytes();
                line.push(b'\n');
                line
            }
        }
    }
}

impl Template {
    fn object(fields: Struct) -> Result<Self, XdsError> {
        let compile = |(name, value)| Ok((name, Self::compile(value)?));
        let mut fields = fields.fields.into_iter().map(compile).collect::<Result<Vec<_>, XdsError>>()?;
        fields.sort_by(|(one, _), (other, _)| one.cmp(other));
        Ok(Self::Object(fields))
    }

    fn compile(value: WireValue) -> Result<Self, XdsError> {
        Ok(match value.kind {
            None | Some(Kind::NullValue(_)) => Self::Fixed(Json::Null),
            Some(Kind::NumberValue(number)) => Self::Fixed(number.into()),
            Some(Kind::BoolValue(value)) => Self::Fixed(value.into()),
            Some(Kind::StringValue(text)) => Self::String(Format::compile(&text)?),
            Some(Kind::StructValue(fields)) => Self::object(fields)?,
            Some(Kind::ListValue(list)) => {
                Self::List(list.values.into_iter().map(Self::compile).collect::<Result<_, _>>()?)
            }
        })
    }

    /// `None`: it is empty and omitted.
    fn json(&self, record: &StreamInfo, omit_empty: bool) -> Option<Json> {
        let value = match self {
            Self::String(format) => format.json(record),
            Self::Fixed(value) => value.clone(),
            Self::List(items) => items.iter().filter_map(|item| item.json(record, omit_empty)).collect(),
            Self::Object(fields) => {
                let filled =
                    fields.iter().filter_map(|(name, field)| Some((name.clone(), field.json(record, omit_empty)?)));
                Json::Object(filled.collect())
            }
        };
        Some(value).filter(|value| !omit_empty || !value.is_null())
    }
}

#[cfg(test)]
mod tests;
