//! The CPU time and the memory of another process. Source: proc(5).

use std::{collections::HashMap, ffi::OsString, fs, time::Duration};

use anyhow::Context;

/// The CPU time of a process, as the sum of its threads' clocks. Those count nanoseconds, while `stat` counts ticks of
/// 10 ms.
pub(crate) struct CpuClock {
    process: u32,
    /// The last reading of each thread's clock, which is kept after the thread exits. Little is lost, because Tokio's
    /// threads idle for 10 s before they exit.
    threads: HashMap<OsString, u64>,
}

impl CpuClock {
    pub(crate) fn new(process: u32) -> Self {
        Self { process, threads: HashMap::new() }
    }

    pub(crate) fn read(&mut self) -> anyhow::Result<Duration> {
        for thread in fs::read_dir(format!("/proc/{}/task", self.process))?.flatten() {
            let Ok(stat) = fs::read_to_string(thread.path().join("schedstat")) else { continue };
            self.threads.insert(thread.file_name(), stat.split(' ').next().unwrap_or_default().parse()?);
        }
        Ok(Duration::from_nanos(self.threads.values().sum()))
    }
}

/// A field of the process's `status`, such as `VmRSS:`.
pub(crate) fn memory_mib(process: u32, field: &str) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    Ok(kib.with_context(|| format!("no {field} in status"))?.parse::<u64>()? >> 10)
}
