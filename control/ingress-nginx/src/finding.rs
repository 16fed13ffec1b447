//! What an author is told about a setting that does not work.

use resources::{Code, FieldError, Id};

/// The prefix of the field by which messages name a key of a class's `ConfigMap`.
pub const KEY_FIELD: &str = "spec.parameters.";

/// A setting that does not work as it is written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The path of the setting in its resource.
    pub field: String,
    /// What is wrong.
    pub message: String,
    /// What the author can do about it. It may be empty.
    pub suggestion: String,
    /// Whether the routes that the setting applies to respond with status 503.
    pub closes: bool,
    /// Whether the finding applies only to one block of a snippet, which has routes of its own.
    pub is_of_block: bool,
}

impl Finding {
    /// A finding that leaves the routes open.
    pub fn warning(field: impl Into<String>, message: impl Into<String>, suggestion: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            message: message.into(),
            suggestion: suggestion.into(),
            closes: false,
            is_of_block: false,
        }
    }

    /// A finding that closes the routes to which its setting applies.
    pub fn closing(field: impl Into<String>, message: impl Into<String>, suggestion: impl Into<String>) -> Self {
        Self { closes: true, ..Self::warning(field, message, suggestion) }
    }

    /// Whether the finding closes all routes to which its setting applies.
    pub fn closes_all(&self) -> bool {
        self.closes && !self.is_of_block
    }

    /// The finding as a message about the resource `id`.
    pub fn about(self, id: &Id) -> FieldError {
        let (code, effect) = match (self.closes, self.is_of_block) {
            (false, _) => (Code::IngressDiffers, ""),
            (true, false) => (Code::RouteClosed, "; requests get status 503"),
            (true, true) => (Code::RouteClosed, "; the requests that it may apply to get status 503"),
        };
        FieldError { code: Some(code), ..FieldError::new(id, self.field, self.message + effect, self.suggestion) }
    }
}
