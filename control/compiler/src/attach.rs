//! The passes over the [`model`]: they apply the resources that change the routes of other resources.
//!
//! A pass sees only the model of a route. So it works alike for Istio, the Gateway API and Ingress.
//!
//! A `RateLimit` and an `ApiProduct` change no route. They also count and deny the requests that have no route, and
//! they keep their order among a listener's filters. So they are filters of the listener.

pub(crate) mod rollouts;
pub(crate) mod route_settings;
