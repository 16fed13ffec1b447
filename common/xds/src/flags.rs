//! Response flags: Envoy's short codes for what happened to a request.

/// A set of flags, as `%RESPONSE_FLAGS%` of Envoy's access log prints them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ResponseFlags(u32);

macro_rules! flags {
    ($($name:ident = $bit:literal, $text:literal;)*) => {
        impl ResponseFlags {
            $(#[doc = concat!("`", $text, "`")] pub const $name: Self = Self(1 << $bit);)*

            /// Their codes.
            pub(crate) fn names(self) -> impl Iterator<Item = &'static str> {
                [$((Self::$name, $text)),*].into_iter().filter(move |(flag, _)| self.0 & flag.0 != 0).map(|(_, text)| text)
            }
        }
    };
}

flags! {
    NO_ROUTE = 0, "NR";
    NO_CLUSTER = 1, "NC";
    NO_HEALTHY = 2, "UH";
    OVERFLOW = 3, "UO";
    CONNECT = 4, "UF";
    TERMINATED = 5, "UC";
    TIMEOUT = 6, "UT";
    RETRY_LIMIT = 7, "URX";
    DELAYED = 8, "DI";
    FAULT = 9, "FI";
    DOWNSTREAM = 10, "DC";
    REFUSED_STREAM = 11, "UR";
    PROTOCOL = 12, "DPE";
    UPSTREAM_PROTOCOL = 13, "UPE";
    DNS = 14, "DF";
    UNAUTHORIZED = 15, "UAEX";
    RATE_LIMITED = 16, "RL";
    RATE_LIMIT_UNAVAILABLE = 17, "RLSE";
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
        flags.add(ResponseFlags::DELAYED);
        flags.add(ResponseFlags::OVERFLOW);
        assert_eq!(flags.text(), "UO,DI");
    }
}
