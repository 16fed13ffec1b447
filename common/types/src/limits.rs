//! Limits that an administrator can change by name: `--limit NAME=VALUE`.
//!
//! - [`limits!`](crate::limits!) declares a struct of limits with their defaults. So each limit has a name, a default
//!   and a description in the generated reference.

use std::time::Duration;

use crate::duration::{DurationError, format_duration, parse_duration};

/// Why a string is not a value of a limit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitError {
    /// The limit is a number or a size, and the text is malformed or out of range.
    #[error("{0:?} is not a number such as 100, or a size in KiB, MiB or GiB")]
    Number(String),
    /// The limit is a boolean.
    #[error("{0:?} is neither true nor false")]
    Bool(String),
    /// The limit is a duration.
    #[error(transparent)]
    Duration(#[from] DurationError),
}

/// A limit, as users see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limit {
    /// Its name, such as `request-headers-timeout`.
    pub name: String,
    /// Its value, such as `10s` or `64KiB`.
    pub value: String,
    /// What it limits.
    pub description: &'static str,
}

/// A struct that [`limits!`](crate::limits!) declared.
pub trait Limits {
    /// All limits with their current values.
    fn list(&self) -> Vec<Limit>;

    /// Changes the limit `name`; `None` if there is none.
    ///
    /// # Errors
    /// If `value` cannot be parsed.
    fn set(&mut self, name: &str, value: &str) -> Option<Result<(), LimitError>>;
}

/// The type of a limit: a number, a number of bytes, a duration, or a boolean.
pub trait LimitValue: Sized {
    /// Parses `10000`, `64KiB` or `1m30s`.
    ///
    /// # Errors
    /// If `text` is not a value of this type.
    fn parse(text: &str) -> Result<Self, LimitError>;

    /// `is_bytes`: the value is a number of bytes.
    fn format(&self, is_bytes: bool) -> String;
}

const BYTE_UNITS: [(&str, u64); 3] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

macro_rules! number {
    ($($number:ty)*) => {
        $(impl LimitValue for $number {
            fn parse(text: &str) -> Result<Self, LimitError> {
                let malformed = || LimitError::Number(text.to_owned());
                let unit = BYTE_UNITS.iter().find_map(|(name, unit)| Some((text.strip_suffix(name)?, *unit)));
                let (digits, unit) = unit.unwrap_or((text, 1));
                let number = digits.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
                number.and_then(|number| number.try_into().ok()).ok_or_else(malformed)
            }

            fn format(&self, is_bytes: bool) -> String {
                let in_unit = |(name, unit): &(&str, u64)| {
                    let unit = <$number>::try_from(*unit).ok().filter(|unit| *self > 0 && self.is_multiple_of(*unit))?;
                    Some(format!("{}{name}", self / unit))
                };
                BYTE_UNITS.iter().find_map(in_unit).filter(|_| is_bytes).unwrap_or_else(|| self.to_string())
            }
        })*
    };
}
number!(usize u32 u64);

impl LimitValue for bool {
    fn parse(text: &str) -> Result<Self, LimitError> {
        text.parse().map_err(|_| LimitError::Bool(text.to_owned()))
    }

    fn format(&self, _is_bytes: bool) -> String {
        self.to_string()
    }
}

impl LimitValue for Duration {
    fn parse(text: &str) -> Result<Self, LimitError> {
        Ok(parse_duration(text)?)
    }

    fn format(&self, _is_bytes: bool) -> String {
        format_duration(*self)
    }
}

/// A limit that overrides the mesh's configuration if it is set.
impl<T: LimitValue> LimitValue for Option<T> {
    fn parse(text: &str) -> Result<Self, LimitError> {
        T::parse(text).map(Some)
    }

    fn format(&self, is_bytes: bool) -> String {
        self.as_ref().map_or_else(|| "unset".to_owned(), |value| value.format(is_bytes))
    }
}

/// The name of a field on the command line.
pub fn limit_name(field: &str) -> String {
    field.replace('_', "-")
}

/// Declares a struct of limits: each field with its documentation, type and default.
#[macro_export]
macro_rules! limits {
    (
        $(#[$meta:meta])*
        $visibility:vis struct $name:ident {
            $($(#[doc = $doc:literal])+ $field_visibility:vis $field:ident: $type:ty = $default:expr,)+
        }
    ) => {
        $(#[$meta])*
        $visibility struct $name {
            $($(#[doc = $doc])+ $field_visibility $field: $type,)+
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)+ }
            }
        }

        impl $crate::Limits for $name {
            fn list(&self) -> Vec<$crate::Limit> {
                vec![$($crate::Limit {
                    name: $crate::limit_name(stringify!($field)),
                    value: $crate::LimitValue::format(&self.$field, stringify!($field).contains("bytes")),
                    description: concat!($($doc),+).trim_ascii_start(),
                }),+]
            }

            fn set(&mut self, name: &str, value: &str) -> Option<Result<(), $crate::LimitError>> {
                $(if name == $crate::limit_name(stringify!($field)) {
                    return Some($crate::LimitValue::parse(value).map(|value| self.$field = value));
                })+
                None
            }
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    crate::limits! {
        /// Some limits.
        #[derive(Debug, PartialEq)]
        struct Example {
            /// Open connections, of
            /// all clients together.
            connections_max: usize = 100,
            /// Bytes of a message.
            message_bytes_max: u32 = 64 << 10,
            /// Time for a message.
            message_timeout: Duration = Duration::from_mins(1),
            /// Whether clients may write.
            open: bool = false,
        }
    }

    #[test]
    fn a_declared_limit_has_a_name_a_default_and_a_description() {
        let found: Vec<_> =
            Example::default().list().into_iter().map(|one| (one.name, one.value, one.description)).collect();
        let expected = [
            ("connections-max", "100", "Open connections, of all clients together."),
            ("message-bytes-max", "64KiB", "Bytes of a message."),
            ("message-timeout", "1m", "Time for a message."),
            ("open", "false", "Whether clients may write."),
        ];
        assert_eq!(found, expected.map(|(name, value, description)| (name.to_owned(), value.to_owned(), description)));
    }

    #[test]
    fn a_limit_is_changed_by_name() {
        let mut limits = Example::default();
        assert_eq!(limits.set("connections-max", "7"), Some(Ok(())));
        assert_eq!(limits.set("message-bytes-max", "2MiB"), Some(Ok(())));
        assert_eq!(limits.set("message-timeout", "5s"), Some(Ok(())));
        assert_eq!(limits.set("open", "true"), Some(Ok(())));
        let expected = Example {
            connections_max: 7,
            message_bytes_max: 2 << 20,
            message_timeout: Duration::from_secs(5),
            open: true,
        };
        assert_eq!(limits, expected);
        assert_eq!(limits.set("messages-max", "7"), None);
        for (name, value) in
            [("connections-max", "-1"), ("message-bytes-max", "8GiB"), ("message-timeout", "5"), ("open", "1")]
        {
            assert!(limits.set(name, value).is_some_and(|set| set.is_err()), "{name}={value}");
        }
        assert_eq!(limits, expected);
    }
}
