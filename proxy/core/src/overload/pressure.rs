//! Lowers the budget while the process holds more than three quarters of its memory, whatever holds it.
//!
//! Owns: the measurements, and the size of the budget at any moment.
//!
//! - The figure is the kernel's count of resident memory. The pages of the binary count only up to an eighth of the
//!   limit, because the kernel drops those that are not in use, and all proxies of a host share them.
//! - Each cut of the budget is relative to what is in use, so it sheds work at once. `net::ConnectionTable` chooses
//!   that work, as it does for any other budget.
//! - The allocator returns freed memory late. So only growth causes another cut, until [`RETURN_TIME`] has passed.
//! - Memory that stays after traffic is down to a minimum is not that of traffic. Traffic then keeps that minimum.

use std::{
    fs::File,
    os::unix::fs::FileExt,
    sync::Arc,
    time::{Duration, Instant},
};

use agent::{ProblemSource, Problems};
use net::{ConnectionTable, Resource, Usage};
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

/// What one worker can allocate and touch in a second.
const GROWTH_BYTES_PER_SECOND: usize = 2 << 30;
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// mimalloc returns memory to the kernel a second after it was freed.
const RETURN_TIME: Duration = Duration::from_secs(3);
/// No cut leaves fewer requests than this.
const REQUESTS_MIN: usize = 16;
/// The minimum that traffic keeps is the normal budget divided by this.
const MINIMUM_DIVISOR: usize = 8;

/// Turns measurements into budgets.
struct Pressure {
    limit_bytes: usize,
    normal: Usage,
    budget: Usage,
    /// The last cut of the budget. `None` while the memory is below the threshold.
    last_cut: Option<Cut>,
    /// Whether the memory has stayed above the threshold with no more than the minimum of traffic.
    is_persistent: bool,
}

#[derive(Clone, Copy)]
struct Cut {
    time: Instant,
    /// The lowest measurement of resident memory since the cut.
    resident_bytes: usize,
}

impl Pressure {
    fn new(limit_bytes: usize, normal: Usage) -> Self {
        Self { limit_bytes, normal, budget: normal, last_cut: None, is_persistent: false }
    }

    fn threshold_bytes(&self) -> usize {
        self.limit_bytes / 4 * 3
    }

    /// Takes a measurement, and what the reservations say at the same time.
    fn observe(&mut self, resident_bytes: usize, used: Usage, now: Instant) {
        if resident_bytes <= self.threshold_bytes() {
            *self = Self::new(self.limit_bytes, self.normal);
            return;
        }
        let minimum = Usage {
            bytes: self.normal.bytes / MINIMUM_DIVISOR,
            requests: (self.normal.requests / MINIMUM_DIVISOR).max(REQUESTS_MIN),
        };
        let is_critical = resident_bytes > self.limit_bytes / 8 * 7;
        let floor = match &mut self.last_cut {
            Some(cut) if resident_bytes <= cut.resident_bytes + self.limit_bytes / 64 => {
                cut.resident_bytes = cut.resident_bytes.min(resident_bytes);
                if now < cut.time + RETURN_TIME {
                    return;
                }
                cut.time = now;
                // The table admits a quarter more than its budget.
                self.is_persistent |= used.bytes <= 2 * minimum.bytes && used.requests <= 2 * minimum.requests;
                minimum
            }
            last_cut => {
                let keeps_growing = last_cut.replace(Cut { time: now, resident_bytes }).is_some();
                Usage {
                    // Memory that has outlived its request is freed only by closing connections, however little they
                    // have reserved.
                    bytes: if keeps_growing && is_critical { minimum.bytes / 16 } else { minimum.bytes },
                    // Without traffic, the growth is that of the configuration.
                    requests: if used.requests > 0 { REQUESTS_MIN } else { minimum.requests },
                }
            }
        };
        let divisor = if is_critical { 4 } else { 2 };
        // If the reservations explain too little, their bytes do not show who holds the memory.
        let is_explained = used.bytes >= resident_bytes / 3 || used.requests <= floor.requests;
        let [bytes_divisor, requests_divisor] = if is_explained { [divisor, 1] } else { [1, divisor] };
        self.budget = Usage {
            bytes: (used.bytes / bytes_divisor).max(floor.bytes).min(self.normal.bytes),
            requests: (used.requests / requests_divisor).max(floor.requests).min(self.normal.requests),
        };
    }

    /// The time until the next measurement, in which the workers cannot get far beyond the threshold.
    fn pause(&self, resident_bytes: usize, workers: usize) -> Duration {
        let millis =
            self.threshold_bytes().saturating_sub(resident_bytes) / (GROWTH_BYTES_PER_SECOND / 1_000) / workers;
        Duration::from_millis(millis as u64).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    fn problem(&self) -> Option<String> {
        self.is_persistent.then(|| {
            format!(
                "it holds more than three quarters of its {} MiB of memory even with little traffic, so it admits only a \
                 minimum: its configuration is probably too large, so raise its limit of memory",
                self.limit_bytes >> 20
            )
        })
    }
}

/// Measures the process's memory for as long as the proxy does any work, and sets the budget of `connections` by it.
/// `normal` is the budget without pressure. It never returns.
///
/// It has a thread of its own, because a large configuration can occupy any other for seconds.
pub(crate) async fn measure_memory(
    connections: Arc<ConnectionTable>,
    limits: agent::Limits,
    normal: Usage,
    problems: Problems,
) {
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    let thread = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a runtime without I/O needs no resources");
        runtime.block_on(stop.run_until_cancelled(measure(&connections, &limits, normal, &problems)));
    });
    if let Err(Ok(panic)) = thread.await.map_err(JoinError::try_into_panic) {
        std::panic::resume_unwind(panic);
    }
}

