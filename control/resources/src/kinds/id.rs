//! The name of a resource, and its key in the store.

use std::fmt;

use super::Kind;

/// The prefix of all configuration in the store. Keys are `/mesh/config/GROUP/KIND/NAMESPACE/NAME`.
pub const KEY_PREFIX: &str = "/mesh/config/";

/// The name of a resource. Its order is the order of lists.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// Its kind.
    pub kind: Kind,
    /// Empty for a cluster-scoped kind.
    pub namespace: String,
    /// `metadata.name`.
    pub name: String,
}

impl Id {
    /// The name of a resource. `namespace` is dropped for a cluster-scoped kind.
    pub fn new(kind: Kind, namespace: &str, name: &str) -> Self {
        let namespace = if kind.is_namespaced() { namespace } else { "" };
        Self { kind, namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// The resource's key in the store.
    pub fn key(&self) -> String {
        format!("{KEY_PREFIX}{}/{}/{}/{}", self.kind.key_group(), self.kind.name(), self.namespace, self.name)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.kind.is_namespaced() { "/" } else { "" };
        write!(f, "{} {}{separator}{}", self.kind.name(), self.namespace, self.name)
    }
}
