//! The headers that the proxy itself reads or writes for most requests.
//!
//! Their names are recognized once, when a header is added to [`Headers`](crate::Headers). After that, the question
//! whether a message has one of them is a test of one bit. Any other header is found by comparing names.

use http::HeaderName;
use types::sidecar_protocol::{HOPS_HEADER, WORKLOAD_CLOSED_HEADER};

/// One of the constants of this module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownHeader(u8);

/// A set of known headers.
#[derive(Clone, Copy, Debug, Default)]
pub struct KnownHeaders(u64);

macro_rules! known_headers {
    ($($constant:ident = $name:expr,)*) => {
        #[expect(non_camel_case_types, clippy::upper_case_acronyms, reason = "it only numbers the constants")]
        enum Index { $($constant,)* }
        $(
            #[doc = concat!("The header ", stringify!($name), ".")]
            pub const $constant: KnownHeader = KnownHeader(Index::$constant as u8);
        )*
        const NAMES: &[&str] = &[$($name,)*];
        static HEADER_NAMES: [HeaderName; NAMES.len()] = [$(HeaderName::from_static($name),)*];
    };
}

known_headers! {
    AUTHORIZATION = "authorization",
    CONNECTION = "connection",
    CONTENT_ENCODING = "content-encoding",
    CONTENT_LENGTH = "content-length",
    CONTENT_TYPE = "content-type",
    COOKIE = "cookie",
    DATE = "date",
    EXPECT = "expect",
    GRPC_STATUS = "grpc-status",
    GRPC_TIMEOUT = "grpc-timeout",
    HOPS = HOPS_HEADER,
    HOST = "host",
    KEEP_ALIVE = "keep-alive",
    PROXY_AUTHORIZATION = "proxy-authorization",
    PROXY_CONNECTION = "proxy-connection",
    SERVER = "server",
    TE = "te",
    TRANSFER_ENCODING = "transfer-encoding",
    UPGRADE = "upgrade",
    USER_AGENT = "user-agent",
    VARY = "vary",
    WORKLOAD_CLOSED = WORKLOAD_CLOSED_HEADER,
    X_ENVOY_ATTEMPT_COUNT = "x-envoy-attempt-count",
    X_ENVOY_EXPECTED_RQ_TIMEOUT_MS = "x-envoy-expected-rq-timeout-ms",
    X_ENVOY_EXTERNAL_ADDRESS = "x-envoy-external-address",
    X_ENVOY_PEER_METADATA = "x-envoy-peer-metadata",
    X_ENVOY_PEER_METADATA_ID = "x-envoy-peer-metadata-id",
    X_ENVOY_UPSTREAM_SERVICE_TIME = "x-envoy-upstream-service-time",
    X_FORWARDED_CLIENT_CERT = "x-forwarded-client-cert",
    X_FORWARDED_FOR = "x-forwarded-for",
    X_FORWARDED_HOST = "x-forwarded-host",
    X_FORWARDED_PORT = "x-forwarded-port",
    X_FORWARDED_PROTO = "x-forwarded-proto",
    X_REQUEST_ID = "x-request-id",
}

/// The known headers in each [`bucket`]. Few share a bucket, so recognizing a name takes about one comparison.
static BY_BUCKET: [u64; 128] = {
    let mut by_bucket = [0; 128];
    let mut index = 0;
    while index < NAMES.len() {
        by_bucket[bucket(NAMES[index].as_bytes())] |= 1 << index;
        index += 1;
    }
    by_bucket
};

/// A hash of a name's length and of its first letter, in any case.
const fn bucket(name: &[u8]) -> usize {
    let [first, ..] = name else { return 0 };
    (name.len() % 32 * 4 + (*first % 32) as usize) % 128
}

impl KnownHeader {
    /// Recognizes a valid header name, in any case.
    #[inline]
    pub fn of(name: &[u8]) -> Option<Self> {
        let mut candidates = BY_BUCKET[bucket(name)];
        while candidates != 0 {
            let candidate = Self(candidates.trailing_zeros().try_into().ok()?);
            if is_spelling_of(name, candidate.name().as_bytes()) {
                return Some(candidate);
            }
            candidates &= candidates - 1;
        }
        None
    }

    /// Its name in lower case.
    #[inline]
    pub fn name(self) -> &'static str {
        NAMES[usize::from(self.0)]
    }

    pub(crate) fn header_name(self) -> HeaderName {
        HEADER_NAMES[usize::from(self.0)].clone()
    }
}

/// Compares a valid name with a known one. Two words, which may overlap, cover a name of up to twice their size.
#[inline]
fn is_spelling_of(name: &[u8], known: &[u8]) -> bool {
    name.len() == known.len()
        && match name.len() {
            4..8 => has_same_ends::<4>(name, known),
            8..16 => has_same_ends::<8>(name, known),
            16..32 => has_same_ends::<16>(name, known),
            _ => name.eq_ignore_ascii_case(known),
        }
}

/// Compares the first and the last `BYTES` bytes. Known names consist of lower-case letters and hyphens.
/// The only other bytes of a valid name that become one of those by setting the bit 0x20 are the upper-case letters.
#[inline]
fn has_same_ends<const BYTES: usize>(name: &[u8], known: &[u8]) -> bool {
    let lower_case = |word: &[u8; BYTES]| word.map(|byte| byte | 0x20);
    name.first_chunk().map(lower_case) == known.first_chunk().copied()
        && name.last_chunk().map(lower_case) == known.last_chunk().copied()
}

impl KnownHeaders {
    /// The set of these headers, for a constant.
    pub const fn of(mut headers: &[KnownHeader]) -> Self {
        let mut set = 0;
        while let [first, rest @ ..] = headers {
            set |= 1 << first.0;
            headers = rest;
        }
        Self(set)
    }

    /// This set and one more header.
    #[must_use]
    pub const fn with(self, header: KnownHeader) -> Self {
        Self(self.0 | 1 << header.0)
    }

    /// Whether the set has the header. `None` stands for a header that is not known, which no set has.
    #[inline]
    pub fn contains(self, header: Option<KnownHeader>) -> bool {
        header.is_some_and(|header| self.0 & (1 << header.0) != 0)
    }

    #[inline]
    pub(crate) fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    #[inline]
    pub(crate) fn insert(&mut self, header: Option<KnownHeader>) {
        self.0 |= header.map_or(0, |header| 1 << header.0);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_the_case_of_a_known_name_may_differ(index in 0..NAMES.len(), at: usize, token in "[-!#$%&'*+.^_`|~0-9a-zA-Z]") {
            let mut name = NAMES[index].to_owned();
            let at = at % name.len();
            name.replace_range(at..=at, &token);
            let expected = NAMES.iter().copied().find(|known| known.eq_ignore_ascii_case(&name));
            prop_assert_eq!(KnownHeader::of(name.as_bytes()).map(KnownHeader::name), expected);
        }
    }
}
