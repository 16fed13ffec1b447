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

/// The owner of an action can move a tag to other code, which would then run with the workflow's permissions.
#[test]
fn every_action_is_pinned_by_commit() {
    let list = |dir: &str| fs::read_dir(Path::new(ROOT).join(dir)).unwrap().map(|entry| entry.unwrap().path());
    let is_commit = |text: &str| text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    for file in list(".github/workflows").chain(list(".github/actions").map(|dir| dir.join("action.yml"))) {
        let text = read(&file);
        for (_, action) in text.lines().filter_map(|line| line.split_once("uses: ")) {
            let pin = action.split_once('@').and_then(|(_, pin)| pin.split_once(" # v"));
            let is_pinned = action.starts_with("./") || pin.is_some_and(|(commit, _)| is_commit(commit));
            assert!(is_pinned, "{}: write {action} as NAME@COMMIT # vVERSION", file.display());
        }
    }
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(Path::new(ROOT).join(path)).unwrap()
}
