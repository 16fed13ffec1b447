//! Checks the list of methods, and generates the TypeScript types of their messages.

use std::{collections::BTreeMap, env, fmt::Write, fs};

use prost_reflect::{FieldDescriptor, Kind};
use types::{
    UserRole,
    access::{Callers, callers},
};

use super::*;

const GENERATED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/app/grpc.generated.ts");
const REGENERATE: &str = "UPDATE_API_TYPES=1 cargo test -p meshstore-dashboard the_dashboards_types";

fn methods() -> impl Iterator<Item = (MethodDescriptor, Method)> {
    METHODS.into_iter().flat_map(|(service, names, http_method)| {
        names.iter().map(move |name| (find(service, name, &http_method).expect(name), http_method.clone()))
    })
}

fn path(method: &MethodDescriptor) -> String {
    format!("{}/{}", method.parent_service().full_name(), method.name())
}

#[test]
fn each_method_is_unary_and_a_viewer_changes_nothing() {
    for (method, http_method) in methods() {
        assert!(!method.is_client_streaming() && !method.is_server_streaming(), "{}", path(&method));
        let Some(Callers::Users(role)) = callers(&format!("/{}", path(&method))) else { panic!("{}", path(&method)) };
        assert!(http_method == Method::GET || role > UserRole::Viewer, "{}", path(&method));
    }
}

#[test]
fn a_method_that_is_not_listed_is_not_found() {
    assert_eq!(find("meshstore.ca.v1.CertificateAuthority", "CreateCredential", &Method::POST), None);
    assert_eq!(find("meshstore.mesh.v1.Mesh", "Apply", &Method::GET), None);
    assert_eq!(find("meshstore.mesh.v1.Mesh", "Apply", &Method::HEAD), None);
}

#[test]
fn a_request_must_match_its_message_and_is_bounded() {
    let apply = find("meshstore.mesh.v1.Mesh", "Apply", &Method::POST).unwrap().input();
    assert!(from_json(apply.clone(), br#"{"dryRun": true}"#).is_ok());
    assert!(from_json(apply.clone(), br#"{"dryRum": true}"#).is_err(), "a misspelled dry run must not apply");
    let many = format!(r#"{{"sources": [{}{{}}]}}"#, "{},".repeat(500_000));
    assert!(from_json(apply, many.as_bytes()).unwrap_err().message().contains("too many"));
}

/// The TypeScript type of a field. Adds the declarations that it needs.
fn type_of(field: &FieldDescriptor, declarations: &mut BTreeMap<String, String>) -> String {
    let single = match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            return format!("Record<string, {}>", type_of(&entry.map_entry_value_field(), declarations));
        }
        Kind::Message(message) => declare(&message, declarations),
        Kind::Enum(values) => {
            values.values().map(|value| format!("{:?}", value.name())).collect::<Vec<_>>().join(" | ")
        }
        Kind::Bool => "boolean".to_owned(),
        Kind::String | Kind::Bytes => "string".to_owned(),
        _ => "number".to_owned(),
    };
    if field.is_list() { format!("Array<{single}>") } else { single }
}

/// Returns the name of the message's interface.
fn declare(message: &MessageDescriptor, declarations: &mut BTreeMap<String, String>) -> String {
    let name = message.name().to_owned();
    if !declarations.contains_key(&name) {
        let mut fields = String::new();
        for field in message.fields() {
            // The servers set each field with a message. Only the fields of a `oneof` may be missing.
            let optional = if field.containing_oneof().is_some() { "?" } else { "" };
            writeln!(fields, "  {}{optional}: {};", field.json_name(), type_of(&field, declarations)).unwrap();
        }
        declarations.insert(name.clone(), format!("\nexport interface {name} {{\n{fields}}}\n"));
    }
    name
}

#[test]
fn the_dashboards_types_of_the_grpc_api_are_up_to_date() {
    let mut declarations = BTreeMap::new();
    declare(&DESCRIPTORS.get_message_by_name("meshstore.mesh.v1.Rejection").unwrap(), &mut declarations);
    let mut expected = format!(
        "// Generated from the .proto files, which document each field. Bytes are in base64. Do not edit. To regenerate:\n// {REGENERATE}\n"
    );
    for (name, wanted) in [("Reads", Method::GET), ("Writes", Method::POST)] {
        writeln!(expected, "\n/** The request and the response of each method that takes {wanted}. */").unwrap();
        writeln!(expected, "export interface {name} {{").unwrap();
        for (method, _) in methods().filter(|(_, http_method)| *http_method == wanted) {
            let [input, output] = [method.input(), method.output()].map(|message| declare(&message, &mut declarations));
            writeln!(expected, "  {:?}: [{input}, {output}];", path(&method)).unwrap();
        }
        expected.push_str("}\n");
    }
    expected.extend(declarations.into_values());
    if env::var_os("UPDATE_API_TYPES").is_some() {
        fs::write(GENERATED, &expected).unwrap();
    }
    let is_current = fs::read_to_string(GENERATED).is_ok_and(|committed| committed == expected);
    assert!(is_current, "{GENERATED} is out of date. Run: {REGENERATE}");
}
