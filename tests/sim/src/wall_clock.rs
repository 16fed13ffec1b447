//! The members' wall clocks.
//!
//! Owns: for each member the initial offset of its clock, its drift, and by how much it was stepped since.
//!
//! - No two members agree on the time of day, and no lease may depend on it.
//! - A clock belongs to the machine, and keeps running while the member is down.
//! - The runtime that a caller runs in determines which member it belongs to. Outside of members the clock shows the
//!   true time.
//! - Clocks may be stepped during a run, so they cannot measure durations.

use std::{
    cell::{Cell, RefCell},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::runtime::{Handle, Id};

/// The true time when a run begins, since the Unix epoch.
const EPOCH: Duration = Duration::from_hours(500_000);
/// Largest initial offset, forward or back.
const OFFSET_MAX: Duration = Duration::from_hours(1);
/// Largest drift, in parts per million.
const DRIFT_PPM_MAX: i64 = 50_000;

thread_local! {
    /// Time since the run began.
    static ELAPSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The clocks of the running members, by their runtimes.
    static CLOCKS: RefCell<Vec<(Id, WallClock)>> = const { RefCell::new(Vec::new()) };
}

/// One member's clock. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct WallClock {
    drift_ppm: i64,
    /// Offset from the true time in nanoseconds, without the drift.
    offset_ns: Arc<AtomicI64>,
}

/// Begins a run on this thread.
pub(crate) fn begin() {
    ELAPSED.set(Duration::ZERO);
    CLOCKS.take();
}

/// Sets the time since the run began, for all clocks of this thread.
pub(crate) fn set_elapsed(elapsed: Duration) {
    ELAPSED.set(elapsed);
}

/// The wall clock of the current caller, since the Unix epoch.
pub(crate) fn caller_time() -> Duration {
    let here = Handle::try_current().ok().map(|runtime| runtime.id());
    CLOCKS.with_borrow(|clocks| {
        let clock = clocks.iter().find(|(runtime, _)| Some(*runtime) == here);
        clock.map_or_else(|| EPOCH + ELAPSED.get(), |(_, clock)| clock.time())
    })
}

impl WallClock {
    /// The clock of member `number`.
    pub(crate) fn new(seed: u64, number: usize) -> Self {
        let mut rng = StdRng::seed_from_u64(seed.rotate_left(16) ^ number as u64);
        let max = nanoseconds(OFFSET_MAX);
        let offset_ns = Arc::new(AtomicI64::new(rng.random_range(-max..=max)));
        Self { drift_ppm: rng.random_range(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX), offset_ns }
    }

    /// Makes this the wall clock of the current runtime, and of no other.
    pub(crate) fn install(&self) {
        let here = Handle::current().id();
        CLOCKS.with_borrow_mut(|clocks| {
            clocks.retain(|(runtime, clock)| *runtime != here && !Arc::ptr_eq(&clock.offset_ns, &self.offset_ns));
            clocks.push((here, self.clone()));
        });
    }

    /// Steps the clock forward or backward.
    pub(crate) fn step_by(&self, seconds: i64) {
        self.offset_ns.fetch_add(seconds * nanoseconds(Duration::from_secs(1)), Ordering::Relaxed);
    }

    fn time(&self) -> Duration {
        let elapsed = nanoseconds(ELAPSED.get());
        let drift = elapsed / 1_000_000 * self.drift_ppm;
        let time = nanoseconds(EPOCH) + elapsed + drift + self.offset_ns.load(Ordering::Relaxed);
        Duration::from_nanos(u64::try_from(time).expect("no clock is set to before 1970"))
    }
}

fn nanoseconds(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).expect("a run ends within centuries of 1970")
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};

    use super::*;

    fn running(clock: &WallClock) -> Runtime {
        let runtime = Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async { clock.install() });
        runtime
    }

    fn time_in(runtime: &Runtime) -> Duration {
        runtime.block_on(async { caller_time() })
    }

    #[test]
    fn a_seed_gives_each_member_a_clock_of_its_own() {
        begin();
        let clocks = [(1, 1), (1, 1), (1, 2), (2, 1)].map(|(seed, number)| WallClock::new(seed, number).time());
        assert_eq!(clocks[0], clocks[1]);
        assert!(clocks[0] != clocks[2] && clocks[0] != clocks[3], "{clocks:?}");
        assert!(clocks.iter().all(|clock| clock.abs_diff(EPOCH) <= OFFSET_MAX), "{clocks:?}");
    }

    #[test]
    fn a_clock_affects_only_its_own_member() {
        begin();
        let fast = WallClock { drift_ppm: 1_000, offset_ns: Arc::default() };
        let slow = WallClock { drift_ppm: -1_000, offset_ns: Arc::default() };
        let one = running(&fast);
        let other = running(&slow);
        assert_eq!((time_in(&one), time_in(&other), caller_time()), (EPOCH, EPOCH, EPOCH));
        set_elapsed(Duration::from_secs(1_000));
        let after = |seconds| EPOCH + Duration::from_secs(seconds);
        assert_eq!((time_in(&one), time_in(&other)), (after(1_001), after(999)));
        slow.step_by(-60);
        assert_eq!((time_in(&one), time_in(&other), caller_time()), (after(1_001), after(939), after(1_000)));
    }

    #[test]
    fn a_clock_keeps_running_when_its_member_restarts() {
        begin();
        let clock = WallClock { drift_ppm: 0, offset_ns: Arc::default() };
        clock.step_by(7);
        let before = running(&clock);
        let after = running(&clock);
        assert_eq!((time_in(&before), time_in(&after)), (EPOCH, EPOCH + Duration::from_secs(7)));
    }
}
