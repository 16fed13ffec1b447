//! The fields of `loadBalancer`, and their validation.

use super::{LocalityLbSetting, ZoneAwareLbSetting};
use crate::{
    document::{
        GoDuration,
        field::{enumeration, message},
    },
    kinds::check::{AddedBytes, HEADER_BYTES_MAX, ResourceCheck},
};

/// The largest ring and the largest Maglev table that Envoy accepts.
const RING_SIZE_MAX: u32 = 8_388_608;
const TABLE_SIZE_MAX: u32 = 5_000_011;
/// Envoy rejects a duration whose nanoseconds overflow 63 bits, which is after 292 years.
const COOKIE_TTL_YEARS_MAX: u64 = 200;

message! {
    /// How a client proxy chooses an endpoint.
    LoadBalancerSettings {
        /// The load balancing algorithm. Default: `LEAST_REQUEST`.
        simple: SimpleLb,
        /// Session affinity by consistent hashing. Mutually exclusive with `simple`.
        consistent_hash: Option<ConsistentHash>,
        /// Locality load balancing. Default: the `localityLbSetting` of the `MeshConfig`.
        locality_lb_setting: Option<LocalityLbSetting>,
        /// Zone-aware load balancing. Mutually exclusive with `localityLbSetting`. Default: the `zoneAwareLbSetting` of
        /// the `MeshConfig`.
        zone_aware_lb_setting: Option<ZoneAwareLbSetting>,
        /// Slow start for new endpoints. Only for `ROUND_ROBIN` and `LEAST_REQUEST`. Default: off.
        warmup: Option<Warmup>,
        /// Deprecated form of `warmup.duration`.
        warmup_duration_secs: Option<GoDuration>,
    }
}

enumeration! {
    /// A load balancing algorithm.
    SimpleLb {
        /// The same as `LEAST_REQUEST`.
        Unspecified = "UNSPECIFIED",
        /// Deprecated name of `LEAST_REQUEST`.
        LeastConn = "LEAST_CONN",
        /// Prefers endpoints with fewer active requests.
        LeastRequest = "LEAST_REQUEST",
        /// Picks an endpoint at random.
        Random = "RANDOM",
        /// Weighted round robin.
        RoundRobin = "ROUND_ROBIN",
        /// For a `ServiceEntry`, connects to the address that DNS returns for the host. For a Service, the same as
        /// `RANDOM`.
        Passthrough = "PASSTHROUGH",
    }
}

message! {
    /// Session affinity: requests with the same hash key go to the same endpoint. Set one of the first four fields. A
    /// request without the key goes to a random endpoint.
    ConsistentHash {
        /// Hashes this request header.
        http_header_name: String,
        /// Hashes a cookie.
        http_cookie: Option<HashCookie>,
        /// Hashes the client's IP address. The only key that also works for TCP.
        use_source_ip: bool,
        /// Hashes this query parameter.
        http_query_parameter_name: String,
        /// Settings of the ring hash algorithm, which is used unless `maglev` is set.
        ring_hash: Option<RingHash>,
        /// Uses the Maglev algorithm. Mutually exclusive with `ringHash`.
        maglev: Option<Maglev>,
        /// Deprecated form of `ringHash.minimumRingSize`.
        minimum_ring_size: u32,
    }
}

message! {
    /// The cookie for sticky sessions.
    HashCookie {
        /// Required. The name of the cookie.
        name: String,
        /// The `Path` attribute of a generated cookie.
        path: String,
        /// If set, the proxy generates the cookie for clients without one, with this lifetime. `0s` makes it a session
        /// cookie. Default: no cookie is generated.
        ttl: Option<GoDuration>,
        /// More attributes of a generated cookie, such as `SameSite`.
        attributes: Vec<CookieAttribute>,
    }
}

message! {
    /// An attribute of a generated cookie.
    CookieAttribute {
        /// Required. The attribute's name.
        name: String,
        /// Its value; empty for a flag such as `Secure`.
        value: String,
    }
}

message! {
    /// Settings of the ring hash algorithm.
    RingHash {
        /// The minimum number of entries on the ring, up to 8,388,608. More spread the load more evenly. Default: 1024.
        minimum_ring_size: u32,
    }
}

message! {
    /// Settings of the Maglev algorithm.
    Maglev {
        /// The size of the lookup table: a prime number up to 5,000,011. Default: 65537.
        table_size: u32,
    }
}

message! {
    /// Slow start: a new endpoint's share of the traffic grows over time.
    Warmup {
        /// Required. The time until the endpoint has its full weight.
        duration: Option<GoDuration>,
        /// The percentage of its full weight that the endpoint starts with. Default: 10.
        minimum_percent: Option<f64>,
        /// The shape of the ramp: 1 is linear, and higher values grow faster at first. Default: 1.
        aggression: Option<f64>,
    }
}

impl LoadBalancerSettings {
    /// Slow start, in whichever form it is written.
    pub fn slow_start(&self) -> Option<Warmup> {
        let deprecated =
            self.warmup_duration_secs.map(|duration| Warmup { duration: Some(duration), ..Warmup::default() });
        self.warmup.clone().or(deprecated)
    }

