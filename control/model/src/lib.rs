//! The model of a route: the compiler's intermediate representation, between the APIs that users write and xDS.
//!
//! Owns: the meaning of a route and of each policy, and the table of what each xDS client can enforce.
//! In:   the front ends for Istio, the Gateway API and Ingress build [`Routes`].
//! Out:  the back end encodes the routes as xDS. Validation, descriptions and the editors' quota read the same routes.
//!
//! - The model names no protobuf message and no type of a YAML document.
//! - Each route, policy and destination has a [`Source`]: the resource and the field that it comes from.
//! - A route that cannot work is [`Closed`]. It keeps its matches, so that its requests do not fall through to another
//!   route.
//!
//! Some strings are *formats*. A format may have Envoy's command operators, such as `%REQ(:path)%`, and has `%%` for a
//! percent sign.

mod action;
mod destination;
mod matches;
mod policy;
mod route;
mod routes;
mod selector;
mod source;
mod support;

pub use action::{Action, Backend, Cause, Closed, Redirect, Target};
pub use destination::{AddressLimits, Destination, Endpoints};
pub use matches::{
    ClaimMatch, HeaderMatch, HttpMatch, MatchScope, PathMatch, Placement, StringMatch, TcpMatch, escape_path,
};
pub use policy::{Policy, PolicyKind, access::*, external_auth::*, traffic::*};
pub use route::{Hosts, HttpRoute, Rule, TcpRoute};
pub use routes::{Routes, bytes_of};
pub use selector::RouteSelector;
pub use source::{Reason, ResourceName, Source};
pub use support::{Client, Feature};
