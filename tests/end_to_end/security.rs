//! The promises of `docs/concepts/security.md`, tried against real processes by callers that do not cooperate.

mod capture;
mod identity;
mod roles;
