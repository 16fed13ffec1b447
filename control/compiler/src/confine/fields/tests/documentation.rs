//! Generates the book's table of what a tenant may set.

use std::fmt::Write;

use resources::Kind;

use super::super::{
    row::{Reach, Row},
    table::{ANNOTATIONS, KindTable, NGINX_ANNOTATIONS, table},
};

const UPDATE: &str = "UPDATE_DOCS=1 cargo test -p meshstore-compiler --features testing tenant_fields";

/// The lines of one section. The shared fields of one parent share a line.
#[derive(Default)]
struct Section {
    shared: Vec<(String, Vec<String>)>,
    restricted: String,
}

impl Section {
    /// `parent` is the field that has these rows. Of several fields with the same rows, only the first lists them.
    fn add(&mut self, parent: &str, rows: &[Row]) {
        let path = |name: &str| if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") };
        for row in rows {
            let names: Vec<_> = row.fields.split(' ').collect();
            if !row.inner.is_empty() {
                let same = names[1..].iter().map(|name| format!("`{name}` (as `{}`)", names[0]));
                self.add_shared(parent, same.collect());
                self.add(&path(names[0]), row.inner);
            } else if row.reason.is_empty() {
                self.add_shared(parent, names.iter().map(|name| format!("`{name}`")).collect());
            } else {
                let fields: Vec<_> = names.iter().map(|name| format!("`{}`", path(name))).collect();
                let unless = row.exempt.map_or_default(|bound| format!("it {bound}"));
                let [kubernetes, editors] = [row.for_kubernetes, row.for_editors].map(word);
                let effect = match row.for_kubernetes {
                    Reach::Shared => "",
                    _ if row.is_protection => "closes",
                    _ => "left out",
                };
                let cells = [&fields.join(", "), kubernetes, editors, &unless, effect, row.reason];
                writeln!(self.restricted, "| {} |", cells.join(" | ")).unwrap();
            }
        }
    }

    fn add_shared(&mut self, parent: &str, names: Vec<String>) {
        match self.shared.iter_mut().find(|(known, _)| known == parent) {
            Some((_, known)) => known.extend(names),
            None if names.is_empty() => {}
            None => self.shared.push((parent.to_owned(), names)),
        }
    }

    fn text(title: &str, introduction: &str, rows: &[Row]) -> String {
        let mut section = Self::default();
        section.add("", rows);
        let mut text = format!("\n## {title}\n{introduction}");
        if !section.restricted.is_empty() {
            text += "\n| Field | Kubernetes | Editor | Unless | Otherwise | Why |\n|---|---|---|---|---|---|\n";
            text += &section.restricted;
        }
        if !section.shared.is_empty() {
            text += "\n| In | These fields are shared |\n|---|---|\n";
        }
        for (parent, names) in section.shared {
            let parent = if parent.is_empty() { "the resource".to_owned() } else { format!("`{parent}`") };
            writeln!(text, "| {parent} | {} |", names.join(", ")).unwrap();
        }
        text
    }
}

fn word(reach: Reach) -> &'static str {
    match reach {
        Reach::Never => "never",
        Reach::Own => "own",
        Reach::Shared => "allowed",
    }
}

#[test]
fn the_page_of_tenant_fields_is_generated_from_the_table() {
    let mut sections = String::new();
    let mut own_kinds = Vec::new();
    for kind in Kind::ALL {
        let title = if *kind == Kind::Gateway { "Gateway of Istio" } else { kind.name() };
        match table(*kind) {
            KindTable::Shared(rows) => sections += &Section::text(title, "", rows),
            KindTable::Own([]) if *kind == Kind::KubernetesGateway => own_kinds.push("the Gateway of the Gateway API"),
            KindTable::Own([]) => own_kinds.push(title),
            KindTable::Own(rows) => {
                sections += &Section::text(title, "\nIt configures only the proxies of its own namespace.\n", rows);
            }
            KindTable::None => {}
        }
    }
    sections += &Section::text("Annotations", "", ANNOTATIONS);
    sections += &Section::text("Annotations of ingress-nginx", "", NGINX_ANNOTATIONS);
    let others = "These kinds have no restricted field. They configure only the proxies of their own namespace, or have \
                  an effect only through a field that names them";
    write!(sections, "\n## Other kinds\n\n{others}: {}.\n", own_kinds.join(", ")).unwrap();

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/tenant-fields.md");
    let page = std::fs::read_to_string(path).unwrap();
    let marker = format!("<!-- The rest is generated. To update: {UPDATE} -->\n");
    let generated = format!("{}{marker}{sections}", page.split_once(&marker).unwrap().0);
    if page != generated {
        assert!(std::env::var_os("UPDATE_DOCS").is_some(), "{path} is outdated. Run {UPDATE}");
        std::fs::write(path, generated).unwrap();
    }
}
