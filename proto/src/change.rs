//! The display format of a resource change, which the command line, the dashboard and the audit log share.

use std::fmt;

use crate::mesh::{Change, Resource, change::Action};

impl Action {
    /// The word that `kubectl apply` prints for it.
    pub fn past_participle(self) -> &'static str {
        match self {
            Self::Unchanged => "unchanged",
            Self::Created => "created",
            Self::Updated => "configured",
            Self::Deleted => "deleted",
        }
    }
}

/// Formats `VirtualService shop/reviews`.
impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, namespace, name, .. } = self;
        let separator = if namespace.is_empty() { "" } else { "/" };
        write!(f, "{kind} {namespace}{separator}{name}")
    }
}

/// Formats `VirtualService shop/reviews created`.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.resource.clone().unwrap_or_default(), self.action().past_participle())
    }
}
