//! One row of the table of settings: where a setting is read, what its value has to be, and what another value does.

use std::{any::Any, marker::PhantomData, sync::Arc};

use resources::kinds::ingress::NGINX_PREFIX;

use crate::{Finding, KEY_FIELD, snippet::Snippet, words::has_word};

/// The maximum size of a setting's value. It is limited because each route of an Ingress has a copy of most values.
pub const VALUE_BYTES_MAX: usize = 32 << 10;

/// An honoured setting whose value is a `T`. Where only its name matters, it stands for its [`Row`].
#[derive(derive_more::Deref)]
pub struct Setting<T> {
    #[deref]
    pub(crate) row: Row,
    pub(crate) value: PhantomData<T>,
}

/// The value of any setting. Its [`Setting`] knows the type.
pub(crate) type AnyValue = Box<dyn Any + Send + Sync>;

/// A setting that is honoured, or several that are treated alike.
#[derive(Clone, Copy)]
pub struct Row {
    pub(crate) place: Place,
    /// The names, with spaces. An unsupported setting is written `NAME=DEFAULT`, unless it is off by default.
    pub(crate) names: &'static str,
    pub(crate) form: Form,
    pub(crate) parser: fn(&str) -> Option<AnyValue>,
    /// Whether skipping the setting could let a client in. Its routes are then closed unless it is honoured.
    pub(crate) guards: bool,
    /// Whether ingress-nginx silently replaces an invalid value by the default.
    pub(crate) is_lenient: bool,
    /// The default of an honoured setting, as a user would write it. Empty if the setting has none.
    pub(crate) default: &'static str,
    /// The difference from ingress-nginx. For an unsupported setting, it says what to do.
    pub(crate) note: &'static str,
}

/// Where a setting is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Annotation,
    /// A key of ingress-nginx's `ConfigMap`.
    Key,
    /// An annotation whose default is the key of the same name.
    Both,
    /// An annotation that also exists as a key with the prefix `global-`.
    Global,
    /// A key that the `ConfigMap` of any class may have.
    AnyClass,
}

/// What a setting's value has to be, as messages and the book say it.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    /// A value that the parser accepts. The string describes the valid values to the user.
    Value(&'static str),
    /// One of these words, in any case.
    Choice(&'static str),
    /// The words that are honoured, and the further words that ingress-nginx knows. It ignores any other value.
    Subset(&'static str, &'static str),
    Snippet,
    /// The setting tunes nginx, and clients notice no difference without it.
    Harmless,
    /// The gateway lacks the feature.
    Unsupported,
}

/// Settings without which no further client reaches a backend, and no client reaches a further path.
pub(crate) const fn plain(place: Place, names: &'static str, form: Form) -> Row {
    Row { place, names, form, parser: |_| None, guards: false, is_lenient: false, default: "", note: "" }
}

pub(crate) const fn guard(place: Place, names: &'static str, form: Form) -> Row {
    Row { guards: true, ..plain(place, names, form) }
}

impl Row {
    pub(crate) const fn lenient(self) -> Self {
        Self { is_lenient: true, ..self }
    }

    pub(crate) const fn or(self, default: &'static str) -> Self {
        Self { default, ..self }
    }

    pub(crate) const fn note(self, note: &'static str) -> Self {
        Self { note, ..self }
    }

    /// The field by which messages name the setting as an annotation.
    pub fn field(&self) -> String {
        format!("metadata.annotations.{NGINX_PREFIX}{}", self.names)
    }

    /// The field by which messages name the setting as a key of a class's `ConfigMap`.
    pub fn key_field(&self) -> String {
        format!("{KEY_FIELD}{}", self.names)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.names.split(' ').map(|entry| entry.split_once('=').map_or(entry, |(name, _)| name))
    }

    /// The value of a trimmed text. `None` if the text is empty or invalid, or if the setting is not honoured.
    pub(crate) fn parse(&self, text: &str) -> Option<AnyValue> {
        match self.form {
            _ if text.is_empty() || text.len() > VALUE_BYTES_MAX => None,
            Form::Choice(words) | Form::Subset(words, _) if !has_word(words, text) => None,
            _ => (self.parser)(text),
        }
    }

    /// What is wrong with the setting `name`. `value` is what [`Self::parse`] has made of its `text`.
    pub(crate) fn findings(&self, field: &str, name: &str, text: &str, value: Option<&AnyValue>) -> Vec<Finding> {
        if let Some(value) = value {
            return value.downcast_ref::<Arc<Snippet>>().map_or_default(|snippet| snippet.findings(field));
        }
        let (message, suggestion) = match self.form {
            Form::Harmless => return Vec::new(),
            _ if self.is_lenient || text.is_empty() => return Vec::new(),
            _ if text.len() > VALUE_BYTES_MAX => {
                (format!("the value has more than {VALUE_BYTES_MAX} bytes"), String::new())
            }
            Form::Value(expected) => (format!("the value is not {expected}"), "correct it, or remove it".to_owned()),
            Form::Subset(_, lost) if !has_word(lost, text) => return Vec::new(),
            Form::Choice(words) | Form::Subset(words, _) => {
                (format!("{text:?} is not supported"), format!("use one of: {words}"))
            }
            Form::Unsupported if self.is_default(name, text) => return Vec::new(),
            Form::Unsupported | Form::Snippet => ("this is not supported".to_owned(), self.note.to_owned()),
        };
        vec![Finding { closes: self.guards, ..Finding::warning(field, message, suggestion) }]
    }

    /// Whether an unsupported setting has its default value, so that nothing is lost.
    fn is_default(&self, name: &str, value: &str) -> bool {
        let default = self.names.split(' ').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
        has_word(default.unwrap_or("false off 0"), value)
    }
}
