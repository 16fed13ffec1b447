//! Parses `--auto-compaction-mode` and `--auto-compaction-retention`.

use std::{num::NonZeroU64, time::Duration};

use store::AutoCompaction;

use crate::{duration, failure::Failure};

/// The compaction without `--auto-compaction-retention`. It keeps two hours, because an SLO rolls back a change of the
/// last hour, and needs the version before that change.
const DEFAULT: AutoCompaction = AutoCompaction::WhenHalfFull(Duration::from_hours(2));

/// The unit of a retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mode {
    /// Time
    #[default]
    Periodic,
    /// Revisions
    Revision,
}

/// A retention of 0 disables compaction. As in etcd, a period without a unit is in hours.
pub(super) fn parse(mode: Mode, retention: Option<&str>) -> Result<Option<AutoCompaction>, Failure> {
    let Some(retention) = retention else { return Ok(Some(DEFAULT)) };
    let malformed = |expected: &str| {
        let failure = Failure::bad_args(format!("--auto-compaction-retention {retention:?} is not {expected}"));
        failure.hint("examples: 1 (one hour), 5m, or with --auto-compaction-mode revision: 1000")
    };
    let number = retention.parse::<u64>().ok();
    match mode {
        Mode::Revision => {
            let revisions = number.ok_or_else(|| malformed("a number of revisions"))?;
            Ok(NonZeroU64::new(revisions).map(AutoCompaction::Revisions))
        }
        Mode::Periodic => {
            let hours = number.map(|hours| Duration::from_secs(hours.saturating_mul(3600)));
            let period = hours.map_or_else(|| duration::parse(retention), Ok).map_err(|_| malformed("a period"))?;
            Ok(Some(period).filter(|period| !period.is_zero()).map(AutoCompaction::Periodic))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_is_parsed_as_in_etcd() {
        let revisions = |count| NonZeroU64::new(count).map(AutoCompaction::Revisions);
        let cases = [
            (Mode::Periodic, None, Some(Some(DEFAULT))),
            (Mode::Periodic, Some("0"), Some(None)),
            (Mode::Periodic, Some("1"), Some(Some(AutoCompaction::Periodic(Duration::from_hours(1))))),
            (Mode::Periodic, Some("5m"), Some(Some(AutoCompaction::Periodic(Duration::from_mins(5))))),
            (Mode::Periodic, Some("often"), None),
            (Mode::Revision, Some("0"), Some(None)),
            (Mode::Revision, Some("1000"), Some(revisions(1000))),
            (Mode::Revision, Some("5m"), None),
        ];
        for (mode, retention, expected) in cases {
            assert_eq!(parse(mode, retention).ok(), expected, "{mode:?} {retention:?}");
        }
    }
}
