//! Snapshot tests of validation and of the compiler. CONTRIBUTING.md says how to add a case and how to read a snapshot.
//!
//! In:  `cases/GROUP/NAME.yaml`, which is applied on top of `shared.yaml`.
//! Out: `cases/GROUP/NAME.snap`, with the messages, the conditions, and the changes to the xDS of a few proxies.
//!
//! - The tests use only the public API of the crate, so they do not depend on how the compiler is structured.
//! - A case that no test runs is a failure, and so is a snapshot without a case.

#![cfg(test)]

mod coverage;
mod diff;
mod mesh;
mod protobuf;
mod report;
mod yaml;

use std::{
    fs,
    panic::catch_unwind,
    path::{Path, PathBuf},
};

/// Declares one test for each directory in `cases/`.
macro_rules! groups {
    ($($group:ident,)*) => {
        const GROUPS: &[&str] = &[$(stringify!($group)),*];
        $(
            #[test]
            fn $group() {
                check_group(stringify!($group));
            }
        )*
    };
}

groups! {
    api_product,
    authorization_policy,
    grpc_route,
    http_route,
    ingress,
    listener,
    proxy_settings,
    rate_limit,
    request_authentication,
    rollout,
    route_settings,
    tcp_tls_route,
    telemetry,
    traffic_extension,
    virtual_service,
}

#[test]
fn shared() {
    assert_snapshot(&root().join("shared.yaml"), &report::of_shared());
}

#[test]
fn every_file_belongs_to_a_case_that_runs() {
    for group in entries(&root().join("cases")) {
        assert!(GROUPS.iter().any(|name| group.ends_with(name)), "add {} to `groups!`", group.display());
        let cases = cases(stem(&group));
        for file in entries(&group) {
            let owns = |case: &PathBuf| ["yaml", "snap", "snap.new"].iter().any(|end| case.with_extension(end) == file);
            assert!(cases.iter().any(owns), "{} is neither a case nor the snapshot of one", file.display());
        }
    }
}

/// Continues after a failure, so that one run shows all changes.
fn check_group(group: &str) {
    let cases = cases(group);
    let failed: Vec<_> =
        cases.iter().filter(|case| catch_unwind(|| check(case)).is_err()).map(|case| stem(case)).collect();
    assert!(failed.is_empty(), "failed cases of {group}: {}", failed.join(", "));
}

fn check(case: &Path) {
    let text = fs::read_to_string(case).unwrap();
    assert!(text.starts_with("# "), "start {} with a comment that says what it shows", case.display());
    let applied = mesh::SHARED.apply(&text);
    assert_snapshot(case, &report::of_case(&applied));
    // Otherwise a typo would turn a case into a test of an error message.
    assert_eq!(applied.is_err(), is_invalid(case), "the cases named invalid* must be rejected, and no others");
}

fn is_invalid(case: &Path) -> bool {
    stem(case).starts_with("invalid")
}

fn assert_snapshot(input: &Path, actual: &str) {
    let mut settings = insta::Settings::clone_current();
    settings.set_snapshot_path(input.parent().unwrap());
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    settings.bind(|| insta::assert_snapshot!(stem(input), actual));
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/snapshots")
}

fn cases(group: &str) -> Vec<PathBuf> {
    let mut files = entries(&root().join("cases").join(group));
    files.retain(|file| file.extension().is_some_and(|extension| extension == "yaml"));
    files
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

fn stem(path: &Path) -> &str {
    path.file_stem().unwrap().to_str().unwrap()
}

/// The text of a file in this directory.
fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap()
}
