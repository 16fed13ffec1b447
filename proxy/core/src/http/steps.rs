//! The steps that `role` lists. Each is a function that reads and changes an `Exchange`.

pub(super) mod body;
mod encodings;
pub(super) mod error_page;
pub(super) mod forwarded;
pub(super) mod http_filters;
pub(super) mod login;
pub(super) mod mirror;
pub(super) mod receive;
pub(super) mod rewrite;
pub(super) mod route;
pub(super) mod scripts;
#[cfg(test)]
mod testing;
pub(super) mod upstream;
pub(super) mod watch;
