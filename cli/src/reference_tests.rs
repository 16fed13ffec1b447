//! Generates `docs/reference/commands.md` from the help texts. `UPDATE_DOCS=1 cargo test -p meshstore-cli` writes it.

use std::{fs, path::Path};

use clap::{Arg, Command, builder::PossibleValue};

/// Headings of flags that many commands have. Each is printed once, for the command that follows it here.
const SHARED: [(&str, &str); 3] = [
    ("Connection", "meshstore mesh apply"),
    ("Connection and output", "meshstore get"),
    ("Logging", "meshstore server"),
];

/// The values of `--output`.
const FORMATS: [&str; 4] = ["table", "wide", "yaml", "json"];

/// Compares a generated page with the file, or with `UPDATE_DOCS` writes it.
pub(super) fn assert_is_current(page: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(page);
    let generated = format!("<!-- Generated. To update: UPDATE_DOCS=1 cargo test -p meshstore-cli -->\n{generated}");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, &generated).expect("writable");
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    assert!(written == generated, "{} is stale: run UPDATE_DOCS=1 cargo test -p meshstore-cli", path.display());
}

fn section(command: &Command, path: &str) -> String {
    let visible = command.get_subcommands().filter(|inner| !inner.is_hide_set() && inner.get_name() != "help");
    let inner: String = visible.map(|inner| section(inner, &format!("{path} {}", inner.get_name()))).collect();
    let depth = path.split(' ').count();
    let heading = format!("\n{} {path}\n\n", "#".repeat(depth));
    if depth == 1 {
        return inner;
    }
    if command.has_subcommands() {
        return format!("{heading}{}.\n{inner}", command.get_about().expect("every command has a summary"));
    }
    if let Some(top) = path.strip_prefix("meshstore store ").filter(|name| super::etcd::TOP_LEVEL.contains(name)) {
        let caveat = if top == "del" {
            " But as etcdctl does, it also deletes a range that looks like a kubectl command."
        } else {
            ""
        };
        return format!("{heading}The same as [`meshstore {top}`](#meshstore-{top}).{caveat}\n");
    }
    let elsewhere =
        |flag: &Arg| SHARED.iter().find(|(shared, at)| flag.get_help_heading() == Some(shared) && *at != path);
    let mut shared: Vec<_> = command.get_arguments().filter_map(elsewhere).collect();
    shared.dedup();
    let link = |(heading, at): &&(&str, &str)| {
        format!("\nAlso the flags under \"{heading}\" of [`{at}`](#{}).\n", at.replace(' ', "-"))
    };
    let links: Vec<_> = shared.iter().map(link).collect();
    // Without the values of this environment, and without the width of this terminal.
    let command = command.clone().term_width(110).bin_name(path.to_owned()).disable_help_flag(true);
    let mut command = command.mut_args(|flag| {
        let is_hidden = flag.is_hide_set() || elsewhere(&flag).is_some();
        let takes_value = flag.get_action().takes_values();
        let flag = flag.hide(is_hidden).hide_env_values(takes_value);
        // Most commands have these formats, whose names need no description.
        if takes_value && flag.get_possible_values().iter().map(PossibleValue::get_name).eq(FORMATS) {
            return flag.value_name("table|wide|yaml|json").hide_possible_values(true);
        }
        flag
    });
    let help = command.render_long_help().to_string();
    let trimmed: Vec<_> = help.lines().map(str::trim_end).collect();
    format!("{heading}```text\n{}\n```\n{}", trimmed.join("\n"), links.concat())
}

#[test]
fn the_reference_has_every_command() {
    let intro = format!("# Commands\n\n```text\n{}```\n", super::help::OVERVIEW);
    assert_is_current("commands.md", &(intro + &section(&super::command(), "meshstore")));
}

/// clap gives the heading of flattened flags also to the arguments that follow them.
#[test]
fn a_shared_heading_hides_no_positional_argument() {
    assert!(section(&super::command(), "meshstore").contains("The program and its arguments"));
}
