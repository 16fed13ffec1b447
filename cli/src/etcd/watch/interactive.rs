//! `watch --interactive`: opens a watch for each input line.

use super::WatchSpec;
use crate::{
    etcd::{Context, tokenizer},
    failure::{Exit, Failure},
};
use clap::Parser;
use client::{ProgressRequester, Watch};
use std::{
    ffi::OsStr,
    io::{self, BufRead, Write},
    os::unix::ffi::OsStrExt,
};
use tokio::{sync::mpsc, task::JoinSet};

/// Lines that are read ahead.
const LINES_MAX: usize = 16;

#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_version_flag = true)]
struct Line {
    #[command(flatten)]
    spec: WatchSpec,
}

/// Opens watches until the input ends or a command fails. If the server cancels a watch, the others continue.
pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let mut lines = read_lines();
    let mut watches = JoinSet::new();
    let mut progress: Vec<ProgressRequester> = Vec::new();
    loop {
        tokio::select! {
            Some(Ok(failure)) = watches.join_next() => ignore_canceled(failure)?,
            line = lines.recv() => {
                let Some(line) = line else {
                    let failure = Failure::new(Exit::InvalidInput, "error reading watch request line: EOF");
                    return Err(failure.hint("the watches are canceled at the end of the input: keep it open"));
                };
                if let Some((spec, watch)) = execute(context, &line, &progress).await? {
                    progress.push(watch.progress());
                    let context = context.clone();
                    watches.spawn(async move { spec.print(&context, watch).await });
                }
            }
        }
    }
}

fn ignore_canceled(failure: Failure) -> Result<(), Failure> {
    if failure.exit == Exit::Interrupted { Ok(()) } else { Err(failure) }
}

/// Executes a line. Returns the watch if it opened one.
async fn execute(
    context: &Context,
    line: &str,
    progress: &[ProgressRequester],
) -> Result<Option<(WatchSpec, Watch)>, Failure> {
    let words = tokenizer::split(line).unwrap_or_default();
    let words: Vec<_> = words.iter().map(|word| OsStr::from_bytes(word)).collect();
    match words.as_slice() {
        [verb, rest @ ..] if *verb == "watch" => match Line::try_parse_from(rest) {
            Ok(Line { spec }) => open(context, spec, line).await,
            Err(error) => invalid(line, error.to_string().lines().next().unwrap_or_default()),
        },
        [verb] if *verb == "progress" => {
            progress.iter().for_each(ProgressRequester::request);
            Ok(None)
        }
        _ => invalid(line, "only support watch"),
    }
}

async fn open(context: &Context, spec: WatchSpec, line: &str) -> Result<Option<(WatchSpec, Watch)>, Failure> {
    match spec.open(context).await {
        Ok(watch) => Ok(Some((spec, watch))),
        Err(failure) if failure.exit == Exit::BadArgs => invalid(line, &failure.text),
        Err(failure) => ignore_canceled(failure).map(|()| None),
    }
}

fn invalid<T>(line: &str, reason: &str) -> Result<Option<T>, Failure> {
    writeln!(io::stderr(), "Invalid command {line} ({reason})")?;
    Ok(None)
}

/// The lines of standard input. The reading thread exits with the input or with the process.
fn read_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(LINES_MAX);
    std::thread::spawn(move || {
        for line in io::stdin().lock().lines() {
            let Ok(line) = line else { return };
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    lines
}
