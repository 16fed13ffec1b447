//! Generates the book's API reference from the comments of the public `.proto` files.

use std::{error::Error, fs, path::Path};

use prost::Message;
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};

use crate::{API_FILES, protoc};

const UPDATE: &str = "UPDATE_DOCS=1 cargo test -p meshstore-proto";
const INTRODUCTION: &str = "\
These are the public services of the control plane port. [Call the gRPC API](../tasks/grpc-api.md) shows how to use them.
The client port serves [etcd's v3 API](https://etcd.io/docs/v3.6/learning/api/), and `Upgrade`. Both ports have gRPC reflection.

The files are in the repository's directory `proto/proto/`. Those in `proto/proto/meshstore/internal/` are not part of the API.";

// The path of a comment consists of indexes and of these field numbers. Source: `google/protobuf/descriptor.proto`.
const MESSAGES: i32 = 4;
const SERVICES: i32 = 6;
const NESTED_ENUMS: i32 = 4;
/// The methods of a service, the fields of a message, or the values of an enum.
const MEMBERS: i32 = 2;

#[test]
fn the_api_reference_is_fresh() -> Result<(), Box<dyn Error>> {
    let mut lines = vec![format!("# gRPC API\n\n<!-- Generated. To update: {UPDATE} -->\n\n{INTRODUCTION}")];
    for file in FileDescriptorSet::decode(protoc(&API_FILES, &["--include_source_info"])?.as_slice())?.file {
        lines.push(format!("\n## {}", file.name()));
        add_services(&file, &mut lines);
        for (index, message) in (0..).zip(&file.message_type) {
            add_message(&file, index, message, &mut lines);
        }
    }
    let expected = lines.join("\n") + "\n";
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/api.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&page, &expected)?;
    }
    assert!(fs::read_to_string(page)? == expected, "docs/reference/api.md is stale: run {UPDATE}");
    Ok(())
}

fn add_services(file: &FileDescriptorProto, lines: &mut Vec<String>) {
    for (index, service) in (0..).zip(&file.service) {
        let text = required_comment(file, &[SERVICES, index], service.name());
        lines.push(format!("\n### {}.{}\n\n{text}", file.package(), service.name()));
        lines.push("\n| Method | Request | Response | Description |\n|---|---|---|---|".to_owned());
        for (position, method) in (0..).zip(&service.method) {
            let text = required_comment(file, &[SERVICES, index, MEMBERS, position], method.name());
            let stream = if method.server_streaming() { "stream of " } else { "" };
            let [request, response] = [method.input_type(), method.output_type()].map(link);
            lines.push(format!("| `{}` | {request} | {stream}{response} | {text} |", method.name()));
        }
    }
}

fn add_message(file: &FileDescriptorProto, index: i32, message: &DescriptorProto, lines: &mut Vec<String>) {
    lines.push(format!("\n### {}\n", message.name()));
    lines.extend(comment(file, &[MESSAGES, index]).map(|text| text + "\n"));
    let header = if message.field.is_empty() { "No fields." } else { "| Field | Type | Description |\n|---|---|---|" };
    lines.push(header.to_owned());
    for (position, field) in (0..).zip(&message.field) {
        let text = required_comment(file, &[MESSAGES, index, MEMBERS, position], field.name());
        lines.push(format!("| `{}` | {} | {text} |", field.name(), field_type(message, field)));
    }
    for (nested, enumeration) in (0..).zip(&message.enum_type) {
        lines.push(format!("\nValues of `{}`:\n", enumeration.name()));
        for (position, value) in (0..).zip(&enumeration.value) {
            let text = comment(file, &[MESSAGES, index, NESTED_ENUMS, nested, MEMBERS, position]);
            lines.push(format!("- `{}`{}", value.name(), text.map_or_default(|text| format!(": {text}"))));
        }
    }
}

fn field_type(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let name = short_name(field.type_name());
    // The only nested messages are the entries of maps.
    if let Some(entry) = message.nested_type.iter().find(|nested| nested.name() == name) {
        return format!("map of {} to {}", field_type(entry, &entry.field[0]), field_type(entry, &entry.field[1]));
    }
    let element = match field.r#type() {
        Type::Message => link(field.type_name()),
        Type::Enum => format!("`{name}`"),
        scalar => scalar.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    match field.label() {
        Label::Repeated => format!("repeated {element}"),
        _ if field.proto3_optional() => format!("optional {element}"),
        _ if field.oneof_index.is_some() => format!("{element} (oneof)"),
        _ => element,
    }
}

fn link(full_name: &str) -> String {
    let name = short_name(full_name);
    if full_name.starts_with(".google.") {
        format!("`{}`", &full_name[1..])
    } else {
        format!("[{name}](#{})", name.to_lowercase())
    }
}

fn short_name(full_name: &str) -> &str {
    full_name.rsplit('.').next().unwrap_or_default()
}

fn required_comment(file: &FileDescriptorProto, path: &[i32], name: &str) -> String {
    let text = comment(file, path).unwrap_or_default();
    assert!(!text.is_empty(), "{}: {name} is public, so it needs a comment", file.name());
    text
}

fn comment(file: &FileDescriptorProto, path: &[i32]) -> Option<String> {
    let location = file.source_code_info.as_ref()?.location.iter().find(|location| location.path == path)?;
    Some(location.leading_comments.as_ref()?.split_whitespace().collect::<Vec<_>>().join(" "))
}
