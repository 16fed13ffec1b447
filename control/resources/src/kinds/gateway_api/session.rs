//! Session persistence. Source: GEP-1619, in the experimental channel.

use crate::{
    document::{
        GoDuration,
        field::{enumeration, message},
    },
    kinds::check::ResourceCheck,
};

message! {
    /// Sends all requests of a client to the endpoint that got its first one, while that endpoint is healthy. It takes
    /// precedence over the weights of backends. Only the built-in proxy does this.
    SessionPersistence {
        /// The name of the cookie or the header. Default: a name that differs for each rule.
        session_name: String,
        /// How long a session lasts. Default: for ever.
        absolute_timeout: Option<GoDuration>,
        /// Not supported: a session does not end by being idle.
        idle_timeout: Option<GoDuration>,
        /// What carries the session.
        r#type: SessionType,
        /// The settings of the cookie.
        cookie_config: CookieConfig,
    }
}

enumeration! {
    /// What carries a session.
    SessionType {
        /// A cookie for the whole host.
        Cookie = "Cookie",
        /// A header of the first response, which the client copies into its requests.
        Header = "Header",
    }
}

message! {
    /// The settings of a session's cookie.
    CookieConfig {
        /// How long a browser keeps the cookie.
        lifetime_type: CookieLifetime,
    }
}

enumeration! {
    /// How long a browser keeps a session's cookie.
    CookieLifetime {
        /// Until the browser closes.
        Session = "Session",
        /// For `absoluteTimeout`.
        Permanent = "Permanent",
    }
}

impl SessionPersistence {
    pub(crate) fn validate(&self, check: &mut ResourceCheck, field: &str) {
        if !self.session_name.is_empty() {
            check.header_name(format_args!("{field}.sessionName"), &self.session_name);
        }
        if self.idle_timeout.is_some() {
            check.warn(format_args!("{field}.idleTimeout"), "this has no effect", "use absoluteTimeout");
        }
        if self.cookie_config.lifetime_type == CookieLifetime::Permanent && self.absolute_timeout.is_none() {
            check.error(field, "a permanent cookie needs absoluteTimeout", "");
        }
    }
}
