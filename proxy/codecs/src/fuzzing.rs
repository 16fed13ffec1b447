//! Entry points for the fuzz targets in `tests/fuzz/`, which tests call as well.
//!
//! - No input may cause a panic or a hang.

mod http1;
mod http2;

use std::time::Duration;

pub use self::{http1::http1_codec, http2::http2_frames};

/// Runs `check` with a paused clock. The timeout then expires only when no task can make progress.
fn run(check: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let limited = async { tokio::time::timeout(Duration::from_mins(1), check).await };
    runtime.expect("a runtime without I/O needs no resources").block_on(limited).expect("no task hangs");
}
