//! The guarantees of `docs/concepts/security.md`, tried against real processes by malicious callers.

mod capture;
mod identity;
pub(crate) mod roles;
