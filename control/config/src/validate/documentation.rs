//! The examples in `docs/` are valid, and those that are refused show the real message.

use std::path::PathBuf;

use resources::{Problem, SourceText, parse};
use types::Revision;

use crate::{
    mesh::Snapshot,
    testing::{problems, warnings, with},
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

/// `yaml`, or `yaml` and the name of a file.
fn is_example(info: &str) -> bool {
    info == "yaml" || info.strip_prefix("yaml ").is_some_and(|rest| rest != "refused")
}

/// Applies the examples one after another, as a reader would.
#[test]
fn examples_are_valid() {
    let mut mesh = Snapshot::empty(Revision::FIRST);
    let document =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/mesh.md")).expect("readable");
    let examples: Vec<_> = blocks(&document).into_iter().filter(|(info, _)| is_example(info)).collect();
    assert!(examples.len() > 5, "docs/mesh.md has its examples");
    for (_, example) in examples {
        assert_eq!(problems(&mesh, &example), [], "{example}");
        mesh = with(&mesh, &example);
    }
}

#[test]
fn examples_of_telemetry_are_valid() {
    apply_examples("telemetry", problems);
}

/// A resource that is not accepted gets only a warning.
#[test]
fn examples_of_the_gateway_api_are_accepted() {
    apply_examples("gateway-api", warnings);
}

/// The examples of `docs/TOPIC.md` are the files of `examples/TOPIC`, and fit Bookinfo.
fn apply_examples(topic: &str, problems: fn(&Snapshot, &str) -> Vec<Problem>) {
    let root = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    let mut mesh = Snapshot::empty(Revision::FIRST);
    for file in ["services.yaml", "destination-rules.yaml"] {
        mesh = with(&mesh, &read(&format!("examples/bookinfo/{file}")));
    }
    let document = read(&format!("docs/{topic}.md"));
    let named = |(info, example): (&str, String)| Some((info.strip_prefix("yaml ")?.to_owned(), example));
    let shown: Vec<_> = blocks(&document).into_iter().filter_map(named).collect();
    let files = std::fs::read_dir(root.join("examples").join(topic)).expect("a folder").count();
    assert_eq!(shown.len(), files, "the page shows every example");
    for (name, example) in shown {
        assert_eq!(example, read(&format!("examples/{topic}/{name}")), "the page shows {name} as it is");
        assert_eq!(problems(&mesh, &example), [], "{name}");
        mesh = with(&mesh, &example);
    }
}

/// A block `yaml refused` is followed by the output of `meshstore mesh apply`.
#[test]
fn refused_examples_show_the_real_message() {
    let document =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/mesh.md")).expect("readable");
    let blocks = blocks(&document);
    let refused = blocks.windows(2).filter(|pair| pair[0].0 == "yaml refused");
    let mut count = 0;
    for pair in refused {
        let source = SourceText { name: "routes.yaml".to_owned(), text: pair[0].1.clone() };
        let (_, problems) = parse(&[source], "default");
        let lines: String = problems.iter().map(line).collect();
        assert!(!lines.is_empty() && pair[1].1.contains(&lines), "{}is shown, but the output is\n{lines}", pair[1].1);
        count += 1;
    }
    assert!(count > 0, "docs/mesh.md shows how a field is refused");
}

/// A problem as the command line prints it.
fn line(problem: &Problem) -> String {
    let Problem { source, line, field, message, suggestion, .. } = problem;
    format!("{source}:{line}: {field}: {message} ({suggestion})\n")
}
