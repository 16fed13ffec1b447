//! Bool flags as in etcdctl, which may have a value: `--prefix`, `--prefix=false`.

use clap::{ArgAction, Command};

/// Parses the value of a bool flag, like Go's `strconv.ParseBool`.
pub(crate) fn parse(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(format!("{text:?} is neither true nor false")),
    }
}

/// Lets all bool flags of a command and its subcommands take a value.
pub(crate) fn with_values(command: Command) -> Command {
    let command = command.mut_args(|argument| match argument.get_action() {
        ArgAction::SetTrue => argument
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_value("false")
            .default_missing_value("true")
            .value_parser(parse)
            .hide_default_value(true)
            .value_name("BOOL"),
        _ => argument,
    });
    command.mut_subcommands(with_values)
}
