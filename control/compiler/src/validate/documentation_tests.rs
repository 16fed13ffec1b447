//! The examples in `docs/` are valid, and those that are rejected show the real message.

use std::{
    fs,
    path::{Path, PathBuf},
};

use resources::{Diagnostic, SourceText, parse};
use types::Revision;

use crate::{
    mesh::Snapshot,
    testing::{errors, warnings, with},
};

/// A code block: its info string, and its text.
fn blocks(document: &str) -> Vec<(&str, String)> {
    let mut blocks = Vec::new();
    let mut open = None;
    for line in document.lines() {
        match (line.strip_prefix("```"), &mut open) {
            (Some(info), None) => open = Some((info, String::new())),
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (None, Some((_, text))) => text.extend([line, "\n"]),
            (None, None) => {}
        }
    }
    blocks
}

/// `yaml`, or `yaml` and the name of a file. Prometheus' configuration, an OpenAPI document and the chart's values are
/// no resources.
fn is_example(info: &str) -> bool {
    info == "yaml"
        || info
            .strip_prefix("yaml ")
            .is_some_and(|rest| !["rejected", "prometheus.yml", "openapi.yaml", "values.yaml"].contains(&rest))
}

fn in_repository(path: &str) -> PathBuf {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../..")).join(path)
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The files of a directory and its subdirectories.
fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("readable").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn pages() -> Vec<PathBuf> {
    let mut pages = files(&in_repository("docs"));
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages
}

fn examples(page: &Path) -> Vec<String> {
    blocks(&read(page)).into_iter().filter(|(info, _)| is_example(info)).map(|(_, example)| example).collect()
}

/// Applies a page's examples to Bookinfo one after another, as a reader would. `check` must find nothing.
fn apply_examples(page: &Path, check: fn(&Snapshot, &str) -> Vec<Diagnostic>) {
    let mut mesh = Snapshot::empty(Revision::FIRST);
    for file in ["services.yaml", "destination-rules.yaml"] {
        mesh = with(&mesh, &read(&in_repository("examples/bookinfo").join(file)));
    }
    for example in examples(page) {
        assert_eq!(check(&mesh, &example), [], "{}:\n{example}", page.display());
        mesh = with(&mesh, &example);
    }
}

#[test]
fn examples_are_valid() {
    for page in pages() {
        apply_examples(&page, errors);
    }
}

/// A resource that is not accepted gets only a warning.
#[test]
fn examples_of_the_gateway_api_are_accepted() {
    apply_examples(&in_repository("docs/tasks/gateway-api.md"), warnings);
}

#[test]
fn the_book_shows_the_example_files_as_they_are() {
    let shown: Vec<_> = pages().iter().flat_map(|page| examples(page)).collect();
    for file in ["examples/telemetry", "examples/gateway-api"].into_iter().flat_map(|name| files(&in_repository(name)))
    {
        assert!(shown.contains(&read(&file)), "no page shows {}", file.display());
    }
}

/// A block `yaml rejected` is followed by the output of `meshstore mesh apply`.
#[test]
fn rejected_examples_show_the_real_message() {
    let document = read(&in_repository("docs/concepts/configuration.md"));
    let blocks = blocks(&document);
    let rejected = blocks.windows(2).filter(|pair| pair[0].0 == "yaml rejected");
    let mut count = 0;
    for pair in rejected {
        let source = SourceText { name: "routes.yaml".to_owned(), text: pair[0].1.clone() };
        let (_, errors) = parse(&[source], "default");
        let lines: String = errors.iter().map(line).collect();
        assert!(!lines.is_empty() && pair[1].1.contains(&lines), "{}is shown, but the output is\n{lines}", pair[1].1);
        count += 1;
    }
    assert!(count > 0, "the page shows how a field is rejected");
}

/// A diagnostic as the command line prints it.
fn line(diagnostic: &Diagnostic) -> String {
    let Diagnostic { source, line, field, message, suggestion, .. } = diagnostic;
    format!("{source}:{line}: {field}: {message} ({suggestion})\n")
}