async fn measure(connections: &ConnectionTable, limits: &agent::Limits, normal: Usage, problems: &Problems) {
    let status = File::open("/proc/self/status").inspect_err(|error| {
        tracing::warn!(%error, "cannot measure the proxy's memory, so only estimates limit it");
    });
    let Ok(status) = status else { return std::future::pending().await };
    let mut pressure = Pressure::new(limits.memory(), normal);
    loop {
        let resident_bytes = read_resident(&status, limits.memory() / 8).unwrap_or_default();
        let [bytes, requests] = [Resource::Memory, Resource::Requests].map(|resource| connections.load(resource).used);
        let before = (pressure.budget, pressure.is_persistent);
        pressure.observe(resident_bytes, Usage { bytes, requests }, Instant::now());
        if before != (pressure.budget, pressure.is_persistent) {
            connections.set_budget(pressure.budget);
            problems.set(ProblemSource::Memory, pressure.problem());
        }
        let next_work = connections.next_work(pressure.pause(resident_bytes, limits.worker_count()));
        if pressure.last_cut.is_none() {
            next_work.await;
        } else {
            // mimalloc has no thread of its own, and returns memory only when some thread frees a large block.
            drop(std::hint::black_box(Vec::<u8>::with_capacity(1 << 20)));
            let _idle = tokio::time::timeout(PAUSE_MAX, next_work).await;
        }
    }
}

/// The resident bytes, with at most `file_bytes_max` of files. Source: `proc_pid_status(5)`.
fn read_resident(status: &File, file_bytes_max: usize) -> Option<usize> {
    // The file has the groups of the process, of which there can be many.
    let mut text = vec![0; 16 << 10];
    let length = status.read_at(&mut text, 0).ok()?;
    let text = String::from_utf8_lossy(&text[..length]);
    let bytes = |field| {
        let kib = text.lines().find_map(|line| line.strip_prefix(field))?.trim_end_matches("kB");
        Some(kib.trim().parse::<usize>().ok()? << 10)
    };
    Some(bytes("VmRSS:")?.saturating_sub(bytes("RssFile:")?.saturating_sub(file_bytes_max)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NORMAL: Usage = Usage { bytes: 400, requests: 800 };

    /// The budget after each measurement: its second, the resident bytes, and the reserved bytes and requests.
    fn budgets<const N: usize>(measurements: [(u64, usize, usize, usize); N]) -> ([(usize, usize); N], bool) {
        let mut pressure = Pressure::new(1_000, NORMAL);
        let start = Instant::now();
        let budgets = measurements.map(|(second, resident_bytes, bytes, requests)| {
            pressure.observe(resident_bytes, Usage { bytes, requests }, start + Duration::from_secs(second));
            (pressure.budget.bytes, pressure.budget.requests)
        });
        (budgets, pressure.problem().is_some())
    }

    #[test]
    fn bytes_decide_if_they_explain_the_memory_and_requests_otherwise() {
        assert_eq!(budgets([(0, 750, 300, 200), (0, 751, 300, 200)]).0, [(400, 800), (150, 200)]);
        assert_eq!(budgets([(0, 751, 60, 200)]).0, [(60, 100)]);
        assert_eq!(budgets([(0, 900, 60, 200)]).0, [(60, 50)]);
    }

    #[test]
    fn only_growth_causes_another_cut_while_the_allocator_returns_memory() {
        let measurements = [(0, 760, 60, 200), (1, 760, 30, 100), (1, 790, 30, 100), (2, 500, 10, 50)];
        assert_eq!(budgets(measurements), ([(60, 100), (60, 100), (50, 50), (400, 800)], false));
    }

    #[test]
    fn memory_that_grows_without_any_request_closes_connections() {
        assert_eq!(budgets([(0, 800, 20, 0), (0, 880, 24, 0)]).0, [(50, 100), (6, 100)]);
    }

    #[test]
    fn a_large_configuration_is_a_problem_and_leaves_a_minimum_of_traffic() {
        assert_eq!(budgets([(0, 800, 0, 0), (3, 800, 0, 0)]), ([(50, 100), (50, 100)], true));
        assert_eq!(budgets([(0, 800, 20, 40), (3, 800, 10, 20)]), ([(50, 20), (50, 100)], true));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_measurement_follows_memory_that_is_touched() {
        let status = File::open("/proc/self/status").unwrap();
        let before = read_resident(&status, 0).unwrap();
        let _held = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!(read_resident(&status, 0).unwrap() > before + (32 << 20));
    }
}
