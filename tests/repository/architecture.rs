//! The crates are as ARCHITECTURE.md says: their places, their dependencies, and no import cycles inside them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

use crate::{ROOT, sources::Sources};

/// Crates that are functions of their input, and what they must not depend on.
const PURE: [&str; 10] =
    ["compiler", "explain", "filters", "ingress-nginx", "lua", "model", "proxyless", "resources", "tls", "xds"];
const IMPURE: [&str; 3] = ["tokio", "tonic", "client"];

#[test]
fn the_table_of_crates_has_the_real_dependencies() {
    let crates = product_crates();
    let names: BTreeSet<_> = crates.iter().map(|one| one.name.clone()).collect();
    let row = |one: &Crate| {
        let all = one.dependencies.union(&one.dev_dependencies);
        (one.dir.clone(), all.filter(|name| names.contains(*name) && **name != one.name).cloned().collect())
    };
    // The binary and its command line may use all crates.
    let real: BTreeMap<_, _> = crates.iter().filter(|one| !["", "cli"].contains(&&*one.dir)).map(row).collect();
    assert_eq!(documented_crates(), real, "left: ARCHITECTURE.md, right: the Cargo.toml files");
}

#[test]
fn pure_crates_have_no_runtime_and_no_client() {
    let crates = product_crates();
    for name in PURE {
        let pure = crates.iter().find(|one| one.name == name).unwrap_or_else(|| panic!("there is no crate {name}"));
        for impure in IMPURE {
            assert!(!pure.dependencies.contains(impure), "{name} depends on {impure}");
        }
    }
}

#[test]
fn the_client_brings_few_packages() {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--package", "meshstore-client", "--edges", "normal,build", "--prefix", "none"])
        .args(["--color", "never"])
        .current_dir(ROOT)
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    let packages: BTreeSet<_> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    assert!(packages.len() <= 120, "{} packages: {packages:#?}", packages.len());
    assert!(!tree.contains("envoy-types") && !tree.contains("opentelemetry"), "{packages:#?}");
}

#[test]
fn no_folder_is_both_a_crate_and_a_group() {
    let crates = product_crates();
    for outer in crates.iter().filter(|one| !one.dir.is_empty()) {
        let inner = crates.iter().find(|one| one.dir.starts_with(&format!("{}/", outer.dir)));
        assert_eq!(inner.map(|one| &one.dir), None, "the crate {} contains another one", outer.dir);
    }
}

#[test]
fn sibling_modules_form_no_cycle() {
    let mut found = Vec::new();
    for Crate { name, root, .. } in product_crates() {
        found.extend(Sources::read(&root).imports_in_cycles().iter().map(|import| format!("{name}: {import}")));
    }
    assert!(found.is_empty(), "these imports form cycles; move what is shared into a lower module: {found:#?}");
}

#[test]
fn the_stages_of_the_compiler_have_one_direction() {
    let sources = Sources::read(&Path::new(ROOT).join("control/compiler/src/lib.rs"));
    let orders: [(&[&str], &[&str]); 5] = [
        // The compiler's back end (`encode`) is listed both after and before its front ends (`translate`, `attach`), so
        // that neither side may use the other.
        (&[], &["mesh", "translate", "attach", "confine", "encode", "compile", "validate"]),
        (&[], &["encode", "translate", "attach"]),
        // The three front ends are listed in both orders, so that none may use another.
        (&["translate"], &["istio", "gateway_api", "ingress"]),
        (&["translate"], &["ingress", "gateway_api", "istio"]),
        (
            &["encode"],
            &[
                "wire",
                "names",
                "resource",
                "tls",
                "proxy_protocol",
                "endpoints",
                "clusters",
                "filters",
                "routes",
                "listeners",
            ],
        ),
    ];
    for (parent, order) in orders {
        assert_eq!(sources.imports_against(parent, order), [""; 0], "each of {order:?} may use only those before it");
    }
}

