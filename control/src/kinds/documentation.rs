//! Tests of `docs/mesh.md`: its list of fields is that of the kinds, and its examples are valid.
//!
//! The list of fields is generated. `UPDATE_DOCS=1 cargo test -p meshstore-control documentation` rewrites it.

pub(super) mod fields;
mod published;

use std::path::PathBuf;

use types::Revision;

use self::fields::Type;
use super::{Kind, config_map::MeshConfig, other_kinds::OTHER_KINDS};
use crate::{
    mesh::Snapshot,
    model::{self, Metadata, Problem, SourceText, parse},
    testing::{problems, with},
};

/// The line above the generated part.
const MARKER: &str =
    "<!-- Generated from here on. To update: UPDATE_DOCS=1 cargo test -p meshstore-control documentation -->\n";

fn path() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/mesh.md"))
}

fn document() -> String {
    std::fs::read_to_string(path()).expect("docs/mesh.md is readable")
}

#[test]
fn the_list_of_fields_is_that_of_the_kinds() {
    let document = document();
    let (written, listed) = document.split_once(MARKER).expect("docs/mesh.md has the marker");
    for kind in Kind::ALL {
        let row = format!("| `{}` |", kind.name());
        assert!(written.contains(&row), "the first table of docs/mesh.md has no row {row}");
    }
    let generated = generate();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path(), format!("{written}{MARKER}{generated}")).expect("docs/mesh.md is writable");
        return;
    }
    let without = |text: &str, other: &str, sign: &str| {
        let lines = text.lines().filter(|line| !other.lines().any(|known| known == *line));
        lines.map(|line| format!("{sign} {line}")).collect::<Vec<_>>().join("\n")
    };
    assert!(
        generated == listed,
        "docs/mesh.md differs from the kinds. Run UPDATE_DOCS=1 cargo test -p meshstore-control documentation\n{}\n{}",
        without(listed, &generated, "-"),
        without(&generated, listed, "+"),
    );
}

fn generate() -> String {
    let metadata = fields::describe(&[("metadata", fields::type_of::<Metadata>())], model::UNSUPPORTED);
    let mut sections = vec![format!("\n## Fields\n\n### All kinds\n{metadata}")];
    sections.extend(Kind::ALL.iter().map(|kind| section(*kind)));
    sections.push(settings());
    sections.push(other_kinds());
    sections.join("\n")
}

fn other_kinds() -> String {
    let rows = OTHER_KINDS.iter().map(|row| fields::row(if row.of.is_empty() { "core" } else { row.of }, row));
    let others = "Kinds of groups that have nothing to do with a mesh get a warning, too.";
    format!(
        "## Other kinds\n\n| group | kind | outcome | reason |\n|---|---|---|---|\n{}\n{others}\n",
        rows.collect::<String>()
    )
}

fn section(kind: Kind) -> String {
    let (name, api_version) = (kind.name(), kind.api_version());
    let older: Vec<_> = kind.names().versions[1..].iter().map(|version| format!("`{version}`")).collect();
    let older = if older.is_empty() { String::new() } else { format!(" (also {})", older.join(", ")) };
    let fields = match kind.fields() {
        Type::Struct(_, fields) if kind.has_fields_at_top() => fields,
        spec => vec![("spec", spec)],
    };
    let fields = fields::describe(&fields, kind.unsupported());
    let name = if kind == Kind::KubernetesGateway { "Gateway of the Gateway API" } else { name };
    format!("### {name}\n\n`apiVersion: {api_version}`{older}\n{fields}")
}

/// The settings of the mesh, which are a text of a `ConfigMap`.
fn settings() -> String {
    let fields = fields::describe(&[("mesh", fields::type_of::<MeshConfig>())], MeshConfig::UNSUPPORTED);
    let place = "This is YAML in a text of the ConfigMap `istio` of the namespace `istio-system`: in `data.mesh`.";
    format!("### MeshConfig\n\n{place}\n{fields}")
}

/// A code block: its info string, and its text.
fn blocks(document: &str) -> Vec<(&str, String)> {
    let (mut blocks, mut open) = (Vec::new(), None);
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
    let document = document();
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
    apply_examples("gateway-api", crate::testing::warnings);
}

/// The examples of `docs/TOPIC.md` are the files of `examples/TOPIC`, and fit Bookinfo.
fn apply_examples(topic: &str, problems: fn(&Snapshot, &str) -> Vec<Problem>) {
    let root = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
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
    let document = document();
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
