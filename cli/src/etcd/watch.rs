//! `watch`: prints changes of keys, or runs a command for each.

use super::{Context, exec, key_range, keys::revision};
use crate::{
    failure::{Exit, Failure},
    output::{Response, quoted},
};
use bytes::Bytes;
use client::{ClientError, Event, Watch, WatchBatch, WatchOptions};
use futures_util::StreamExt;
use std::{
    ffi::OsString,
    io::{self, Write},
};
use types::KeyRange;

/// Watches keys and prints their changes until Ctrl-C; a command after -- runs for each change
///
/// The command gets `ETCD_WATCH_REVISION`, `ETCD_WATCH_EVENT_TYPE`, `ETCD_WATCH_KEY` and `ETCD_WATCH_VALUE`. The last
/// three are in double quotes with Go's escapes. KEY and `RANGE_END` can also be given by `ETCDCTL_WATCH_KEY` and
/// `ETCDCTL_WATCH_RANGE_END`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore watch foo
  meshstore watch --prefix /mesh/ --rev 42
  meshstore watch a z --prev-kv -w json
  meshstore watch --prefix /config/ -- ./reload.sh")]
pub(crate) struct WatchArgs {
    /// The key, or the first key of a range
    #[arg(value_parser = key_range::bytes())]
    key: Option<Bytes>,
    /// End of the range, exclusive
    #[arg(value_parser = key_range::bytes())]
    range_end: Option<Bytes>,
    /// All keys with prefix KEY
    #[arg(long)]
    prefix: bool,
    /// First revision to watch; 0 for changes from now on
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    rev: i64,
    /// Print the previous key and value, too
    #[arg(long)]
    prev_kv: bool,
    /// Print the server's progress notifications, too
    #[arg(long)]
    progress_notify: bool,
    /// Command to run for each change, with its arguments
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl WatchArgs {
    /// The range from the arguments or from environment variables, but not from both.
    fn keys(&self, env: impl Fn(&str) -> Option<OsString>) -> Result<KeyRange, Failure> {
        let env = |name: &str| env(name).map(OsString::into_encoded_bytes).map(Bytes::from);
        let env = |name: &str| env(name).filter(|value| !value.is_empty());
        let (key, end) = match (&self.key, env("ETCDCTL_WATCH_KEY")) {
            (Some(_), Some(_)) => {
                return Err(Failure::bad_args("bad number of arguments (found conflicting environment key)"));
            }
            (Some(key), None) => (key.clone(), self.range_end.clone()),
            (None, Some(key)) => (key, env("ETCDCTL_WATCH_RANGE_END")),
            (None, None) => return Err(Failure::bad_args("bad number of arguments").hint("give a key to watch")),
        };
        if end.is_some() && self.prefix {
            return Err(Failure::bad_args("`range_end` and `--prefix` are mutually exclusive"));
        }
        if key.is_empty() && end.is_none() {
            return Ok(KeyRange::all());
        }
        key_range::parse(&key, end.as_ref(), self.prefix, false)
    }

    async fn open(&self, context: &Context) -> Result<Watch, Failure> {
        let range = self.keys(|name| std::env::var_os(name))?;
        let options = WatchOptions {
            start: revision(self.rev)?,
            prev_kv: self.prev_kv,
            progress: self.progress_notify,
            ..WatchOptions::default()
        };
        context.client()?.watch(range, options).await.map_err(|error| match error {
            ClientError::Unavailable { .. } => error.into(),
            error => canceled(&error),
        })
    }

    /// Prints events until the watch is canceled, which is always a failure.
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let mut watch = self.open(&context).await?;
        while let Some(batch) = watch.next().await {
            self.print_batch(&context, &batch.map_err(|error| canceled(&error))?).await?;
        }
        Err(Failure::new(Exit::Interrupted, "watch is canceled by the server"))
    }

    async fn print_batch(&self, context: &Context, batch: &WatchBatch) -> Result<(), Failure> {
        context.print(&Response::Watch(batch))?;
        if self.command.is_empty() {
            return Ok(());
        }
        for event in &batch.events {
            let status = exec::run(&self.command, &variables(batch, event)).await?;
            if !status.success() {
                let words: Vec<_> = self.command.iter().map(|word| quoted(word.as_bytes())).collect();
                writeln!(io::stderr(), "command [{}] error ({})", words.join(" "), exec::describe(status))?;
                return Err(Failure::already_printed(Exit::Error));
            }
        }
        Ok(())
    }
}

/// The environment variables of a command.
fn variables(batch: &WatchBatch, event: &Event) -> [(&'static str, String); 4] {
    let (kind, value) = match event {
        Event::Put { kv, .. } => ("PUT", &kv.value[..]),
        Event::Delete { .. } => ("DELETE", &b""[..]),
    };
    [
        ("ETCD_WATCH_REVISION", batch.store_revision.to_string()),
        ("ETCD_WATCH_EVENT_TYPE", quoted(kind.as_bytes())),
        ("ETCD_WATCH_KEY", quoted(event.key())),
        ("ETCD_WATCH_VALUE", quoted(value)),
    ]
}

/// Prints the cancellation of a watch like etcdctl. The hint has the revision to continue from.
fn canceled(error: &ClientError) -> Failure {
    // An error is ignored, because standard error may be closed. The exit code also reports the cancellation.
    let _ = writeln!(io::stderr(), "watch was canceled ({error})");
    let failure = Failure::new(Exit::Interrupted, "watch is canceled by the server");
    match error {
        ClientError::Compacted { oldest: Some(oldest), .. } => {
            failure.hint(format!("the oldest revision is --rev {oldest}"))
        }
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: WatchArgs,
    }

    type Variables<'a> = &'a [(&'a str, &'a str)];

    #[test]
    fn keys_come_from_arguments_or_environment() {
        let all = Some(KeyRange::all());
        let one = Some(KeyRange::One("a".into()));
        let range = Some(KeyRange::Between("a".into(), "c".into()));
        let prefix = Some(KeyRange::prefix("a"));
        let cases: [(&[&str], Variables<'_>, Option<KeyRange>); 10] = [
            (&["a"], &[], one.clone()),
            (&["a", "c"], &[], range.clone()),
            (&["a", "--prefix"], &[], prefix),
            (&["", "--prefix"], &[], all.clone()),
            (&[""], &[], all),
            (&["a", "c", "--prefix"], &[], None),
            (&[], &[], None),
            (&[], &[("ETCDCTL_WATCH_KEY", "a")], one),
            (&["--", "echo"], &[("ETCDCTL_WATCH_KEY", "a"), ("ETCDCTL_WATCH_RANGE_END", "c")], range),
            (&["b"], &[("ETCDCTL_WATCH_KEY", "a")], None),
        ];
        for (words, variables, expected) in cases {
            let args = Line::try_parse_from(["watch"].iter().chain(words)).unwrap().args;
            let env = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.into());
            assert_eq!(args.keys(env).ok(), expected, "{words:?} {variables:?}");
        }
    }

    #[test]
    fn a_command_follows_two_dashes() {
        let args = Line::try_parse_from(["watch", "a", "--rev", "3", "--", "sh", "-c", "x"]).unwrap().args;
        assert_eq!((args.key.as_deref(), args.rev), (Some(&b"a"[..]), 3));
        assert_eq!(args.command, ["sh", "-c", "x"]);
    }
}
