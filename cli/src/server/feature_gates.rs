//! etcd's feature gates, and their `--experimental-…` flags in etcd 3.5.
//!
//! - Every gate may be disabled. Enabling one either works, logs a warning about what meshstore does instead, or is an
//!   error.

use clap::{Arg, ArgAction, ArgMatches, Command, error::Error};
use tracing::warn;

use super::{unsupported_flags::NO_HASH_CHECK, variable};
use crate::bool_flags;

/// A feature gate.
struct Gate {
    name: &'static str,
    /// The gate's flag in etcd 3.5. Empty for newer gates.
    old_flag: &'static str,
    enabled: Enabled,
}

/// What happens when a gate is enabled.
#[derive(Clone, Copy)]
enum Enabled {
    /// The gate works, or has no effect.
    Accepted,
    /// A warning says what meshstore does instead.
    Warning(&'static str),
    /// Enabling the gate is an error, with this advice.
    Rejected(&'static str),
}

use Enabled::{Accepted, Rejected, Warning};

const fn gate(name: &'static str, old_flag: &'static str, enabled: Enabled) -> Gate {
    Gate { name, old_flag, enabled }
}

const NO_INITIAL_CHECK: &str = "InitialCorruptCheck: a start always verifies all checksums, but the members are compared \
     only in the seconds after it, while this one serves";

const GATES: &[Gate] = &[
    gate("InitialCorruptCheck", "experimental-initial-corrupt-check", Warning(NO_INITIAL_CHECK)),
    gate("CompactHashCheck", "experimental-compact-hash-check-enabled", Rejected(NO_HASH_CHECK)),
    gate("LeaseCheckpoint", "experimental-enable-lease-checkpoint", Accepted),
    gate("LeaseCheckpointPersist", "experimental-enable-lease-checkpoint-persist", Accepted),
    gate("StopGRPCServiceOnDefrag", "experimental-stop-grpc-service-on-defrag", Accepted),
    gate("TxnModeWriteWithSharedBuffer", "experimental-txn-mode-write-with-shared-buffer", Accepted),
    gate("FastLeaseKeepAlive", "", Accepted),
    gate("PriorityRequest", "", Rejected("requests have no priorities")),
    gate("SetMemberLocalAddr", "", Rejected("members connect from the address that the kernel chooses")),
    gate("AllBeta", "", Accepted),
    gate("AllAlpha", "", Rejected("enable feature gates one by one")),
];

/// The gates that cannot be enabled, with the advice for each.
#[cfg(test)]
pub(super) fn rejected() -> impl Iterator<Item = (&'static str, &'static str)> {
    GATES.iter().filter_map(|gate| match gate.enabled {
        Rejected(advice) => Some((gate.name, advice)),
        Accepted | Warning(_) => None,
    })
}

/// The parsed feature gates.
#[derive(Debug, Default)]
pub(super) struct FeatureGateFlags {
    warnings: Vec<&'static str>,
}

impl FeatureGateFlags {
    /// Logs what meshstore does instead of the enabled gates.
    pub(super) fn warn(&self) {
        self.warnings.iter().for_each(|text| warn!("{text}"));
    }

    #[cfg(test)]
    pub(super) fn warnings(&self) -> &[&'static str] {
        &self.warnings
    }
}

/// The flag with a list of gates.
const FLAG: &str = "feature-gates";

impl clap::FromArgMatches for FeatureGateFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let flags = GATES.iter().map(|gate| gate.old_flag).filter(|flag| !flag.is_empty()).chain([FLAG]);
        let settings = flags.filter_map(|flag| matches.get_many::<Setting>(flag)).flatten();
        let mut warnings: Vec<_> = settings.filter_map(|setting| setting.warning).collect();
        warnings.dedup();
        Ok(Self { warnings })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl clap::Args for FeatureGateFlags {
    fn augment_args(command: Command) -> Command {
        let list = hidden(FLAG).value_name("GATE=BOOL,…").value_delimiter(',').value_parser(set);
        let old_flags = GATES.iter().filter(|gate| !gate.old_flag.is_empty()).map(|gate| {
            let flag = hidden(gate.old_flag).num_args(0..=1).require_equals(true).default_missing_value("true");
            flag.value_name("BOOL").value_parser(move |text: &str| gate.set(text))
        });
        command.arg(list).args(old_flags)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn hidden(flag: &'static str) -> Arg {
    Arg::new(flag).long(flag).hide(true).action(ArgAction::Append).env(variable(flag))
}

/// A parsed `GATE=BOOL`.
#[derive(Clone, Copy, Debug)]
struct Setting {
    warning: Option<&'static str>,
}

/// Parses `GATE=BOOL`.
fn set(text: &str) -> Result<Setting, String> {
    let (name, value) = text.split_once('=').ok_or_else(|| format!("{text:?} is not written as GATE=true"))?;
    let gate = GATES.iter().find(|gate| gate.name == name.trim());
    gate.ok_or_else(|| format!("unknown feature gate {name:?}"))?.set(value.trim())
}

impl Gate {
    fn set(&self, value: &str) -> Result<Setting, String> {
        let enable = bool_flags::parse(value)?;
        match self.enabled {
            Rejected(advice) if enable => Err(advice.to_owned()),
            Warning(text) if enable => Ok(Setting { warning: Some(text) }),
            Accepted | Warning(_) | Rejected(_) => Ok(Setting { warning: None }),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn warnings(words: &[&str]) -> Result<Vec<&'static str>, String> {
        let command = FeatureGateFlags::augment_args(Command::new("server")).no_binary_name(true);
        let matches = command.try_get_matches_from(words);
        matches
            .and_then(|matches| FeatureGateFlags::from_arg_matches(&matches))
            .map(|flags| flags.warnings)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn an_enabled_gate_works_or_warns_or_fails() {
        let cases: [(&[&str], usize); 7] = [
            (&[], 0),
            (&["--feature-gates=InitialCorruptCheck=false,CompactHashCheck=false,AllAlpha=false"], 0),
            (&["--feature-gates", "InitialCorruptCheck=true"], 1),
            (&["--experimental-initial-corrupt-check"], 1),
            (&["--experimental-initial-corrupt-check=true", "--feature-gates=InitialCorruptCheck=true"], 1),
            (&["--experimental-txn-mode-write-with-shared-buffer=false", "--feature-gates=FastLeaseKeepAlive=true"], 0),
            (&["--experimental-stop-grpc-service-on-defrag=true", "--experimental-enable-lease-checkpoint"], 0),
        ];
        for (words, expected) in cases {
            assert_eq!(warnings(words).map(|warnings| warnings.len()), Ok(expected), "{words:?}");
        }
        for (word, advice) in [
            ("--feature-gates=CompactHashCheck=true", "--corrupt-check-time"),
            ("--experimental-compact-hash-check-enabled", "--corrupt-check-time"),
            ("--feature-gates=AllAlpha=true", "one by one"),
            ("--feature-gates=Xyzzy=true", "unknown feature gate \"Xyzzy\""),
            ("--feature-gates=InitialCorruptCheck", "GATE=true"),
            ("--feature-gates=InitialCorruptCheck=maybe", "neither true nor false"),
        ] {
            let text = warnings(&[word]).unwrap_err();
            assert!(text.contains(advice), "{word}: {text}");
        }
    }
}
