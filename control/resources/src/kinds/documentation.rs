//! Tests of `docs/mesh.md`: its list of fields is that of the kinds, and its examples are valid.
//!
//! The list of fields is generated. `UPDATE_DOCS=1 cargo test -p meshstore-resources documentation` rewrites it.

pub(super) mod fields;
mod published;

use fields::Type;
use std::path::PathBuf;

use super::{
    Kind,
    config_map::MeshConfig,
    other_kinds::OTHER_KINDS,
    resource::{Metadata, UNSUPPORTED},
};

/// The line above the generated part.
const MARKER: &str =
    "<!-- Generated from here on. To update: UPDATE_DOCS=1 cargo test -p meshstore-resources documentation -->\n";

fn path() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/mesh.md"))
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
        "docs/mesh.md differs from the kinds. Run UPDATE_DOCS=1 cargo test -p meshstore-resources documentation\n{}\n{}",
        without(listed, &generated, "-"),
        without(&generated, listed, "+"),
    );
}

fn generate() -> String {
    let metadata = fields::describe(&[("metadata", fields::type_of::<Metadata>())], UNSUPPORTED);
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
