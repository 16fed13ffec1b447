//! The resources that connections compete for, and amounts of them.

/// What the connections of a table compete for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Bytes of memory.
    Memory,
    /// Requests in flight. Each may need an upstream connection.
    Requests,
    /// Client connections.
    Connections,
}

impl Resource {
    /// In the order of their discriminants.
    pub const ALL: [Self; 3] = [Self::Memory, Self::Requests, Self::Connections];

    /// Its label in metrics and messages.
    pub fn name(self) -> &'static str {
        ["memory", "requests", "connections"][self as usize]
    }
}

/// An amount of the resources that a connection reserves, or the budget for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// See [`Resource::Memory`].
    pub bytes: usize,
    /// See [`Resource::Requests`].
    pub requests: usize,
}

impl Usage {
    /// Memory alone.
    pub const fn bytes(bytes: usize) -> Self {
        Self { bytes, requests: 0 }
    }

    #[inline]
    pub(super) fn replace(&mut self, old: Self, new: Self) {
        self.bytes = self.bytes - old.bytes + new.bytes;
        self.requests = self.requests - old.requests + new.requests;
    }

    pub(super) fn of(self, resource: Resource) -> usize {
        match resource {
            Resource::Memory => self.bytes,
            Resource::Requests => self.requests,
            Resource::Connections => 1,
        }
    }
}
