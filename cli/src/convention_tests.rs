//! Walks all commands, so that a new one keeps the conventions of `docs/reference/scripting.md`.

use std::ffi::OsString;

use clap::{Arg, Command};

/// The commands without `-o json`, each with the reason.
const WITHOUT_JSON: [(&str, &str); 21] = [
    ("__complete", "the completion scripts read its output"),
    ("cluster credential sign", "the CLI of another release reads its output"),
    ("completion", "it prints a script"),
    ("context delete", "it prints nothing to standard output"),
    ("context import", "it prints nothing to standard output"),
    ("context use", "it prints nothing to standard output"),
    ("demo", "it runs until it is stopped"),
    ("demo app", "it runs until it is stopped"),
    ("exec", "the output is that of its command"),
    ("login", "it is interactive"),
    ("man-pages", "it only writes files"),
    ("proxy cleanup", "it only logs"),
    ("proxy gateway", "it runs until it is stopped"),
    ("proxy logs", "it prints a log"),
    ("proxy node-agent", "it runs until it is stopped"),
    ("proxy redirect", "it only logs"),
    ("proxy sidecar", "it runs until it is stopped"),
    ("proxy wait", "its exit status is its result"),
    ("remove-node-agent", "it only logs"),
    ("run", "the output is that of the application"),
    ("server", "it runs until it is stopped"),
];

/// Each command that runs something, with the words that name it. etcdctl's commands are left out: they have its
/// conventions, and `tests/end_to_end/cli.rs` compares them with it.
fn own_commands() -> Vec<(String, Command)> {
    fn walk(command: &Command, path: &str, found: &mut Vec<(String, Command)>) {
        if !command.is_subcommand_required_set() {
            found.push((path.to_owned(), command.clone()));
        }
        for inner in command.get_subcommands() {
            walk(inner, &format!("{path} {}", inner.get_name()), found);
        }
    }
    let mut found = Vec::new();
    for command in super::command().get_subcommands().filter(|one| !super::etcd::is_command(one.get_name())) {
        walk(command, command.get_name(), &mut found);
    }
    found
}

fn words(line: &str) -> Vec<OsString> {
    ["meshstore"].into_iter().chain(line.split_whitespace()).map(OsString::from).collect()
}

/// The exit status of a command line that does not parse. One parser serves all lines, since building it is slow.
fn status(parser: &mut Command, line: &str) -> u8 {
    let words = words(line);
    let error = parser.try_get_matches_from_mut(&words).expect_err(line);
    super::usage_status(&error, &words)
}

#[test]
fn every_command_with_a_result_prints_json() {
    let is_json_flag = |flag: &Arg| {
        let has_short = flag.get_short_and_visible_aliases().is_some_and(|shorts| shorts.contains(&'o'));
        has_short && flag.get_possible_values().iter().any(|format| format.get_name() == "json")
    };
    let without = own_commands().into_iter().filter(|(_, command)| !command.get_arguments().any(is_json_flag));
    let mut without: Vec<_> = without.map(|(path, _)| path).collect();
    without.sort();
    assert_eq!(without, WITHOUT_JSON.map(|(path, _reason)| path));
}

#[test]
fn every_usage_error_has_one_exit_status() {
    let mut parser = super::command();
    for (path, command) in own_commands() {
        assert_eq!(status(&mut parser, &format!("{path} --no-such-flag")), 128, "{path}");
        if command.get_arguments().any(|argument| argument.is_required_set() && argument.get_env().is_none()) {
            assert_eq!(status(&mut parser, &path), 128, "{path}");
        }
    }
    for line in ["unknown", "mesh", "mesh unknown", "mesh get vs -o unknown", "cluster members -o unknown"] {
        assert_eq!(status(&mut parser, line), 128, "{line}");
    }
    for line in ["--help", "--version", "mesh get --help"] {
        assert_eq!(status(&mut parser, line), 0, "{line}");
    }
}

#[test]
fn the_commands_of_etcdctl_keep_its_exit_statuses() {
    let mut parser = super::command();
    for (line, expected) in [
        ("get", 128),
        ("get a --unknown", 1),
        ("--server mesh store get a --unknown", 1),
        ("get a -w unknown", 4),
        ("-w unknown get a", 4),
        ("lease unknown", 1),
        ("lease", 0),
    ] {
        assert_eq!(status(&mut parser, line), expected, "{line}");
    }
}
