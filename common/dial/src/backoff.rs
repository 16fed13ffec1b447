//! Exponential backoff between attempts.

use std::time::Duration;

/// Exponential backoff with jitter. Each delay is random in the upper half of its step, so that clients that failed
/// together do not retry together.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    attempts: u32,
}

impl Backoff {
    /// Steps that double from `min` up to `max`.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, attempts: 0 }
    }

    /// The delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let step = self.min.saturating_mul(2_u32.saturating_pow(self.attempts)).min(self.max);
        self.attempts = self.attempts.saturating_add(1);
        step.mul_f64(rand::random_range(0.5..=1.0))
    }

    /// Sleeps until the next attempt.
    pub async fn sleep(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Resets to the shortest step, after a success.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }

    /// Resets if a connection or task `lasted` longer than the longest step. One that fails right after its start keeps
    /// backing off.
    pub fn reset_if_stable(&mut self, lasted: Duration) {
        if lasted > self.max {
            self.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_to_a_bound_and_reset() {
        let min = Duration::from_millis(25);
        let mut backoff = Backoff::new(min, Duration::from_secs(1));
        for step in [25, 50, 100, 200, 400, 800, 1000, 1000] {
            backoff.reset_if_stable(Duration::from_millis(10));
            let delay = backoff.next_delay();
            let step = Duration::from_millis(step);
            assert!(step / 2 <= delay && delay <= step, "{delay:?} is not in the upper half of {step:?}");
        }
        backoff.reset_if_stable(Duration::from_secs(2));
        assert!(backoff.next_delay() <= min);
    }
}
