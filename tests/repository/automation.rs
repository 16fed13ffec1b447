//! Checks of the scripts and workflows that `make test` does not run.

use std::{collections::BTreeSet, fs, path::Path};

use crate::ROOT;

#[test]
fn the_production_test_follows_every_section_of_its_page() {
    let page = read("docs/operations/production.md");
    let script = read("tests/production/run.py");
    let sections: BTreeSet<_> = page.lines().filter_map(|line| line.strip_prefix("## ")).collect();
    let calls = script.lines().filter(|line| line.trim_start().starts_with("guide.follow("));
    let followed: BTreeSet<_> = calls.flat_map(|call| call.split('"').skip(1).step_by(2)).collect();
    assert_eq!(followed, sections, "tests/production/run.py must pass each section to `guide.follow`");
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(Path::new(ROOT).join(path)).unwrap()
}
