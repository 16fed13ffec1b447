//! The commands in pages of the book, in the order in which a test runs them.

use std::vec;

use crate::book::page;

/// The commands that the test has not run yet.
pub(super) struct Commands(vec::IntoIter<String>);

/// What a page says about a single server, and what it says about a cluster.
struct Sections {
    single: String,
    cluster: String,
}

impl Sections {
    /// `heading` starts the section about a cluster.
    fn of(name: &str, heading: &str) -> Self {
        let page = page(name);
        let (single, cluster) = page.split_once(heading).unwrap_or_else(|| panic!("{name} has no {heading:?}"));
        Self { single: single.to_owned(), cluster: cluster.to_owned() }
    }

    fn backup() -> Self {
        Self::of("operations/backup.md", "## Save a snapshot of a cluster")
    }

    fn upgrade() -> Self {
        Self::of("operations/upgrade.md", "## Upgrade a cluster")
    }

    fn migration() -> Self {
        Self::of("migration/etcd.md", "## Form a cluster")
    }
}

impl Commands {
    pub(super) fn of(texts: &[String]) -> Self {
        Self(parse_commands(&texts.concat()).into_iter())
    }

    pub(super) fn of_a_single_server() -> Self {
        Self::of(&[
            page("operations/server.md"),
            // `hosts/operations.rs` runs what comes before.
            Sections::backup().single.split_once("## Save a snapshot").unwrap().1.to_owned(),
            Sections::migration().single,
            Sections::upgrade().single,
            page("operations/storage.md"),
        ])
    }

    pub(super) fn of_a_cluster() -> Self {
        let cluster = page("operations/cluster.md");
        // `hosts/operations.rs` runs what comes before.
        let (_, rest) = cluster.split_once("## Add a member").unwrap();
        let (tasks, setup) = rest.split_once("## Use your own certificates").unwrap();
        Self::of(&[
            setup.to_owned(),
            tasks.to_owned(),
            page("operations/members.md"),
            Sections::upgrade().cluster,
            Sections::backup().cluster,
            page("operations/disaster-recovery.md"),
            Sections::migration().cluster,
        ])
    }

    /// The next command. It must start with `prefix`.
    #[track_caller]
    pub(super) fn next(&mut self, prefix: &str) -> String {
        let next = self.0.next().unwrap_or_else(|| panic!("the page has no more commands; expected {prefix:?}"));
        assert!(next.starts_with(prefix), "the page has {next:?}; expected {prefix:?}");
        next
    }

    /// The next `COUNT` commands. All must start with `prefix`.
    #[track_caller]
    pub(super) fn all<const COUNT: usize>(&mut self, prefix: &str) -> [String; COUNT] {
        std::array::from_fn(|_| self.next(prefix))
    }

    /// Checks that all commands were run.
    pub(super) fn end(mut self) {
        assert_eq!(self.0.next(), None, "a command was not run");
    }
}

/// Whether a printed command equals the one in the page, except for its secrets.
pub(super) fn matches_except_secrets(printed: &str, documented: &str) -> bool {
    let printed = printed.split(' ').collect::<Vec<_>>();
    let documented = documented.split(' ').collect::<Vec<_>>();
    printed.len() == documented.len()
        && printed.iter().zip(documented).all(|(printed, documented)| match documented.strip_suffix('…') {
            Some(prefix) => prefix == "5f" || printed.starts_with(prefix),
            None => *printed == documented,
        })
}

/// The commands in the `sh` blocks of a part, without comments. Continued lines are joined.
fn parse_commands(part: &str) -> Vec<String> {
    // Every second part is a code block.
    let chunks: Vec<_> = part.split("\n```").collect();
    assert_eq!(chunks.len() % 2, 1, "a code block is not closed");
    let mut commands = Vec::new();
    for block in chunks.into_iter().skip(1).step_by(2) {
        match block.split_once('\n') {
            Some(("sh", lines)) => {
                let lines = lines.replace("\\\n", " ");
                commands.extend(lines.lines().map(|line| line.split(" # ").next().unwrap().trim_end().to_owned()));
            }
            // Output of a command, or a unit for systemd.
            Some(("text" | "ini", _)) => {}
            _ => panic!("a block is neither sh, text nor ini: {block:?}"),
        }
    }
    commands
}

#[test]
fn continued_lines_are_one_command() {
    let part = "one\n\nprose\n```sh\na b \\\n    c\nd  # why\n```\nprose\n```text\nshown\n```\n```sh\ne\n```\n";
    assert_eq!(parse_commands(part), ["a b      c", "d", "e"]);
}

#[test]
#[should_panic(expected = "a command was not run")]
fn a_command_that_was_not_run_fails() {
    let mut documented = Commands(vec!["a 1".to_owned(), "b".to_owned()].into_iter());
    assert_eq!(documented.next("a "), "a 1");
    documented.end();
}
