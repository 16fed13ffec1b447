//! Authentication and authorization: users, roles and permissions.
//!
//! Owns: users, roles and permissions, whether authentication is enabled, and the auth revision.
//! In:   [`AuthCommand`](crate::AuthCommand)s from the log; the [`Actor`] of each command and read.
//! Out:  [`Auth`], an immutable state that the writer and the readers query.
//!
//! - The state is a function of the log. So every member permits or refuses a command alike.
//! - A command is checked against the state at its position in the log, not against the state that the client saw.
//! - A range is permitted if the union of the user's permissions contains all of it.
//! - The checks include nested transactions, both branches, replaced versions, and keys that are attached to a lease.

mod access;
mod actor;
mod edit;
mod rows;
mod state;

#[cfg(test)]
mod tests;

pub use access::Access;
pub use actor::{Actor, Entry};
pub use state::Auth;

pub(crate) use edit::Edit;
pub(crate) use rows::{SPACE, load};
