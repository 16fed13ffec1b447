//! xDS resources of a whole mesh with mutated fields, as the control plane sends them and as the proxy stores them. The
//! proxy accepts or rejects them, and routes requests with them.
#![no_main]

use std::sync::LazyLock;

use proto::envoy::service::discovery::v3::Resource;

static RESOURCES: LazyLock<Vec<Resource>> =
    LazyLock::new(|| compiler::fuzzing::resources(include_str!("../../../control/compiler/testdata/bookinfo.yaml")));

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| proxy::fuzzing::configuration(&RESOURCES, bytes));
