//! Time in whole seconds, and its formats in certificates.

use std::time::{Duration, SystemTime};

use chrono::DateTime;

/// 9999-12-31T23:59:59Z, the latest time in X.509.
const LAST: u64 = 253_402_300_799;
/// 2050-01-01T00:00:00Z: from here on X.509 writes four-digit years. Source: RFC 5280, section 4.1.2.5.
const GENERALIZED_FROM: u64 = 2_524_608_000;

/// A time in whole seconds since the Unix epoch, before the year 10000.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct Time(u64);

impl Time {
    /// Converts seconds since the Unix epoch. `None` from the year 10000 on.
    pub fn new(seconds: u64) -> Option<Self> {
        (seconds <= LAST).then_some(Self(seconds))
    }

    /// The current time, rounded down. Not for use in apply, which must be deterministic.
    pub fn now() -> Self {
        let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self(since_epoch.as_secs().min(LAST))
    }

    /// Seconds since the Unix epoch.
    pub fn get(self) -> u64 {
        self.0
    }

    /// Seconds since the Unix epoch, for protobuf messages.
    pub fn to_wire(self) -> i64 {
        i64::try_from(self.0).expect("years up to 9999 fit in an i64")
    }

    /// Adds whole seconds. Saturates at the year 9999.
    #[must_use]
    pub fn saturating_add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span.as_secs()).min(LAST))
    }

    /// Subtracts whole seconds. Saturates at the Unix epoch.
    #[must_use]
    pub fn saturating_sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(span.as_secs()))
    }

    /// The time since `earlier`; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_secs(self.0.saturating_sub(earlier.0))
    }

    /// Formats the time as in RFC 3339, for example `2026-11-24T14:12:00Z`.
    pub fn rfc3339(self) -> String {
        types::rfc3339(SystemTime::UNIX_EPOCH + Duration::from_secs(self.0))
    }

    /// Whether X.509 uses a four-digit year (`GeneralizedTime`).
    pub(crate) fn is_generalized(self) -> bool {
        self.0 >= GENERALIZED_FROM
    }

    /// `YYMMDDHHMMSSZ`, or with a four-digit year from 2050 on.
    pub(crate) fn x509_text(self) -> String {
        let date = DateTime::from_timestamp(self.to_wire(), 0).expect("a time is before the year 10000");
        date.format(if self.is_generalized() { "%Y%m%d%H%M%SZ" } else { "%y%m%d%H%M%SZ" }).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_for_x509_and_rfc3339() {
        for (seconds, x509, rfc3339) in [
            (0, "700101000000Z", "1970-01-01T00:00:00Z"),
            (951_782_400, "000229000000Z", "2000-02-29T00:00:00Z"),
            (1_795_382_400, "261122212000Z", "2026-11-22T21:20:00Z"),
            (GENERALIZED_FROM - 1, "491231235959Z", "2049-12-31T23:59:59Z"),
            (GENERALIZED_FROM, "20500101000000Z", "2050-01-01T00:00:00Z"),
            (4_107_542_400, "21000301000000Z", "2100-03-01T00:00:00Z"),
            (LAST, "99991231235959Z", "9999-12-31T23:59:59Z"),
        ] {
            assert_eq!((Time(seconds).x509_text().as_str(), Time(seconds).rfc3339().as_str()), (x509, rfc3339));
        }
        assert_eq!(Time::new(LAST + 1), None);
    }
}
