//! The type URLs of our own messages that are packed into an `Any`.

use crate::ratelimit::{ApiProductsFilter, RateLimitFilter};

macro_rules! named {
    ($($message:ident),*) => {$(
        impl prost::Name for $message {
            const NAME: &'static str = stringify!($message);
            const PACKAGE: &'static str = "meshstore.ratelimit.v1";

            fn type_url() -> String {
                format!("type.googleapis.com/{}", Self::full_name())
            }
        }
    )*};
}

named!(ApiProductsFilter, RateLimitFilter);
