//! The model of routes, virtual hosts and listeners: the compiler's intermediate representation, between the APIs that
//! users write and xDS.
//!
//! Owns: the meaning of a route, a listener, a policy and a filter; the table of what each xDS client can enforce.
//! In:   the front ends for Istio, the Gateway API and Ingress build [`Routes`] and [`Listener`]s.
//! Out:  the back end encodes them as xDS. Validation, descriptions and the editors' quota read the same values.
//!
//! - The model names no protobuf message and no type of a YAML document.
//! - Each part has a [`Source`]: the resource and the field that it comes from.
//! - A route or a filter that cannot work is [`Closed`]. It keeps its matches, so that its requests neither fall
//!   through to another route nor pass unchecked.
//!
//! Some strings are *formats*. A format may have Envoy's command operators, such as `%REQ(:path)%`, and has `%%` for a
//! percent sign.

mod action;
mod destination;
mod listener;
mod matches;
mod policy;
mod route;
mod routes;
mod selector;
mod source;
mod support;
mod virtual_host;

pub use action::{Action, Backend, Cause, Closed, Redirect, Target};
pub use destination::{AddressLimits, Destination, Endpoints};
pub use listener::{
    ChainAction, ChainMatch, FilterChain, Inspection, Listener, ListenerRole, authorization::*, filter::*, limits::*,
    setting::*, tls::*,
};
pub use matches::{
    ClaimMatch, HeaderMatch, HttpMatch, MatchScope, PathMatch, Placement, StringMatch, TcpMatch, escape_path,
};
pub use policy::{Policy, PolicyKind, access::*, external_auth::*, traffic::*};
pub use route::{Hosts, HttpRoute, Rule, TcpRoute};
pub use routes::{Routes, bytes_of};
pub use selector::RouteSelector;
pub use source::{Reason, ResourceName, Source};
pub use support::{Client, Feature};
pub use virtual_host::{CompiledRoute, CompiledRoutes, Origin, RouteList, RouteTable, VirtualHost};