    pub(super) fn validate(&self, check: &mut ResourceCheck, field: &str) {
        if let Some(hash) = &self.consistent_hash {
            if self.simple != SimpleLb::Unspecified {
                check.error(field, "simple and consistentHash are mutually exclusive", "keep one of them");
            }
            hash.validate_key(check, &format!("{field}.consistentHash"));
            hash.validate_table(check, &format!("{field}.consistentHash"));
        }
        if let Some(setting) = &self.locality_lb_setting {
            setting.validate(check, &format!("{field}.localityLbSetting"));
        }
        if let Some(setting) = &self.zone_aware_lb_setting {
            if self.locality_lb_setting.is_some() {
                check.error(
                    field,
                    "localityLbSetting and zoneAwareLbSetting are mutually exclusive",
                    "keep one of them",
                );
            }
            setting.validate(check, &format!("{field}.zoneAwareLbSetting"));
        }
        check.duration_or_zero(format_args!("{field}.warmupDurationSecs"), self.warmup_duration_secs);
        if let Some(warmup) = &self.warmup {
            if self.warmup_duration_secs.is_some() {
                check.error(field, "warmup and warmupDurationSecs are mutually exclusive", "keep warmup");
            }
            warmup.validate(check, &format!("{field}.warmup"));
        }
        let lacks_slow_start =
            self.consistent_hash.is_some() || matches!(self.simple, SimpleLb::Random | SimpleLb::Passthrough);
        if lacks_slow_start && self.slow_start().is_some() {
            check.warn(field, "warmup has no effect with this load balancer", "use ROUND_ROBIN or LEAST_REQUEST");
        }
    }
}

impl ConsistentHash {
    /// The minimum number of entries on the ring; 0 if it is not set.
    pub fn ring_size(&self) -> u32 {
        self.ring_hash.as_ref().map_or(self.minimum_ring_size, |ring| ring.minimum_ring_size)
    }

    /// Maximum number of entries of its ring or table. Without a maximum, very unequal weights would make a ring grow
    /// to millions of entries.
    pub fn entries_max(&self) -> u32 {
        /// Source: Envoy's default.
        const MAGLEV_SIZE: u32 = 65_537;
        const RING_SIZE_ALLOWED: u32 = 16_384;
        match &self.maglev {
            Some(maglev) if maglev.table_size == 0 => MAGLEV_SIZE,
            Some(maglev) => maglev.table_size,
            None => self.ring_size().saturating_mul(2).clamp(RING_SIZE_ALLOWED, RING_SIZE_MAX),
        }
    }

    fn validate_key(&self, check: &mut ResourceCheck, field: &str) {
        let header = &self.http_header_name;
        let parameter = &self.http_query_parameter_name;
        let keys = [!header.is_empty(), self.http_cookie.is_some(), self.use_source_ip, !parameter.is_empty()];
        let suggestion = "use one of httpHeaderName, httpCookie, useSourceIp and httpQueryParameterName";
        match keys.into_iter().filter(|is_set| *is_set).count() {
            0 => check.warn(field, "without a key, endpoints are chosen at random", suggestion),
            1 => {}
            _ => check.error(field, "there is more than one key", suggestion),
        }
        if !matches!(&**header, "" | ":authority" | ":method" | ":path") {
            check.header_name(format_args!("{field}.httpHeaderName"), header);
        }
        if let Some(cookie) = &self.http_cookie {
            cookie.validate(check, &format!("{field}.httpCookie"));
        }
    }

    fn validate_table(&self, check: &mut ResourceCheck, field: &str) {
        let tables = [self.ring_hash.is_some(), self.maglev.is_some(), self.minimum_ring_size != 0];
        if tables.into_iter().filter(|is_set| *is_set).count() > 1 {
            check.error(field, "ringHash, maglev and minimumRingSize are mutually exclusive", "keep one of them");
        }
        if self.ring_size() > RING_SIZE_MAX {
            check.error(field, format!("minimumRingSize must be at most {RING_SIZE_MAX}"), "");
        }
        let size = self.maglev.as_ref().map_or(0, |maglev| maglev.table_size);
        if size == 1 || size > TABLE_SIZE_MAX || (2..=size.isqrt()).any(|divisor| size.is_multiple_of(divisor)) {
            let message = format!("{size} is not a prime number up to {TABLE_SIZE_MAX}");
            check.error(format_args!("{field}.maglev.tableSize"), message, "the default is 65537");
        }
    }
}

impl HashCookie {
    fn validate(&self, check: &mut ResourceCheck, field: &str) {
        if self.ttl.is_some_and(|ttl| ttl.0 > std::time::Duration::from_hours(COOKIE_TTL_YEARS_MAX * 365 * 24)) {
            check.error(
                format_args!("{field}.ttl"),
                format!("the TTL must be at most {COOKIE_TTL_YEARS_MAX} years"),
                "",
            );
        }
        let attributes = self.attributes.iter().map(|attribute| (&attribute.name, &attribute.value));
        let parts = attributes.chain([(&self.name, &self.path)]);
        check.added_bytes(
            field,
            AddedBytes::default().response(parts.clone().flat_map(<[_; 2]>::from)),
            HEADER_BYTES_MAX,
        );
        for (name, value) in parts {
            if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic() && !b"=;,\"".contains(&byte)) {
                let message = format!("{name:?} is not the name of a cookie or of an attribute");
                check.error(field, message, "use letters, digits, '-' and '_'");
            }
            if value.contains(|character: char| character == ';' || character.is_control()) {
                check.error(
                    field,
                    format!("{value:?} cannot be part of a cookie"),
                    "remove ';' and control characters",
                );
            }
        }
    }
}

impl Warmup {
    fn validate(&self, check: &mut ResourceCheck, field: &str) {
        if self.duration.is_none() {
            check.error(field, "warmup needs a duration", "");
        }
        check.duration_or_zero(format_args!("{field}.duration"), self.duration);
        check.percentage(format_args!("{field}.minimumPercent"), self.minimum_percent);
        if self.aggression.is_some_and(|aggression| !aggression.is_finite() || aggression <= 0.0) {
            check.error(format_args!("{field}.aggression"), "the aggression must be above 0", "1 is linear");
        }
    }
}
