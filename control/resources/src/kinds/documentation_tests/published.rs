//! Every upstream kind, field and value is supported, or has a reason why not.

use crate::{
    document::reflection::{Scalar, Type},
    kinds::{Kind, other_kind},
};

const PUBLISHED: &str = include_str!("../../../testdata/published-fields.txt");

#[test]
fn every_upstream_name_is_supported_or_has_a_reason() {
    let mut unknown = Vec::new();
    for section in PUBLISHED.split("\n\n").skip(1) {
        let mut lines = section.lines();
        let (api_version, name) = lines.next().and_then(|line| line.split_once(' ')).expect("APIVERSION KIND");
        let Ok(kind) = Kind::of_document(api_version, name) else {
            unknown.extend(other_kind(api_version, name).is_none().then(|| name.to_owned()));
            continue;
        };
        let spec = kind.fields();
        for (path, names) in lines.map(|line| line.split_once(": ").expect("PATH: NAMES")) {
            for path in names.split(' ').map(|name| format!("{path}.{name}")) {
                let segments: Vec<_> = path.split('.').skip(1).collect();
                unknown.extend((!is_known(kind, &spec, &segments)).then(|| format!("{name} {path}")));
            }
        }
    }
    assert!(unknown.is_empty(), "neither supported nor in UNSUPPORTED:\n{}", unknown.join("\n"));
}

/// Whether the path names a field or value of the type, or lies below an unsupported one.
fn is_known(kind: Kind, of: &Type, path: &[&str]) -> bool {
    let Some((segment, rest)) = path.split_first() else { return true };
    let has_reason = |name: &str| kind.unsupported().iter().any(|row| row.of == name && row.names.contains(segment));
    match of {
        // An enum that is parsed as a string, and checked by the kind.
        Type::Scalar(scalar) => *scalar == Scalar::String && rest.is_empty(),
        Type::Optional(inner) | Type::List(inner) | Type::Map(_, inner) => is_known(kind, inner, path),
        Type::Enum(enumeration) => {
            enumeration.values.iter().any(|(value, _)| value == segment) || has_reason(enumeration.name)
        }
        Type::Message(message) => {
            message.fields.iter().any(|field| field.name == *segment && is_known(kind, &field.of, rest))
                || has_reason(message.name)
        }
    }
}
