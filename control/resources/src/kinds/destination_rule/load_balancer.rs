//! How a caller chooses an endpoint: the fields of `loadBalancer`, and their checks.

use super::{LocalityLbSetting, validate::check_percent};
use crate::{
    document::{
        GoDuration,
        field::{choice, message},
    },
    kinds::check::Check,
};

/// The largest ring and the largest Maglev table that Envoy accepts.
const RING_SIZE_MAX: u32 = 8_388_608;
const TABLE_SIZE_MAX: u32 = 5_000_011;

message! {
    LoadBalancer {
        simple: SimpleLb,
        /// Excludes `simple`.
        consistent_hash: Option<ConsistentHash>,
        /// Replaces that of the mesh.
        locality_lb_setting: Option<LocalityLbSetting>,
        warmup: Option<Warmup>,
        /// The older form of `warmup.duration`.
        warmup_duration_secs: Option<GoDuration>,
    }
}

choice! {
    SimpleLb {
        Unspecified = "UNSPECIFIED",
        LeastConn = "LEAST_CONN",
        LeastRequest = "LEAST_REQUEST",
        Random = "RANDOM",
        RoundRobin = "ROUND_ROBIN",
        Passthrough = "PASSTHROUGH",
    }
}

message! {
    /// Requests with the same key go to the same endpoint. One of the first four fields names the key.
    ConsistentHash {
        http_header_name: String,
        http_cookie: Option<HashCookie>,
        use_source_ip: bool,
        http_query_parameter_name: String,
        ring_hash: Option<RingHash>,
        maglev: Option<Maglev>,
        /// The older form of `ringHash.minimumRingSize`.
        minimum_ring_size: u32,
    }
}

message! {
    HashCookie {
        name: String,
        path: String,
        /// With it, the proxy gives the cookie to clients that have none. 0 means a session cookie.
        ttl: Option<GoDuration>,
        attributes: Vec<CookieAttribute>,
    }
}

message! {
    CookieAttribute {
        name: String,
        value: String,
    }
}

message! {
    RingHash {
        /// By default 1,024.
        minimum_ring_size: u32,
    }
}

message! {
    Maglev {
        /// A prime number. By default 65,537.
        table_size: u32,
    }
}

message! {
    /// Slow start: the share of a new endpoint grows over time.
    Warmup {
        duration: Option<GoDuration>,
        /// The least part of its full weight. By default 10.
        minimum_percent: Option<f64>,
        /// By default 1, which is linear. With more, the share grows faster at first.
        aggression: Option<f64>,
    }
}

impl LoadBalancer {
    /// Slow start, in whichever form it is written.
    pub fn slow_start(&self) -> Option<Warmup> {
        let older = self.warmup_duration_secs.map(|span| Warmup { duration: Some(span), ..Warmup::default() });
        self.warmup.clone().or(older)
    }

    pub(super) fn validate(&self, check: &mut Check, field: &str) {
        if let Some(hash) = &self.consistent_hash {
            if self.simple != SimpleLb::Unspecified {
                check.issue(field, "simple and consistentHash exclude each other", "keep one of them");
            }
            hash.validate_key(check, &format!("{field}.consistentHash"));
            hash.validate_table(check, &format!("{field}.consistentHash"));
        }
        if let Some(setting) = &self.locality_lb_setting {
            setting.validate(check, &format!("{field}.localityLbSetting"));
        }
        check.span_or_zero(format_args!("{field}.warmupDurationSecs"), self.warmup_duration_secs);
        if let Some(warmup) = &self.warmup {
            if self.warmup_duration_secs.is_some() {
                check.issue(field, "warmup and warmupDurationSecs exclude each other", "keep warmup");
            }
            warmup.validate(check, &format!("{field}.warmup"));
        }
        let has_none =
            self.consistent_hash.is_some() || matches!(self.simple, SimpleLb::Random | SimpleLb::Passthrough);
        if has_none && self.slow_start().is_some() {
            check.warn(field, "warmup has no effect with this load balancer", "use ROUND_ROBIN or LEAST_REQUEST");
        }
    }
}

impl ConsistentHash {
    /// The least number of points on the ring; 0 if it is not set.
    pub fn ring_size(&self) -> u32 {
        self.ring_hash.as_ref().map_or(self.minimum_ring_size, |ring| ring.minimum_ring_size)
    }

    fn validate_key(&self, check: &mut Check, field: &str) {
        let (header, parameter) = (&self.http_header_name, &self.http_query_parameter_name);
        let keys = [!header.is_empty(), self.http_cookie.is_some(), self.use_source_ip, !parameter.is_empty()];
        let suggestion = "use one of httpHeaderName, httpCookie, useSourceIp and httpQueryParameterName";
        match keys.into_iter().filter(|is_set| *is_set).count() {
            0 => check.warn(field, "without a key, endpoints are chosen at random", suggestion),
            1 => {}
            _ => check.issue(field, "there is more than one key", suggestion),
        }
        if !matches!(&**header, "" | ":authority" | ":method" | ":path") {
            check.header_name(format_args!("{field}.httpHeaderName"), header);
        }
        if let Some(cookie) = &self.http_cookie {
            cookie.validate(check, &format!("{field}.httpCookie"));
        }
    }

    fn validate_table(&self, check: &mut Check, field: &str) {
        let tables = [self.ring_hash.is_some(), self.maglev.is_some(), self.minimum_ring_size != 0];
        if tables.into_iter().filter(|is_set| *is_set).count() > 1 {
            check.issue(field, "ringHash, maglev and minimumRingSize exclude each other", "keep one of them");
        }
        if self.ring_size() > RING_SIZE_MAX {
            check.issue(field, format!("minimumRingSize must be at most {RING_SIZE_MAX}"), "");
        }
        let size = self.maglev.as_ref().map_or(0, |maglev| maglev.table_size);
        if size == 1 || size > TABLE_SIZE_MAX || (2..=size.isqrt()).any(|divisor| size.is_multiple_of(divisor)) {
            let message = format!("{size} is not a prime number up to {TABLE_SIZE_MAX}");
            check.issue(format_args!("{field}.maglev.tableSize"), message, "the default is 65537");
        }
    }
}

impl HashCookie {
    fn validate(&self, check: &mut Check, field: &str) {
        let attributes = self.attributes.iter().map(|attribute| (&attribute.name, &attribute.value));
        for (name, value) in attributes.chain([(&self.name, &self.path)]) {
            if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic() && !b"=;,\"".contains(&byte)) {
                let message = format!("{name:?} is not the name of a cookie or of an attribute");
                check.issue(field, message, "use letters, digits, '-' and '_'");
            }
            if value.contains(|letter: char| letter == ';' || letter.is_control()) {
                check.issue(
                    field,
                    format!("{value:?} cannot be part of a cookie"),
                    "remove ';' and control characters",
                );
            }
        }
    }
}

impl Warmup {
    fn validate(&self, check: &mut Check, field: &str) {
        if self.duration.is_none() {
            check.issue(field, "warmup needs a duration", "");
        }
        check.span_or_zero(format_args!("{field}.duration"), self.duration);
        check_percent(check, &format!("{field}.minimumPercent"), self.minimum_percent);
        if self.aggression.is_some_and(|aggression| !aggression.is_finite() || aggression <= 0.0) {
            check.issue(format_args!("{field}.aggression"), "the aggression must be above 0", "1 is linear");
        }
    }
}