#[test]
fn an_injected_cycle_is_found() {
    let files = [
        (
            "lib.rs",
            "mod a; mod b; mod c; mod d; #[cfg(feature = \"fuzzing\")] mod absent; pub use {a::Inner as Renamed, d::D};",
        ),
        ("a.rs", "use crate::{b::{self, B}, D};"),
        ("b.rs", "mod deep; use super::d;"),
        ("b/deep.rs", "fn f() { assert!(super::super::c::g::<u8>()); }"),
        ("c.rs", "mod inline { fn g(_: crate::Renamed) {} }"),
        ("d.rs", "// crate::a\nconst S: &str = \"crate::a\";\n#[cfg(test)]\nmod tests {\n    use crate::a;\n}\n"),
    ];
    let sources = sources_of(&files);
    let expected = ["a -> b (a uses b::self)", "b -> c (b::deep uses c::g)", "c -> a (c::inline uses Renamed)"];
    assert_eq!(sources.imports_in_cycles(), expected);
    assert_eq!(sources.imports_against(&[], &["c", "b", "a"]), ["c::inline uses Renamed"]);
}

#[test]
fn a_cycle_is_found_at_any_depth_but_not_between_a_module_and_its_children() {
    let files = [
        ("lib.rs", "mod a;"),
        ("a.rs", "mod x; mod y; mod z; use {anyhow::anyhow, x::X, z::Z}; struct A(X, Z);"),
        ("a/x.rs", "use super::{A, anyhow, y::Y};"),
        ("a/y.rs", "mod inner { use crate::a::X; }"),
        ("a/z.rs", "use super::{A, X};"),
    ];
    let expected = ["a::x -> a::y (a::x uses a::y::Y)", "a::y -> a::x (a::y::inner uses a::X)"];
    assert_eq!(sources_of(&files).imports_in_cycles(), expected);
}

/// Reads a crate that has these files, of which one is `lib.rs`.
fn sources_of(files: &[(&str, &str)]) -> Sources {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    Sources::read(&dir.path().join("lib.rs"))
}

/// The directory of each row, with the names in its last cell. The rows of the binary and its command line are skipped.
fn documented_crates() -> BTreeMap<String, BTreeSet<String>> {
    let text = fs::read_to_string(Path::new(ROOT).join("ARCHITECTURE.md")).unwrap();
    let section = text.split("\n## ").find(|section| section.starts_with("Crates\n")).expect("a section Crates");
    let rows = section.lines().skip_while(|line| *line != "| crate | contains | depends on |").skip(2);
    let rows = rows.take_while(|line| line.starts_with('|')).map(|row| {
        let cells: Vec<_> = row.trim_matches('|').split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        let [dir, _, dependencies] = <[&str; 3]>::try_from(cells).expect("a row has three cells");
        let dependencies = dependencies.split(' ').filter(|name| *name != "–").map(str::to_owned).collect();
        (dir.trim_end_matches('/').to_owned(), dependencies)
    });
    rows.filter(|(dir, _)| !["src", "cli"].contains(&&**dir)).collect()
}

/// A package of the workspace. Names are without the prefix `meshstore-`.
struct Crate {
    name: String,
    /// The crate's directory, relative to the root of the repository; empty for the binary.
    dir: String,
    /// Its `lib.rs` or `main.rs`.
    root: PathBuf,
    dependencies: BTreeSet<String>,
    dev_dependencies: BTreeSet<String>,
}

/// All crates outside `tests/`.
fn product_crates() -> Vec<Crate> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .current_dir(ROOT)
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON");
    let workspace = metadata["workspace_root"].as_str().unwrap();
    let crates = metadata["packages"].as_array().unwrap().iter().map(|package| {
        let dir = Path::new(package["manifest_path"].as_str().unwrap()).parent().unwrap();
        let dependencies = |for_tests: bool| {
            let all = package["dependencies"].as_array().unwrap().iter();
            all.filter(|one| (one["kind"] == "dev") == for_tests).map(short_name).collect()
        };
        let library = dir.join("src/lib.rs");
        Crate {
            name: short_name(package),
            dir: dir.strip_prefix(workspace).unwrap().display().to_string(),
            root: if library.exists() { library } else { dir.join("src/main.rs") },
            dependencies: dependencies(false),
            dev_dependencies: dependencies(true),
        }
    });
    crates.filter(|one| !one.dir.starts_with("tests/")).collect()
}

fn short_name(package: &Value) -> String {
    let name = package["name"].as_str().unwrap();
    name.strip_prefix("meshstore-").unwrap_or(name).to_owned()
}
