//! Shell completion. A short script for each shell passes the command line to the hidden command `__complete`, which
//! prints the candidates. Without a candidate, the shell completes the names of files.
//!
//! - Users keep a script across upgrades, so the interface of `__complete` must not change. That is why the scripts are
//!   not those of `clap_complete`. Its script for bash also breaks up `--server HOST:PORT` and `--context=NAME`.
//! - The names of resources come from the mesh that the command line selects. If that fails, there are none.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    io::{self, Write},
    time::Duration,
};

use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, ValueHint};
use clap_complete::{ArgValueCompleter, CompletionCandidate};
use client::mesh::{GetRequest, Resource};
use resources::Kind;
use types::printable;

use crate::mesh::AdminFlags;

/// How long the user waits for a mesh that does not respond.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A shell that has a completion script.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

impl Shell {
    pub(crate) fn script(self) -> &'static str {
        match self {
            Self::Bash => include_str!("completion/meshstore.bash"),
            Self::Zsh => include_str!("completion/meshstore.zsh"),
            Self::Fish => include_str!("completion/meshstore.fish"),
        }
    }
}

/// Prints the candidates for the last of `words`, one on each line. A tab separates a candidate from its description.
pub(crate) fn print_candidates(root: Command, words: &[String], out: &mut dyn Write) -> io::Result<()> {
    let Some(current) = words.last() else { return Ok(()) };
    let mut matches = root.clone().ignore_errors(true).try_get_matches_from(words).unwrap_or_default();
    while let Some((_, inner)) = matches.remove_subcommand() {
        matches = inner;
    }
    let mut root = with_completers(root, &matches);
    let line = words.iter().map(Into::into).collect();
    for candidate in clap_complete::engine::complete(&mut root, line, words.len() - 1, None)? {
        let value = candidate.get_value().to_string_lossy();
        // Flags are offered only after a `-`, because they would crowd out the names of resources and of files.
        if current.starts_with('-') || !value.starts_with('-') {
            let help = candidate.get_help().map_or_default(ToString::to_string);
            writeln!(out, "{}\t{}", printable(&value), help.lines().next().unwrap_or_default())?;
        }
    }
    Ok(())
}

/// Prepares `command` and its subcommands for the engine. `matches`: the arguments that the user has typed.
fn with_completers(command: Command, matches: &ArgMatches) -> Command {
    let has_admin_flags = command.get_arguments().any(|flag| flag.get_id() == "credentials");
    let takes_resources =
        command.get_positionals().next().is_some_and(|first| matches!(first.get_id().as_str(), "kind" | "names"));
    let completer = |values: fn(&ArgMatches, &str) -> BTreeSet<String>| {
        let matches = matches.clone();
        ArgValueCompleter::new(move |current: &OsStr| {
            let current = current.to_string_lossy();
            let values = values(&matches, &current).into_iter().filter(|value| value.starts_with(&*current));
            values.map(CompletionCandidate::new).collect::<Vec<_>>()
        })
    };
    let command = command.mut_args(|argument| match argument.get_id().as_str() {
        "kind" | "name" | "names" if has_admin_flags && takes_resources => argument.add(completer(kinds_or_names)),
        "namespace" if has_admin_flags => argument.add(completer(namespaces)),
        _ if argument.is_require_equals_set() => without_optional_value(&argument),
        // The shell completes paths better than the engine: it quotes them, and descends into directories.
        _ if argument.get_action().takes_values() => argument.value_hint(ValueHint::Other),
        _ => argument,
    });
    command.mut_subcommands(|inner| with_completers(inner, matches))
}

/// Turns a flag with an optional value into a switch. The completion engine would take the word after `--prefix[=BOOL]`
/// for its value.
fn without_optional_value(flag: &Arg) -> Arg {
    let switch = Arg::new(flag.get_id()).short(flag.get_short()).action(ArgAction::SetTrue).hide(flag.is_hide_set());
    let switch = switch.long(flag.get_long().unwrap_or_default().to_owned()).global(flag.is_global_set());
    switch.help(flag.get_help().cloned().unwrap_or_default())
}

/// The values for a word of `KIND NAME…` or `KIND/NAME…`.
fn kinds_or_names(matches: &ArgMatches, current: &str) -> BTreeSet<String> {
    let namespace = values_of(matches, "namespace").pop().unwrap_or_else(|| "default".to_owned());
    let names = |kind: &str| fetch(matches, kind, &namespace).into_iter().map(|resource| resource.name);
    let typed = ["kind", "name", "names"].map(|id| values_of(matches, id)).concat();
    match (current.split_once('/'), &typed[..]) {
        (Some((kind, _)), _) => names(kind).map(|name| format!("{kind}/{name}")).collect(),
        (None, [kind, _, ..]) if !kind.contains('/') => names(kind).collect(),
        (None, _) => Kind::ALL.iter().map(|kind| kind.names().plural.to_owned()).collect(),
    }
}

/// The namespaces to offer. A namespace needs no resource of its own, so the namespaces of Services count, too.
fn namespaces(matches: &ArgMatches, _current: &str) -> BTreeSet<String> {
    let namespace =
        |resource: Resource| if resource.kind == Kind::Namespace.name() { resource.name } else { resource.namespace };
    fetch(matches, "namespaces,services", "").into_iter().map(namespace).collect()
}

fn values_of(matches: &ArgMatches, id: &str) -> Vec<String> {
    let values = matches.try_get_raw(id).ok().flatten().unwrap_or_default();
    values.map(|value| value.to_string_lossy().into_owned()).collect()
}

/// The resources in the mesh that `matches` select. `namespace`: empty for all.
fn fetch(matches: &ArgMatches, kind: &str, namespace: &str) -> Vec<Resource> {
    let request = GetRequest { kind: kind.to_owned(), namespace: namespace.to_owned(), ..GetRequest::default() };
    let response =
        async { AdminFlags::from_arg_matches(matches).ok()?.reader().await.ok()?.mesh_get(request).await.ok() };
    // clap's completion engine calls this function synchronously, so it blocks on the runtime.
    let runtime = tokio::runtime::Handle::current();
    let response = tokio::task::block_in_place(|| runtime.block_on(Box::pin(tokio::time::timeout(TIMEOUT, response))));
    response.ok().flatten().map_or_default(|response| response.resources)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(line: &str) -> Vec<String> {
        let words: Vec<_> = format!("meshstore {line}").split(' ').map(str::to_owned).collect();
        let mut out = Vec::new();
        print_candidates(crate::command(), &words, &mut out).unwrap();
        String::from_utf8(out).unwrap().lines().map(|line| line.split('\t').next().unwrap().to_owned()).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn commands_flags_and_kinds_are_completed() {
        let cases: [(&str, &[&str]); 8] = [
            ("store lease gr", &["grant"]),
            ("store lease timetolive --keys --ins", &["--insecure-transport", "--insecure-skip-tls-verify"]),
            ("mesh get --a", &["--all-namespaces"]),
            ("mesh get -A destinationr", &["destinationrules"]),
            ("--server a mesh delete --dry-run destinationr", &["destinationrules"]),
            ("mesh history --output=j", &["--output=json"]),
            ("mesh apply -f /", &[]),
            ("mesh get --credentials /nonexistent services ", &[]),
        ];
        for (line, expected) in cases {
            assert_eq!(candidates(line), expected, "{line}");
        }
    }
}
