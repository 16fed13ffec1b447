//! How long connections may drain.
//!
//! - A proxy has one drain time: that of its flag, else that of the control plane, else the default.
//! - An idle HTTP connection waits for one more request, because its client may be sending one already. When the proxy
//!   stops, it waits neither longer than the drain time, nor longer than the proxy can serve that request.

use std::time::Duration;

use agent::Limits;
use parking_lot::Mutex;
use types::{DRAIN_TIME_DEFAULT, pod::PRE_STOP_DELAY};

/// The times of one proxy. A connection reads them when it begins to drain.
pub(crate) struct DrainTimes {
    of_flag: Option<Duration>,
    of_control_plane: Mutex<Option<Duration>>,
    idle_timeout: Duration,
    /// While the proxy or its application stops: for how long it can still serve a new request.
    serving_time: Mutex<Option<Duration>>,
}

impl DrainTimes {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            of_flag: limits.drain_timeout,
            of_control_plane: Mutex::default(),
            idle_timeout: limits.drain_idle_timeout,
            serving_time: Mutex::default(),
        }
    }

    /// Records the drain time that the control plane sends.
    pub(crate) fn configure(&self, drain_time: Option<Duration>) {
        *self.of_control_plane.lock() = drain_time;
    }

    /// Records that the proxy or its application stops, and how long requests can still be served. `None`: neither
    /// stops.
    pub(crate) fn set_serving_time(&self, time: Option<Duration>) {
        *self.serving_time.lock() = time;
    }

    /// How long open requests and connections have to finish.
    pub(crate) fn drain_time(&self) -> Duration {
        self.of_flag.or(*self.of_control_plane.lock()).unwrap_or(DRAIN_TIME_DEFAULT)
    }

    /// How long an HTTP connection that drains stays open without a request.
    pub(crate) fn idle_timeout(&self, is_mesh_client: bool) -> Duration {
        let useful = match *self.serving_time.lock() {
            None => return self.idle_timeout,
            // A mesh client needs no longer wait, because the control plane removes this endpoint from its proxy within
            // the preStop delay.
            Some(_) if is_mesh_client => PRE_STOP_DELAY,
            Some(serving_time) => serving_time.max(PRE_STOP_DELAY),
        };
        self.idle_timeout.min(useful).min(self.drain_time())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(of_flag: Option<u64>, of_control_plane: Option<u64>) -> DrainTimes {
        let times = DrainTimes::new(&Limits { drain_timeout: of_flag.map(Duration::from_secs), ..Limits::default() });
        times.configure(of_control_plane.map(Duration::from_secs));
        times
    }

    #[test]
    fn the_flag_overrides_the_control_plane() {
        for (of_flag, of_control_plane, expected) in
            [(None, None, 30), (None, Some(120), 120), (Some(30), Some(120), 30), (Some(0), None, 0)]
        {
            assert_eq!(times(of_flag, of_control_plane).drain_time().as_secs(), expected);
        }
    }

    #[test]
    fn an_idle_connection_waits_only_while_that_can_save_a_request() {
        for (drain_time, serving_time, of_other_client, of_mesh_client) in
            [(0, None, 6, 6), (2, Some(9), 2, 1), (30, Some(u64::MAX), 6, 1), (30, Some(3), 3, 1), (30, Some(0), 1, 1)]
        {
            let times = times(None, Some(drain_time));
            times.set_serving_time(serving_time.map(Duration::from_secs));
            let found = [false, true].map(|is_mesh_client| times.idle_timeout(is_mesh_client).as_secs());
            assert_eq!(found, [of_other_client, of_mesh_client], "{drain_time} {serving_time:?}");
        }
    }
}
