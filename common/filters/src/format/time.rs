//! The time format of `%START_TIME(…)%`.

use std::{fmt::Write, time::SystemTime};

use chrono::{
    DateTime, Utc,
    format::{Item, StrftimeItems},
};

use crate::protobuf::XdsError;

/// The default format, which gives for example `2026-12-23T06:22:19.004Z`.
const DEFAULT: &str = "%Y-%m-%dT%H:%M:%S%.3fZ";

/// Envoy's format specifiers, each with its equivalent in `chrono`.
const SPECIFIERS: [(&str, &str); 6] =
    [("%E3S", "%S%.3f"), ("%E6S", "%S%.6f"), ("%E9S", "%S%.9f"), ("%E*S", "%S%.f"), ("%Ez", "%:z"), ("%E4Y", "%Y")];

/// A format of `strftime`, with `%3f`, `%6f` and `%9f` for fractional seconds.
#[derive(Clone, Debug)]
pub(super) struct TimeFormat(Vec<Item<'static>>);

impl TimeFormat {
    pub(super) fn compile(format: &str) -> Result<Self, XdsError> {
        let mut translated = if format.is_empty() { DEFAULT.to_owned() } else { format.to_owned() };
        for (envoys, ours) in SPECIFIERS {
            translated = translated.replace(envoys, ours);
        }
        let items = StrftimeItems::new(&translated).parse_to_owned();
        let items = items.ok().filter(|_| !has_line_break(format));
        Ok(Self(items.ok_or_else(|| XdsError::Unsupported(format!("the time format {format:?}")))?))
    }

    pub(super) fn text(&self, time: SystemTime) -> String {
        let mut text = String::new();
        // A valid format does not fail.
        let _ = write!(text, "{}", DateTime::<Utc>::from(time).format_with_items(self.0.iter()));
        text
    }
}

/// Envoy rejects what looks like `%n` with any flags, also after an escaped `%`, and with it the whole route table or
/// listener.
fn has_line_break(format: &str) -> bool {
    let is_flag = |char: char| char.is_ascii_digit() || "-_^#EO".contains(char);
    format.split('%').skip(1).any(|specifier| specifier.trim_start_matches(is_flag).starts_with('n'))
}
