//! Field types that many kinds share: durations, percentages, string matches; and the macros that declare structs.

use std::{fmt, time::Duration};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Declares a struct of the published API. All fields are optional. An unset field is not written.
macro_rules! message {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default, rename_all = "camelCase", deny_unknown_fields)]
        #[allow(missing_docs, reason = "the published API documents the fields; a comment says where we differ")]
        pub struct $name {
            $($(#[$field_doc])* #[serde(skip_serializing_if = "crate::document::field::is_unset")] pub $field: $type,)*
        }
    };
}
pub(crate) use message;

/// Declares an enum of the published API. The first value is the default.
macro_rules! choice {
    ($(#[$doc:meta])* $name:ident { $first:ident = $first_text:literal, $($variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        #[allow(missing_docs, reason = "the published API documents the values")]
        pub enum $name {
            #[default]
            #[serde(rename = $first_text)]
            $first,
            $(#[serde(rename = $text)] $variant,)*
        }
    };
}
pub(crate) use choice;

/// Whether a field has its default value, which protobuf's JSON form omits.
pub(crate) fn is_unset<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

message! {
    /// A condition on text. At most one field is set. None means that the text has to be present.
    StringMatch {
        exact: Option<String>,
        prefix: Option<String>,
        /// An RE2 expression for the whole text.
        regex: Option<String>,
    }
}

message! {
    /// A percentage, 0 to 100.
    Percent {
        value: f64,
    }
}

/// A duration. It is read in Go's form (`1.5s`, `300ms`, `1h30m`) and written in seconds, as in protobuf's JSON form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GoDuration(pub Duration);

impl fmt::Display for GoDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, nanos) = (self.0.as_secs(), self.0.subsec_nanos());
        if nanos == 0 {
            return write!(f, "{seconds}s");
        }
        let fraction = format!("{nanos:09}");
        write!(f, "{seconds}.{}s", fraction.trim_end_matches('0'))
    }
}

impl Serialize for GoDuration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for GoDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        /// A type of its own, so that `docs/mesh.md` can tell durations from other text.
        #[derive(Deserialize)]
        struct DurationText(String);
        let DurationText(text) = DurationText::deserialize(deserializer)?;
        types::parse_duration(&text).map(Self).map_err(|_| {
            de::Error::custom(format_args!(
                "{text:?} is not a duration: write it like \"1.5s\", \"300ms\" or \"1h30m\""
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_duration_reads_back_as_it_was_written(seconds in 0_u64..1_000_000, nanos in 0_u32..1_000_000_000) {
            let span = GoDuration(Duration::new(seconds, nanos));
            prop_assert_eq!(types::parse_duration(&span.to_string()), Ok(span.0));
        }
    }
}
