//! Decodes xDS resources to the JSON form of proto3, with descriptors that `protoc` builds from `protos.txt`.
//!
//! - Each `Any` is expanded, and so is each message in a field of bytes. Other bytes become text or hexadecimal.
//! - An unknown type or field fails the test.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, ReflectMessage, Value as Field,
};
use proto::google::protobuf::Any;
use serde_json::{Value, json};

use crate::{entries, read, root};

/// The fields of bytes that hold a message, with its type.
const EMBEDDED: &[(&str, &str)] = &[
    ("meshstore.ratelimit.v1.Limit.rules", "envoy.config.rbac.v3.RBAC"),
    ("meshstore.route.v1.ExternalAuth.ext_authz", "envoy.extensions.filters.http.ext_authz.v3.ExtAuthz"),
    ("meshstore.route.v1.RouteFilters.cors", "envoy.extensions.filters.http.cors.v3.CorsPolicy"),
];

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let envoy = envoy_protos();
    let mut protoc = Command::new("protoc");
    for dir in entries(&envoy).into_iter().chain([envoy.join("cel-spec/proto")]) {
        protoc.arg("-I").arg(dir);
    }
    protoc.args(["-I../../../../proto/proto", "--include_imports", "--descriptor_set_out=/dev/stdout", "@protos.txt"]);
    let output = protoc.current_dir(root()).output().expect("`make test` has installed protoc");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    DescriptorPool::decode(&output.stdout[..]).unwrap()
});

/// The `.proto` files in the sources of `envoy-types`. `cargo metadata` would take seconds to find them.
fn envoy_protos() -> PathBuf {
    let lock = read("../../../../Cargo.lock");
    let (_, rest) = lock.split_once("name = \"envoy-types\"\nversion = \"").unwrap();
    let (version, _) = rest.split_once('"').unwrap();
    let home = env::var_os("CARGO_HOME").unwrap_or_else(|| env::home_dir().unwrap().join(".cargo").into());
    let registries = entries(&Path::new(&home).join("registry/src"));
    let mut dirs = registries.iter().map(|registry| registry.join(format!("envoy-types-{version}/proto")));
    dirs.find(|dir| dir.exists()).expect("cargo has unpacked envoy-types in CARGO_HOME")
}

/// `type_name` may be a type URL.
pub(crate) fn descriptor(type_name: &str) -> MessageDescriptor {
    let found = DESCRIPTORS.get_message_by_name(without_prefix(type_name));
    found.unwrap_or_else(|| panic!("add the file that declares {type_name} to protos.txt"))
}

pub(crate) fn decode(type_name: &str, bytes: &[u8]) -> Value {
    of_message(&DynamicMessage::decode(descriptor(type_name), bytes).unwrap())
}

fn without_prefix(type_url: &str) -> &str {
    type_url.strip_prefix("type.googleapis.com/").unwrap_or(type_url)
}

fn of_message(message: &DynamicMessage) -> Value {
    let descriptor = message.descriptor();
    assert_eq!(message.unknown_fields().count(), 0, "{} has unknown fields", descriptor.full_name());
    if descriptor.full_name() == "google.protobuf.Any" {
        let any: Any = message.transcode_to().unwrap();
        let mut json = decode(&any.type_url, &any.value);
        json.as_object_mut().unwrap().shift_insert(0, "@type".to_owned(), without_prefix(&any.type_url).into());
        return json;
    }
    if descriptor.package_name() == "google.protobuf" {
        let mut json = serde_json::to_value(message).unwrap();
        json.sort_all_objects();
        return json;
    }
    let mut fields: Vec<_> = message.fields().collect();
    fields.sort_by_key(|(field, _)| field.name() != "name");
    fields.iter().map(|(field, value)| (field.json_name(), of_field(field, value))).collect()
}

fn of_field(field: &FieldDescriptor, value: &Field) -> Value {
    match value {
        Field::Bool(value) => json!(value),
        Field::I32(value) => json!(value),
        Field::I64(value) => json!(value),
        Field::U32(value) => json!(value),
        Field::U64(value) => json!(value),
        Field::F32(value) => json!(value),
        Field::F64(value) => json!(value),
        Field::String(value) => json!(value),
        Field::EnumNumber(number) => field.kind().as_enum().unwrap().get_value(*number).unwrap().name().into(),
        Field::Message(message) => of_message(message),
        Field::List(items) => items.iter().map(|item| of_field(field, item)).collect(),
        Field::Map(map) => {
            let mut pairs: Vec<_> = map.iter().map(|(key, item)| (key.as_str().unwrap(), item)).collect();
            pairs.sort_by_key(|(key, _)| *key);
            pairs.into_iter().map(|(key, item)| (key, of_field(field, item))).collect()
        }
        Field::Bytes(bytes) => match EMBEDDED.iter().find(|(name, _)| *name == field.full_name()) {
            Some((_, type_name)) => decode(type_name, bytes),
            None => String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| const_hex::encode_prefixed(bytes)).into(),
        },
    }
}
