//! Functions for the fuzz targets in `tests/fuzz/`. The tests call them, too.
//!
//! - They panic only if they find a bug.

mod json;
mod requests;
mod snapshot;

pub use json::json;
pub use requests::requests;
pub use snapshot::snapshot;
