//! Scripts for shell completion.

use std::{collections::BTreeSet, fmt::Write};

use clap::{Arg, ArgAction, Command, builder::PossibleValuesParser};
use clap_complete::Shell;
use resources::Kind;

/// The number of subcommands after which the generator for fish stops.
const FISH_DEPTH: usize = 2;

/// The script for `shell`. It offers no hidden flags or commands.
pub(crate) fn script(shell: Shell, command: &Command) -> Vec<u8> {
    let mut command = visible(command)
        .mut_subcommand("mesh", |mesh| mesh.mut_subcommands(|subcommand| subcommand.mut_args(with_kinds)));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "meshstore", &mut script);
    if shell == Shell::Fish {
        script.extend(missing_in_fish(&command, &[]).bytes());
    }
    script
}

/// A copy of the command without hidden flags and subcommands.
fn visible(command: &Command) -> Command {
    let flags = command.get_arguments().filter(|argument| !argument.is_hide_set()).map(without_optional_value);
    let subcommands = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()).map(visible);
    let about = command.get_about().cloned().unwrap_or_default();
    Command::new(command.get_name().to_owned())
        .about(about)
        .visible_aliases(command.get_visible_aliases().map(str::to_owned).collect::<Vec<_>>())
        .args(flags)
        .subcommands(subcommands)
}

/// The generators would require a value after `--prefix[=BOOL]`, and complete nothing else there.
fn without_optional_value(flag: &Arg) -> Arg {
    let (true, Some(long)) = (flag.is_require_equals_set(), flag.get_long()) else { return flag.clone() };
    let switch = Arg::new(flag.get_id()).long(long.to_owned()).short(flag.get_short()).action(ArgAction::SetTrue);
    switch.help(flag.get_help().cloned().unwrap_or_default()).global(flag.is_global_set())
}

/// Offers the kinds for `mesh get` and `mesh delete`. The real commands cannot have this list: they also take short
/// names and groups.
fn with_kinds(argument: Arg) -> Arg {
    if !["kind", "names"].contains(&argument.get_id().as_str()) {
        return argument;
    }
    let plurals: BTreeSet<_> = Kind::ALL.iter().map(|kind| kind.names().plural).collect();
    argument.value_parser(PossibleValuesParser::new(plurals))
}

/// What the generator for fish leaves out: the values of positional arguments, and the flags of commands such as
/// `store lease grant`. `path`: the subcommands above `command`.
fn missing_in_fish(command: &Command, path: &[&str]) -> String {
    let mut lines = String::new();
    let seen: Vec<_> = path.iter().map(|name| format!("__fish_seen_subcommand_from {name}")).collect();
    let condition = seen.join("; and ");
    let values: Vec<_> = command.get_positionals().flat_map(Arg::get_possible_values).collect();
    if !values.is_empty() {
        let names: Vec<_> = values.iter().map(clap::builder::PossibleValue::get_name).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(lines, "complete -c meshstore -n '{condition}' -f -a '{}'", names.join(" "));
    }
    for flag in command.get_arguments().filter(|_| path.len() > FISH_DEPTH) {
        let Some(long) = flag.get_long() else { continue };
        let help = flag.get_help().map_or_default(ToString::to_string).replace('\'', "\\'");
        let _ = writeln!(lines, "complete -c meshstore -n '{condition}' -l {long} -d '{help}'");
    }
    for inner in command.get_subcommands().filter(|inner| inner.get_name() != "help") {
        lines += &missing_in_fish(inner, &[path, &[inner.get_name()]].concat());
    }
    lines
}
