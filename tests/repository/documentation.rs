//! Links and paths in the documents point to something that exists, the book lists all its pages, and the overviews
//! stay short.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::ROOT;

/// Paths that are not in the repository: those of a data directory.
const EXTERNAL_PATHS: [&str; 2] = ["DATA_DIR/", "state/"];

#[test]
fn every_link_points_to_a_file_and_a_heading() {
    for (file, text) in documents("docs")
        .into_iter()
        .chain(architecture())
        .chain(["CHANGELOG.md", "CONTRIBUTING.md", "README.md", "SECURITY.md"].map(document))
    {
        for link in links(&text) {
            let (target, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if target.is_empty() { file.clone() } else { file.with_file_name(target) };
            assert!(target.exists(), "{}: {link} does not exist", file.display());
            let exists = || fs::read_to_string(&target).expect("readable").lines().any(|line| anchor(line) == heading);
            assert!(heading.is_empty() || exists(), "{}: {link} has no such heading", file.display());
        }
    }
}

#[test]
fn the_summary_lists_every_page() {
    let book = Path::new(ROOT).join("docs");
    let (summary_path, summary) = document("docs/SUMMARY.md");
    for (file, _) in documents("docs").into_iter().filter(|(file, _)| *file != summary_path) {
        let page = file.strip_prefix(&book).expect("a page of the book").display();
        assert!(summary.contains(&format!("]({page})")), "docs/SUMMARY.md does not list {page}");
    }
}

/// The built book has no other files of the repository.
#[test]
fn no_link_leaves_the_book() {
    let book = Path::new(ROOT).join("docs");
    for (file, text) in documents("docs") {
        let depth = file.strip_prefix(&book).expect("a page of the book").components().count();
        assert!(!text.contains(&format!("]({}", "../".repeat(depth))), "{} links out of docs/", file.display());
    }
}

#[test]
fn every_path_in_the_architecture_and_its_decisions_exists() {
    for (file, text) in documents("docs/decisions").into_iter().chain(architecture()) {
        let code = text.split('`').skip(1).step_by(2).filter(|code| code.contains('/') && !code.contains([' ', '\n']));
        let in_the_repository =
            |path: &&str| !path.starts_with('/') && !EXTERNAL_PATHS.iter().any(|out| path.starts_with(out));
        for path in code.filter(in_the_repository) {
            assert!(Path::new(ROOT).join(path).exists(), "{}: {path} does not exist", file.display());
        }
    }
}

#[test]
fn every_promise_of_the_threat_model_names_tests_that_exist() {
    // Prints the line after each test attribute. Unlike `git grep`, this also works in a source archive.
    let output = Command::new("grep")
        .args(["-rhF", "-A1", "--include=*.rs", "--exclude-dir=target", "--exclude-dir=.git"])
        .args(["-e", "#[test]", "-e", "#[tokio::test", ROOT])
        .output()
        .expect("grep runs");
    let found = String::from_utf8_lossy(&output.stdout);
    let tests: Vec<_> = found.lines().filter_map(|line| line.split_once("fn ")?.1.split('(').next()).collect();

    let (_, text) = document("docs/concepts/threat-model.md");
    let (_, promises) = text.split_once("| Promise | Test |").expect("a table of promises");
    for row in promises.lines().filter(|line| line.starts_with("| ") && *line != "| Promise | Test |") {
        let (_, names) = row.rsplit_once(" | ").expect("a row has two cells");
        for name in names.split(',').map(|name| name.trim_matches([' ', '`', '|'])) {
            assert!(tests.contains(&name), "there is no test {name:?} for {row}");
        }
    }
}

#[test]
fn the_overviews_stay_short() {
    for (name, words_max) in [("ARCHITECTURE.md", 3_000), ("docs/reference/not-yet.md", 600)] {
        let words = document(name).1.split_whitespace().count();
        assert!(words <= words_max, "{name} has {words} words, and may have {words_max}: move details to other pages");
    }
}

/// Rules and edge cases belong in the reference.
#[test]
fn every_task_ends_with_its_verification() {
    for (file, text) in documents("docs/tasks").into_iter().filter(|(file, _)| !file.ends_with("setup.md")) {
        let file = file.display();
        let (steps, rest) = text.split_once("\n## Verify\n").unwrap_or_else(|| panic!("{file} has no heading Verify"));
        let end = rest.split_once("\n## ").map_or("", |(_, end)| end);
        for heading in end.split("\n## ").filter_map(|section| section.lines().next()) {
            assert!(["Clean up", "Next steps"].contains(&heading), "{file} has {heading:?} after its verification");
        }
        let words = |text: &str| text.split_whitespace().count();
        assert!(words(end) <= words(steps), "{file} has more words after its verification than before it");
    }
}

/// rustfmt does not wrap comments. Tables, aligned columns and generated code are exempt.
#[test]
fn comments_are_wrapped_at_the_width_of_the_formatter() {
    let output = Command::new("grep")
        .args(["-rnP", "--include=*.rs", "--exclude-dir=target", "--exclude-dir=gen", "--exclude-dir=.git"])
        .args([r"^(?=.{121}) *//[/!]? +[^ |](?!.*   ).* ", ROOT])
        .env("LC_ALL", "C.UTF-8")
        .output()
        .expect("grep runs");
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stdout));
}

/// `ARCHITECTURE.md`, and each `README.md` that it links.
fn architecture() -> Vec<(PathBuf, String)> {
    let (_, map) = document("ARCHITECTURE.md");
    links(&map).filter(|link| link.ends_with("/README.md")).chain(["ARCHITECTURE.md"]).map(document).collect()
}

/// The targets of the links to files of the repository.
fn links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| rest.split(')').next()).filter(|link| !link.starts_with("http"))
}

/// All Markdown files of a directory and its subdirectories.
fn documents(dir: &str) -> Vec<(PathBuf, String)> {
    let entries = fs::read_dir(Path::new(ROOT).join(dir)).expect("a directory");
    let paths = entries.map(|entry| entry.expect("readable").path());
    let read = |path: PathBuf| {
        let name = format!("{dir}/{}", path.file_name().expect("a name").display());
        match path.extension().and_then(OsStr::to_str) {
            Some("md") => vec![document(&name)],
            _ if path.is_dir() => documents(&name),
            _ => Vec::new(),
        }
    };
    paths.flat_map(read).collect()
}

fn document(name: &str) -> (PathBuf, String) {
    let path = Path::new(ROOT).join(name);
    let text = fs::read_to_string(&path).expect(name);
    (path, text)
}

/// The anchor that GitHub gives a heading; for any other line, one that matches no link.
fn anchor(line: &str) -> String {
    let Some(heading) = line.strip_prefix('#') else { return String::new() };
    let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    heading.chars().filter(|character| character.is_alphanumeric() || "-_".contains(*character)).collect()
}
