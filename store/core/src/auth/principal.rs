//! The principal on whose behalf a command or a read runs.

use std::sync::Arc;

use crate::{Command, Lease};

/// The origin of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Principal {
    /// An unauthenticated client.
    #[default]
    Anonymous,
    /// The member itself, or its control plane, which authenticates its own clients. It is exempt from the alarm
    /// NOSPACE.
    Trusted,
    /// An administrator of the mesh. It has the permissions of the role `root`, and needs no user in the store.
    Administrator,
    /// Any other identity of the mesh, as `NAMESPACE/NAME`. It has only the permissions of its grants.
    ServiceAccount(Arc<str>),
    /// A user who was authenticated by a token or a certificate.
    User {
        /// The user's name. The user may have been deleted since.
        name: Arc<str>,
        /// The auth revision at which the user was authenticated.
        revision: u64,
    },
}

impl Principal {
    /// Whether it is the member or its control plane, which have all permissions.
    pub fn is_trusted(&self) -> bool {
        matches!(self, Self::Trusted)
    }

    /// `NAMESPACE/NAME`, if grants decide what this principal may do.
    pub fn service_account(&self) -> Option<&Arc<str>> {
        if let Self::ServiceAccount(account) = self { Some(account) } else { None }
    }

    /// Whether the lease exists for this principal. A service account sees only its own leases.
    pub fn sees(&self, lease: &Lease) -> bool {
        self.service_account().is_none_or(|account| lease.owner.as_ref() == Some(account))
    }
}

/// A log entry: a command and its principal. See [`Entry::encode`] and [`Entry::decode`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The principal.
    pub principal: Principal,
    /// The command.
    pub command: Command,
}

/// An entry of an unauthenticated client.
impl From<Command> for Entry {
    fn from(command: Command) -> Self {
        Self { principal: Principal::Anonymous, command }
    }
}
