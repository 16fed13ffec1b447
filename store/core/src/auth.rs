//! Authentication and authorization: users, roles and permissions.
//!
//! Owns: users, roles and permissions, whether authentication is enabled, and the auth revision.
//! In:   [`AuthCommand`](crate::AuthCommand)s from the log; the [`Principal`] of each command and read.
//! Out:  [`Auth`], an immutable state that the writer and the readers query.
//!
//! - The state is a function of the log. So every member permits or rejects a command alike.
//! - A command is checked against the state at its position in the log, not against the state that the client saw.
//! - A service account has the permissions of its grants, whether authentication is enabled or not.
//! - A range is permitted if the union of the user's permissions contains all of it.
//! - The checks include nested transactions, both branches, previous key-values, and keys that are attached to a lease.

mod access;
mod application;
mod edit;
mod principal;
mod rows;
mod state;

#[cfg(test)]
mod tests;

pub use access::Access;
pub use application::Application;
pub use principal::{Entry, Principal};
pub use state::{Auth, AuthVersion};

pub(crate) use edit::AuthApplier;
pub(crate) use rows::{KEYSPACE, load};
