//! Response flags: Envoy's short codes for what happened to a request.

/// A set of flags, as `%RESPONSE_FLAGS%` of Envoy's access log prints them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ResponseFlags(u32);

macro_rules! flags {
    ($($name:ident = $bit:literal, $text:literal;)*) => {
        impl ResponseFlags {
            $(#[doc = concat!("`", $text, "`")] pub const $name: Self = Self(1 << $bit);)*

            /// The short codes of the flags that are set.
            pub fn names(self) -> impl Iterator<Item = &'static str> {
                [$((Self::$name, $text)),*].into_iter().filter(move |(flag, _)| self.0 & flag.0 != 0).map(|(_, text)| text)
            }
        }
    };
}

flags! {
    NO_ROUTE_FOUND = 0, "NR";
    NO_CLUSTER_FOUND = 1, "NC";
    NO_HEALTHY_UPSTREAM = 2, "UH";
    UPSTREAM_OVERFLOW = 3, "UO";
    UPSTREAM_CONNECTION_FAILURE = 4, "UF";
    UPSTREAM_CONNECTION_TERMINATION = 5, "UC";
    UPSTREAM_REQUEST_TIMEOUT = 6, "UT";
    UPSTREAM_RETRY_LIMIT_EXCEEDED = 7, "URX";
    DELAY_INJECTED = 8, "DI";
    FAULT_INJECTED = 9, "FI";
    DOWNSTREAM_CONNECTION_TERMINATION = 10, "DC";
    UPSTREAM_REMOTE_RESET = 11, "UR";
    DOWNSTREAM_PROTOCOL_ERROR = 12, "DPE";
    UPSTREAM_PROTOCOL_ERROR = 13, "UPE";
    DNS_RESOLUTION_FAILED = 14, "DF";
    UNAUTHORIZED_EXTERNAL_SERVICE = 15, "UAEX";
    RATE_LIMITED = 16, "RL";
    RATE_LIMIT_SERVICE_ERROR = 17, "RLSE";
    OVERLOAD_MANAGER = 18, "OM";
}

impl ResponseFlags {
    /// Sets the flags of `other`, too.
    pub fn add(&mut self, other: Self) {
        self.0 |= other.0;
    }

    /// The codes, separated by commas; `-` for none.
    pub fn text(self) -> String {
        let names: Vec<_> = self.names().collect();
        if names.is_empty() { "-".to_owned() } else { names.join(",") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_print_as_envoys_codes() {
        let mut flags = ResponseFlags::default();
        assert_eq!(flags.text(), "-");
        flags.add(ResponseFlags::DELAY_INJECTED);
        flags.add(ResponseFlags::UPSTREAM_OVERFLOW);
        assert_eq!(flags.text(), "UO,DI");
    }
}
