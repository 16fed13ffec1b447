//! The back end: encodes the mesh and the [`model`] of its routes and listeners as Envoy's resources.
//!
//! Its folders are in the order of xDS. Each may use only those after it:
//! [`listeners`], [`routes`], [`filters`], [`clusters`], [`endpoints`].
//!
//! - Nothing here knows the API in which a route was written.
//! - Each message is encoded once. Nothing decodes an `Any` to change it.
//! - Nothing here is cached. `compile` decides what each proxy gets, and what is reused.

pub(crate) mod clusters;
pub(crate) mod endpoints;
pub(crate) mod filters;
pub(crate) mod listeners;
pub(crate) mod names;
pub(crate) mod proxy_protocol;
pub(crate) mod resource;
pub(crate) mod route_tables;
pub(crate) mod routes;
pub(crate) mod tls;
mod udp;
pub(crate) mod wire;
