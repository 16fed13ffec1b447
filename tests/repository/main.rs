//! Checks of the repository itself: its crates, its documents and its build.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking; all of this is tests")]

mod architecture;
mod automation;
mod documentation;
mod sources;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
