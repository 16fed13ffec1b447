//! etcd's flags that meshstore does not support.
//!
//! - They are never ignored: each is an error that says what to do instead, unless it has etcd's default or another
//!   value without effect.

use clap::{
    Arg, ArgAction, ArgMatches, Command,
    builder::{StringValueParser, TypedValueParser},
    error::{Error, ErrorKind},
};

use crate::duration;

/// An unsupported flag.
pub(super) struct UnsupportedFlag {
    pub(super) name: &'static str,
    /// Whether its name starts with `experimental-` in etcd 3.5.
    was_experimental: bool,
    /// Accepted values, because they have no effect. The first is etcd's default.
    accepted: &'static [&'static str],
    /// What to do instead.
    pub(super) advice: &'static str,
}

const fn unsupported(name: &'static str, accepted: &'static [&'static str], advice: &'static str) -> UnsupportedFlag {
    UnsupportedFlag { name, was_experimental: false, accepted, advice }
}

impl UnsupportedFlag {
    const fn experimental(mut self) -> Self {
        self.was_experimental = true;
        self
    }

    fn accepts(&self, value: &str) -> bool {
        let same = |accepted: &str| {
            let accepted = duration::parse(accepted);
            let value = duration::parse(value);
            accepted.is_ok() && accepted == value
        };
        value.is_empty() || self.accepted.iter().any(|accepted| *accepted == value || same(accepted))
    }
}

pub(super) const NO_HASH_CHECK: &str = "use --corrupt-check-time to compare members";
const ONE_CERTIFICATE: &str = "members use --peer-cert-file as client certificate, too";
const NO_DISCOVERY: &str = "use --discovery-srv or --initial-cluster";
const NO_TUNING: &str = "there is nothing to tune here";
const NO_ROTATION: &str = "use logrotate with copytruncate";
const NO_PPROF: &str =
    "profiles are not served: use perf instead. The flag is accepted, because etcd's sample configuration has it";
const NO_V2: &str = "API v2 and its proxy are not supported";
/// etcd's default configuration of log rotation.
const ROTATION: &str = r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;

pub(super) const FLAGS: &[UnsupportedFlag] = &[
    unsupported("max-wals", &["5"], "the WAL frees its space automatically"),
    unsupported("max-snapshots", &["5"], "there are no snapshot files to count"),
    unsupported("backend-bbolt-freelist-type", &["map", "array"], "the backend is not bbolt"),
    unsupported("backend-batch-interval", &["0s", "100ms"], NO_TUNING),
    unsupported("backend-batch-limit", &["0", "10000"], NO_TUNING),
    unsupported("compaction-batch-limit", &["0", "1000"], NO_TUNING).experimental(),
    unsupported("compaction-sleep-interval", &["0s", "10ms"], NO_TUNING).experimental(),
    unsupported("bootstrap-defrag-threshold-megabytes", &["0"], "space is freed without defragmentation")
        .experimental(),
    unsupported("grpc-keepalive-min-time", &["5s"], "clients may ping at any interval"),
    unsupported("socket-reuse-port", &["false"], "ports are not shared with other processes"),
    unsupported("socket-reuse-address", &["false", "true"], "addresses are always reused"),
    unsupported("raft-read-timeout", &["5s"], NO_TUNING),
    unsupported("raft-write-timeout", &["5s"], NO_TUNING),
    unsupported("initial-election-tick-advance", &["true"], NO_TUNING),
    unsupported("pre-vote", &["true"], "elections always begin with a pre-vote"),
    unsupported(
        "strict-reconfig-check",
        &["true", "false"],
        "membership changes that would lose the quorum are always refused",
    ),
    unsupported("discovery", &[], NO_DISCOVERY),
    unsupported("discovery-fallback", &["proxy", "exit"], NO_DISCOVERY),
    unsupported("discovery-proxy", &[], NO_DISCOVERY),
    unsupported("discovery-endpoints", &[], NO_DISCOVERY),
    unsupported("discovery-token", &[], NO_DISCOVERY),
    unsupported("peer-client-cert-file", &[], ONE_CERTIFICATE),
    unsupported("peer-client-key-file", &[], ONE_CERTIFICATE),
    unsupported(
        "peer-auto-tls",
        &["false"],
        "create the cluster with 'meshstore cluster bootstrap', which makes certificates",
    ),
    unsupported(
        "peer-skip-client-san-verification",
        &["false", "true"],
        "members' certificates are not compared with their addresses",
    )
    .experimental(),
    unsupported("client-cert-file", &[], "the gateway needs no certificate to reach its own member"),
    unsupported("client-key-file", &[], "the gateway needs no certificate to reach its own member"),
    unsupported("logger", &["zap"], "there is one logger; use --log-format for its format"),
    unsupported("enable-log-rotation", &["false"], NO_ROTATION),
    unsupported("log-rotation-config-json", &[ROTATION], NO_ROTATION),
    unsupported("enable-pprof", &["false", "true"], NO_PPROF),
    unsupported("compact-hash-check-time", &["1m"], NO_HASH_CHECK).experimental(),
    unsupported("downgrade-check-time", &["5s"], "downgrades are not supported").experimental(),
    unsupported("warning-apply-duration", &["100ms"], "slow requests are in the metrics").experimental(),
    unsupported("warning-unary-request-duration", &["300ms"], "slow requests are in the metrics").experimental(),
    unsupported("memory-mlock", &["false"], "memory is not locked; disable swap instead").experimental(),
    unsupported("unsafe-no-fsync", &["false"], "writes are always synced to disk"),
    unsupported("enable-v2", &["false"], NO_V2),
    unsupported("enable-v2v3", &[], NO_V2).experimental(),
    unsupported("v2-deprecation", &["not-yet", "write-only", "write-only-drop-data", "gone"], NO_V2),
    unsupported("proxy", &["off"], NO_V2),
    unsupported("proxy-failure-wait", &["5000"], NO_V2),
    unsupported("proxy-refresh-interval", &["30000"], NO_V2),
    unsupported("proxy-dial-timeout", &["1000"], NO_V2),
    unsupported("proxy-write-timeout", &["5000"], NO_V2),
    unsupported("proxy-read-timeout", &["0"], NO_V2),
];

/// Adds the unsupported flags to a command, hidden.
#[derive(Debug, Default)]
pub(super) struct UnsupportedFlags;

impl clap::FromArgMatches for UnsupportedFlags {
    fn from_arg_matches(_: &ArgMatches) -> Result<Self, Error> {
        Ok(Self)
    }

    fn update_from_arg_matches(&mut self, _: &ArgMatches) -> Result<(), Error> {
        Ok(())
    }
}

impl clap::Args for UnsupportedFlags {
    fn augment_args(command: Command) -> Command {
        command.args(FLAGS.iter().map(argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn argument(flag: &'static UnsupportedFlag) -> Arg {
    let is_bool = matches!(flag.accepted.first(), Some(&("true" | "false")));
    let argument =
        Arg::new(flag.name).long(flag.name).hide(true).action(ArgAction::Append).value_parser(UnsupportedValue(flag));
    let argument = if flag.was_experimental {
        argument.alias(super::experimental(flag.name)).env(super::renamed_variable(flag.name))
    } else {
        argument.env(super::variable(flag.name))
    };
    if is_bool { argument.num_args(0..=1).require_equals(true).default_missing_value("true") } else { argument }
}

/// Parses a value, and fails if it is not accepted.
#[derive(Clone)]
struct UnsupportedValue(&'static UnsupportedFlag);

impl TypedValueParser for UnsupportedValue {
    type Value = String;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &std::ffi::OsStr,
    ) -> Result<Self::Value, Error> {
        let value = StringValueParser::new().parse_ref(command, argument, value)?;
        let UnsupportedFlag { name, advice, .. } = *self.0;
        if self.0.accepts(&value) {
            return Ok(value);
        }
        let text = format!("--{name} is not supported, remove it: {advice}\n");
        Err(Error::raw(ErrorKind::InvalidValue, text).with_cmd(command))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(words: &[&str]) -> Result<(), String> {
        let command = <UnsupportedFlags as clap::Args>::augment_args(Command::new("server"));
        let words = ["server"].iter().chain(words);
        command.try_get_matches_from(words).map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn only_values_without_effect_are_accepted() {
        let accepted: [&[&str]; 7] = [
            &[],
            &["--logger=zap"],
            &["--pre-vote"],
            &["--enable-pprof=false"],
            &["--discovery-token", ""],
            &["--compact-hash-check-time", "60s"],
            &["--experimental-peer-skip-client-san-verification"],
        ];
        for words in accepted {
            assert_eq!(outcome(words), Ok(()), "{words:?}");
        }
        let rejected: [(&[&str], &str); 5] = [
            (&["--experimental-compact-hash-check-time", "1h"], "--corrupt-check-time"),
            (&["--discovery-token", "x"], "use --discovery-srv"),
            (&["--pre-vote=false"], "pre-vote"),
            (&["--peer-auto-tls"], "cluster bootstrap"),
            (&["--max-wals", "9"], "frees its space"),
        ];
        for (words, advice) in rejected {
            let text = outcome(words).unwrap_err();
            assert!(text.contains(advice), "{words:?}: {text}");
        }
    }
}
