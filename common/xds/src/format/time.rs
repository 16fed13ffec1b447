//! The time format of `%START_TIME(…)%`.

use std::{fmt::Write, time::SystemTime};

use chrono::{
    DateTime, Utc,
    format::{Item, StrftimeItems},
};

use crate::wire::XdsError;

/// For example `2026-12-23T06:22:19.004Z`.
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
        Ok(Self(items.map_err(|_| XdsError::Unsupported(format!("the time format {format:?}")))?))
    }

    pub(super) fn text(&self, time: SystemTime) -> String {
        let mut text = String::new();
        // A valid format does not fail.
        let _ = write!(text, "{}", DateTime::<Utc>::from(time).format_with_items(self.0.iter()));
        text
    }
}
