//! The commands of README.md and `docs/start/install.md`.

use super::commands::Commands;
use crate::book::page;

const MAKEFILE: &str = include_str!("../../../../Makefile");

pub(super) fn follow(readme: &mut Commands) {
    make::<2>(readme);
    mesh(readme);
    for command in ["meshstore put greeting hello", "meshstore get greeting", "meshstore watch greeting"] {
        assert_eq!(readme.next(command), command);
    }
    make::<3>(readme);
}

/// The next `COUNT` targets of `make` exist. They are not run: `make test` runs this test.
fn make<const COUNT: usize>(readme: &mut Commands) {
    for command in readme.all::<COUNT>("make ") {
        let target = command.split_whitespace().nth(1).unwrap();
        assert!(MAKEFILE.contains(&format!("\n{target}: ")), "{command}");
    }
}

/// The first commands are those of `docs/start/quickstart.md`, which another test runs.
fn mesh(readme: &mut Commands) {
    let guide = page("start/quickstart.md");
    for start in ["meshstore server", "meshstore run", "meshstore run"] {
        let command = readme.next(start);
        assert!(guide.contains(&format!("```sh\n{command}\n```")), "{command} is not in the quick start");
    }
    for command in ["meshstore mesh graph", "meshstore dashboard"] {
        assert_eq!(readme.next(command), command);
    }
}
