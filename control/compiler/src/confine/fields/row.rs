//! One row of the table of fields, and the bounds that a row can put on a value.

use std::{fmt, time::Duration};

use serde_json::Value;

/// The proxies that a tenant's field may configure. A lesser value reaches fewer proxies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Never,
    /// The proxies in the tenant's own namespace.
    Own,
    /// The proxies of all namespaces.
    Shared,
}

/// Says how far some fields reach. A field may have several rows, and the strictest of them decides.
#[derive(Clone, Copy)]
pub(super) struct Row {
    /// The paths of the fields, with spaces between them. A path skips the indexes of lists, and has `*` for the keys
    /// of a map.
    pub(super) fields: &'static str,
    /// The rows for the fields inside each of these fields.
    pub(super) inner: &'static [Self],
    /// The values that the row does not restrict.
    pub(super) exempt: Option<Bound>,
    pub(super) for_kubernetes: Reach,
    pub(super) for_editors: Reach,
    /// Whether a request could pass unchecked, or without TLS, if the field were left out.
    pub(super) is_protection: bool,
    /// What the field could do to a proxy. It continues the words "because".
    pub(super) reason: &'static str,
}

/// A condition on the value of a field.
#[derive(Clone, Copy)]
pub(super) enum Bound {
    /// A number. An annotation has its number as a text.
    AtMost(u64),
    AtLeast(Duration),
    /// One of these words, which have spaces between them.
    OneOf(&'static str),
    /// A snippet of nginx that uses only these directives, of those that are translated.
    Directives(&'static str),
    /// Any other condition, with its description. That continues the words "unless it".
    Other(fn(&Value) -> bool, &'static str),
}

/// Fields that may configure any proxy.
pub(super) const fn shared(fields: &'static str) -> Row {
    let (for_kubernetes, for_editors) = (Reach::Shared, Reach::Shared);
    Row { fields, inner: &[], exempt: None, for_kubernetes, for_editors, is_protection: false, reason: "" }
}

/// Fields whose own fields have the rows `inner`.
pub(super) const fn within(fields: &'static str, inner: &'static [Row]) -> Row {
    Row { inner, ..shared(fields) }
}

/// Fields that have this reach for all tenants.
pub(super) const fn tenants(reach: Reach, fields: &'static str, reason: &'static str) -> Row {
    Row { for_kubernetes: reach, for_editors: reach, reason, ..shared(fields) }
}

/// Fields that have this reach for editors. The row does not restrict the tenants of Kubernetes.
pub(super) const fn editors(reach: Reach, fields: &'static str, reason: &'static str) -> Row {
    Row { for_editors: reach, reason, ..shared(fields) }
}

impl Row {
    pub(super) const fn unless(self, bound: Bound) -> Self {
        Self { exempt: Some(bound), ..self }
    }

    /// Withholds an editor's fields from all proxies. Even those of the editor's own namespace run on hosts that other
    /// namespaces use.
    pub(super) const fn never_for_editors(self) -> Self {
        Self { for_editors: Reach::Never, ..self }
    }

    pub(super) const fn protection(self) -> Self {
        Self { is_protection: true, ..self }
    }

    /// How far the row lets this value reach.
    pub(super) fn reach(&self, value: &Value, is_by_editor: bool) -> Reach {
        let reach = if is_by_editor { self.for_editors } else { self.for_kubernetes };
        if reach == Reach::Shared || self.exempt.is_some_and(|bound| bound.holds(value)) {
            return Reach::Shared;
        }
        reach
    }
}

impl Bound {
    fn holds(self, value: &Value) -> bool {
        let is_among = |words: &str, word: &str| words.split(' ').any(|listed| listed == word);
        let text = value.as_str().unwrap_or_default().trim();
        match self {
            // A text that is no number passes the bound, because the parser of annotations ignores it.
            Self::AtMost(max) => value.as_u64().or_else(|| text.parse().ok()).is_none_or(|number| number <= max),
            // A duration of zero is allowed, because it stands for the default.
            Self::AtLeast(min) => types::parse_duration(text).is_ok_and(|time| time.is_zero() || time >= min),
            Self::OneOf(words) => is_among(words, text),
            Self::Directives(names) => {
                ingress_nginx::snippet::translated_directives(text).all(|name| is_among(names, name))
            }
            Self::Other(holds, _) => holds(value),
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(max) => write!(f, "is at most {max}"),
            Self::AtLeast(min) => write!(f, "is at least {min:?}"),
            Self::OneOf(words) => write!(f, "is one of {}", words.replace(' ', ", ")),
            Self::Directives(names) => write!(f, "has only the directives {}", names.replace(' ', ", ")),
            Self::Other(_, description) => f.write_str(description),
        }
    }
}
