//! Upstream API fields and values that the mesh does not support, each with its reason.
//!
//! ```text
//! const UNSUPPORTED: &'static [Unsupported] = &[
//!     Unsupported::rejected("Protocol", &["SCTP"], "proxies forward TCP only"),
//!     Unsupported::ignored("ServicePort", &["nodePort"], "the mesh has no nodes"),
//! ];
//! ```
//!
//! The error or warning shows the reason, and so does the kind's page in `docs/reference/kinds/`.

/// Fields of a struct, or values of an enum, that are omitted from the Rust type for one reason.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unsupported {
    /// The name of the Rust type.
    pub(crate) of: &'static str,
    /// The names in YAML.
    pub(crate) names: &'static [&'static str],
    /// Why, and what to use instead. It follows a colon: lower case, without a full stop.
    pub(crate) reason: &'static str,
    /// Whether the resource is accepted with a warning.
    pub(crate) is_ignored: bool,
}

impl Unsupported {
    /// A resource with one of `names` is rejected.
    pub(crate) const fn rejected(of: &'static str, names: &'static [&'static str], reason: &'static str) -> Self {
        Self { of, names, reason, is_ignored: false }
    }

    /// A resource with one of `names` gets a warning, and is stored without it. An enum gets its first value instead.
    pub(crate) const fn ignored(of: &'static str, names: &'static [&'static str], reason: &'static str) -> Self {
        Self { of, names, reason, is_ignored: true }
    }

    /// The error or warning about `subject`, which is one of the fields or values.
    pub(crate) fn message(&self, subject: &str) -> String {
        let result = if self.is_ignored { "has no effect here" } else { "is not supported" };
        format!("{subject} {result}: {}", self.reason)
    }
}
