//! Scripts for shell completion.

use std::fmt::Write;

use clap::Command;
use clap_complete::Shell;

/// The number of subcommands after which the generator for fish stops.
const FISH_DEPTH: usize = 2;

/// The script for `shell`. It offers no hidden flags or commands.
pub(crate) fn script(shell: Shell, command: &Command) -> Vec<u8> {
    let mut command = visible(command);
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "meshstore", &mut script);
    if shell == Shell::Fish {
        script.extend(deep_fish_flags(&command, &[]).bytes());
    }
    script
}

/// A copy of the command without hidden flags and subcommands.
fn visible(command: &Command) -> Command {
    let flags = command.get_arguments().filter(|argument| !argument.is_hide_set()).cloned();
    let verbs = command.get_subcommands().filter(|verb| !verb.is_hide_set()).map(visible);
    let about = command.get_about().cloned().unwrap_or_default();
    Command::new(command.get_name().to_owned())
        .about(about)
        .visible_aliases(command.get_visible_aliases().map(str::to_owned).collect::<Vec<_>>())
        .args(flags)
        .subcommands(verbs)
}

/// The flags of commands such as `store lease grant`. `path`: the subcommands that lead to `command`.
fn deep_fish_flags(command: &Command, path: &[&str]) -> String {
    let mut lines = String::new();
    let seen: Vec<_> = path.iter().map(|name| format!("__fish_seen_subcommand_from {name}")).collect();
    for flag in command.get_arguments().filter(|_| path.len() > FISH_DEPTH) {
        let Some(long) = flag.get_long() else { continue };
        let help = flag.get_help().map(ToString::to_string).unwrap_or_default().replace('\'', "\\'");
        // Writing to a string cannot fail.
        let _ = writeln!(lines, "complete -c meshstore -n '{}' -l {long} -d '{help}'", seen.join("; and "));
    }
    for inner in command.get_subcommands().filter(|inner| inner.get_name() != "help") {
        lines += &deep_fish_flags(inner, &[path, &[inner.get_name()]].concat());
    }
    lines
}
