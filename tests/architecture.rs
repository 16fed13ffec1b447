//! The table of rooms in ARCHITECTURE.md has exactly the dependencies that the crates have.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::Command,
};

use serde_json::Value;

/// Each room with the rooms that it depends on.
type Rooms = BTreeMap<String, BTreeSet<String>>;

const ARCHITECTURE: &str = include_str!("../ARCHITECTURE.md");
const PREFIX: &str = "meshstore-";

#[test]
fn the_table_of_rooms_has_the_real_dependencies() {
    let mut crates = crates_of_the_workspace();
    // The binary may use all rooms, and no room uses the simulation.
    for package in ["meshstore", "sim"] {
        crates.remove(package).unwrap_or_else(|| panic!("the workspace has no package {package}"));
    }
    assert_eq!(documented_rooms(), crates, "left: ARCHITECTURE.md, right: the Cargo.toml files");
}

/// The rows of the table: room, contents, dependencies. The binary's row, `src/`, is left out.
fn documented_rooms() -> Rooms {
    let section = ARCHITECTURE.split("\n## ").find(|section| section.starts_with("Rooms\n")).expect("a section Rooms");
    let rows = section.lines().skip_while(|line| !line.starts_with("| room |")).skip(2);
    let rows = rows.take_while(|line| line.starts_with('|')).map(|row| {
        let cells: Vec<_> = row.trim_matches('|').split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        let [room, _, dependencies] = <[&str; 3]>::try_from(cells).expect("a row has three cells");
        let dependencies = dependencies.split(' ').filter(|name| *name != "–").map(str::to_owned).collect();
        (room.trim_end_matches('/').to_owned(), dependencies)
    });
    rows.filter(|(room, _)| room != "src").collect()
}

/// Each crate without its prefix, and the workspace's crates that it depends on, also for its tests.
fn crates_of_the_workspace() -> Rooms {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline", "--manifest-path"])
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"))
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON");
    let packages = metadata["packages"].as_array().expect("packages are a list");
    packages.iter().map(|package| (room(&package["name"]), dependencies(package))).collect()
}

fn dependencies(package: &Value) -> BTreeSet<String> {
    let dependencies = package["dependencies"].as_array().expect("dependencies are a list");
    // Only crates of this workspace are dependencies by path.
    dependencies.iter().filter(|one| one["path"].is_string()).map(|one| room(&one["name"])).collect()
}

fn room(name: &Value) -> String {
    let name = name.as_str().expect("a package has a name");
    name.strip_prefix(PREFIX).unwrap_or(name).to_owned()
}
