//! Checks that the tenant's grammar has each kind, field and annotation, unless `data/not_generated.txt` says why not.

use std::collections::BTreeSet;

use resources::kinds::ingress::NGINX_PREFIX;
use serde_json::Value;

use crate::{
    grammar::{data_lines, documents, each_choice},
    world::{ENTRIES, parse},
};

#[test]
fn all_that_a_tenant_may_write_is_generated_or_has_a_reason() {
    let generated = generated();
    // The lines with `=` are the values of enums.
    let fields = resources::SCHEMA.lines().filter(|line| !line.contains('=')).map(str::to_owned);
    let annotations = compiler::testing::ingress_annotations().map(|name| format!("annotation {name}"));
    let mut missing: Vec<_> = fields.chain(annotations).filter(|name| !generated.contains(name)).collect();
    for exempt in exemptions() {
        let is_covered =
            |name: &str| name.strip_prefix(&exempt).is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '.']));
        assert!(missing.contains(&exempt), "remove {exempt} from data/not_generated.txt");
        missing.retain(|name| !is_covered(name));
    }
    assert!(
        missing.is_empty(),
        "add these to data/tenant.txt, or with a reason to data/not_generated.txt: {missing:#?}"
    );
}

/// The kinds and fields of the grammar as the schema names them, and its annotations.
fn generated() -> BTreeSet<String> {
    let texts: Vec<_> = ENTRIES.iter().flat_map(|entry| each_choice(&format!("<{}.tenant>", entry.api))).collect();
    let distinct: BTreeSet<_> = texts.iter().flat_map(|text| documents(text)).collect();
    let mut names = BTreeSet::new();
    for document in distinct {
        let resource = parse(document);
        let annotations = resource.annotations.keys().filter_map(|key| key.strip_prefix(NGINX_PREFIX));
        names.extend(annotations.map(|name| format!("annotation {name}")));
        let kind = format!("{}/{}", resource.id.kind.key_group(), resource.id.kind.name());
        let written: Value = serde_saphyr::from_str(document).expect("the document has been parsed before");
        for (field, value) in written.as_object().expect("a document is a mapping") {
            add_fields(format!("{kind} {field}"), value, &mut names);
        }
        names.insert(kind);
    }
    names
}

fn add_fields(path: String, node: &Value, names: &mut BTreeSet<String>) {
    for item in node.as_array().into_iter().flatten() {
        add_fields(format!("{path}.*"), item, names);
    }
    for (key, value) in node.as_object().into_iter().flatten() {
        // The schema has `*` for the keys of a map. In the grammar, the key of each map of messages is `x-user`.
        add_fields(format!("{path}.{}", if key == "x-user" { "*" } else { key.as_str() }), value, names);
    }
    names.insert(path);
}

fn exemptions() -> Vec<String> {
    let mut names = Vec::new();
    for paragraph in include_str!("data/not_generated.txt").split("\n\n") {
        assert!(paragraph.starts_with('#'), "a comment must give the reason for {paragraph}");
        for line in data_lines(paragraph) {
            match line.split_once(' ') {
                Some((kind, fields)) => names.extend(fields.split(' ').map(|field| format!("{kind} {field}"))),
                None => names.push(line.to_owned()),
            }
        }
    }
    names
}
