//! Authentication of requests: users, passwords and tokens.
//!
//! Owns: passwords, simple tokens and JWTs.
//! In:   the metadata and the client certificate of a request.
//! Out:  a [`Caller`](caller::Caller) attached to every request. Its handler reads and proposes on that caller's
//!       behalf.
//!
//! - Every method has a rule in [`types::access`]. A method without one needs the role `root`.
//! - The rule says which callers may use a method at all. Permissions on keys are checked later: for writes when the
//!   log applies them, for reads together with the read.
//! - Passwords and tokens never appear in logs, errors or `Debug` output. The replicated log holds only their hashes.

pub(crate) mod authenticator;
pub(crate) mod caller;
pub(crate) mod jwt;
pub(crate) mod passwords;
pub(crate) mod simple_tokens;
pub(crate) mod tokens;
