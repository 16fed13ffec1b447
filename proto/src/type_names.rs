//! The type URLs of our own messages that are packed into an `Any`.

use crate::{
    authz::CachingExtAuthz,
    mesh::Rejection,
    ratelimit::{ApiProductsFilter, RateLimitFilter},
    route::{AddressLimits, RouteFilters, SessionPersistence},
};

macro_rules! named {
    ($package:literal: $($message:ident),*) => {$(
        impl prost::Name for $message {
            const NAME: &'static str = stringify!($message);
            const PACKAGE: &'static str = $package;

            fn type_url() -> String {
                format!("type.googleapis.com/{}", Self::full_name())
            }
        }
    )*};
}

named!("meshstore.authz.v1": CachingExtAuthz);
named!("meshstore.mesh.v1": Rejection);
named!("meshstore.ratelimit.v1": ApiProductsFilter, RateLimitFilter);
named!("meshstore.route.v1": AddressLimits, RouteFilters, SessionPersistence);
