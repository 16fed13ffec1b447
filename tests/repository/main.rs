//! Checks of the repository itself: its crates, its documents and its build.

mod architecture;
mod automation;
mod documentation;
mod sources;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
