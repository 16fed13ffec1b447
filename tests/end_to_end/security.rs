//! The promises of `docs/concepts/security.md`, tried against real processes by callers that do not cooperate.

mod roles;
mod identity;
mod capture;
