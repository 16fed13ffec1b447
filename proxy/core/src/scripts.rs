//! What the scripts of all requests share: a sandbox for each worker, and the recent failures.
//!
//! - A proxy that runs no script allocates nothing for scripts.
//! - Each script has at most one problem, and its failures are logged at a bounded rate.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use agent::Limits;
use lua::{Sandbox, Script, ScriptError};
use parking_lot::Mutex;

use crate::overload::PROBLEM_TIME;

/// The least time between two log entries for the failures of one script.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The idle VMs of all workers take at most the proxy's memory divided by this.
const IDLE_MEMORY_DIVISOR: usize = 16;

/// The sandboxes of a proxy, and the last failure of each script.
#[derive(Default)]
pub(crate) struct Scripts {
    sandboxes: OnceLock<Vec<Sandbox>>,
    failures: Mutex<BTreeMap<String, LastFailure>>,
}

struct LastFailure {
    script: Arc<Script>,
    error: ScriptError,
    time: Instant,
    logged: Instant,
}

impl Scripts {
    /// The sandbox of a worker. The first call creates those of all workers.
    pub(crate) fn sandbox(&self, worker: usize, limits: &Limits) -> &Sandbox {
        let sandboxes = self.sandboxes.get_or_init(|| {
            let workers = limits.worker_count();
            let of_sandbox = lua::Limits {
                cpu_time: limits.script_cpu_time,
                memory_bytes: limits.script_memory_bytes_max,
                body_bytes: limits.script_body_bytes_max,
                idle_bytes: (limits.memory() / IDLE_MEMORY_DIVISOR / workers).min(lua::Limits::default().idle_bytes),
            };
            (0..workers).map(|_| Sandbox::new(of_sandbox)).collect()
        });
        // The process may have lost CPUs since its workers started.
        &sandboxes[worker % sandboxes.len()]
    }

    /// Records a failure, and logs it unless another failure of the script was logged recently.
    pub(crate) fn record_failure(&self, script: &Arc<Script>, error: ScriptError, now: Instant) {
        let mut failures = self.failures.lock();
        let logged = failures.get(script.name()).map(|last| last.logged).filter(|logged| now < *logged + LOG_INTERVAL);
        if logged.is_none() {
            tracing::warn!(traffic_extension = script.name(), %error, "the script failed");
        }
        let last = LastFailure { script: script.clone(), error, time: now, logged: logged.unwrap_or(now) };
        failures.insert(script.name().to_owned(), last);
    }

    /// Forgets the failures of scripts that were changed or removed.
    pub(crate) fn retain(&self, is_configured: impl Fn(&Script) -> bool) {
        self.failures.lock().retain(|_, last| is_configured(&last.script));
    }

    /// One message for each script that has failed recently.
    pub(crate) fn problems(&self, now: Instant) -> Vec<String> {
        let mut failures = self.failures.lock();
        failures.retain(|_, last| now < last.time + PROBLEM_TIME);
        failures.iter().map(|(name, last)| format!("TrafficExtension {name} failed: {}", last.error)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_ends_with_time_or_with_its_script() {
        let scripts = Scripts::default();
        let now = Instant::now();
        for name in ["shop/a", "shop/a", "shop/b"] {
            let script = Arc::new(Script::new(name.to_owned(), String::new()));
            scripts.record_failure(&script, ScriptError { line: Some(3), message: "no".to_owned() }, now);
        }
        scripts.retain(|script| script.name() == "shop/a");
        assert_eq!(scripts.problems(now), ["TrafficExtension shop/a failed: line 3: no"]);
        assert_eq!(scripts.problems(now + PROBLEM_TIME).len(), 0);
    }
}
