//! Parses the settings of ingress-nginx: the annotations of an Ingress, the keys of its `ConfigMap`, and snippets.
//!
//! Owns: the table of all [`settings`], their syntax and defaults, and the subset of nginx's configuration language.
//! In:   an Ingress, and the `ConfigMap` of its class.
//! Out:  [`Annotations`], which has a typed value for each setting, and a [`Finding`] for each that does not work.
//!
//! - Each version of a resource is parsed once. Validation is that parse.
//! - A value with the wrong syntax counts as unset. So no value can make a proxy reject a host's routes.
//! - Whatever is not honoured is a finding. It closes its routes if the table marks it as a guard.
//! - A key or a value that ingress-nginx ignores has never guarded anything, so it is ignored here too.
//! - Any other annotation of a known Ingress controller closes its routes, unless it is known to be harmless.

mod annotations;
mod finding;
mod parsed;
mod row;
pub mod settings;
pub mod snippet;
mod syntax;
mod unknown;
mod values;
mod words;

pub use annotations::Annotations;
pub use finding::{Finding, KEY_FIELD};
pub use parsed::NGINX_CONTROLLER;
pub use row::{Row, Setting, VALUE_BYTES_MAX};
pub use unknown::{guards_service, may_restrict_access};
pub use values::{AuthUrl, AuthUrlTemplate, BackendProtocol, NextUpstream, Reference, Satisfy, VerifyClient};
