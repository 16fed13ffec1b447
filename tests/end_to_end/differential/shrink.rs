//! Shrinks a failing sequence, so that a person can read it.

use std::time::{Duration, Instant};

use super::{KnownDifferences, Mismatch, run};

/// The time budget for shrinking.
const BUDGET: Duration = Duration::from_secs(90);

/// The shortest failing sequence found, and its failure. `numbers` fails at its last operation.
pub(super) async fn shortest(mut numbers: Vec<u64>, with_auth: bool, mut mismatch: Mismatch) -> Mismatch {
    let deadline = Instant::now() + BUDGET;
    let mut chunk_len = numbers.len() / 2;
    while chunk_len > 0 {
        let mut start = 0;
        while start + chunk_len < numbers.len() {
            if Instant::now() > deadline {
                return mismatch;
            }
            let mut shorter = [&numbers[..start], &numbers[start + chunk_len..]].concat();
            match run(&shorter, with_auth, &mut KnownDifferences::new()).await {
                Ok(()) => start += chunk_len,
                Err(again) => {
                    shorter.truncate(again.operations.len());
                    (numbers, mismatch) = (shorter, again);
                }
            }
        }
        chunk_len /= 2;
    }
    mismatch
}
