//! The failures of one pod that the agent has repaired. They stay visible for a while, as a container's restarts do.

use std::{collections::BTreeMap, io, path::PathBuf, time::SystemTime};

use agent::node_agent::{INCIDENTS_FILE, Incident};

use crate::files;

/// What has failed.
#[derive(Clone, Copy)]
pub(crate) enum Cause {
    ProxyCrashed,
    ProxyOomKilled,
    RulesChanged,
}

impl Cause {
    /// The reason of its Events.
    fn reason(self) -> &'static str {
        match self {
            Self::ProxyCrashed => "ProxyCrashed",
            Self::ProxyOomKilled => "ProxyOOMKilled",
            Self::RulesChanged => "RulesChanged",
        }
    }

    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::ProxyCrashed => "the proxy has exited unexpectedly: see 'meshstore proxy logs'",
            Self::ProxyOomKilled => {
                "the proxy was OOM-killed: raise the namespace's annotation sidecar.istio.io/proxyMemoryLimit"
            }
            Self::RulesChanged => {
                "a process has changed the mesh's nftables rules, so traffic may have bypassed the proxy: \
                 let no container flush the ruleset"
            }
        }
    }
}

pub(crate) struct Incidents {
    file: PathBuf,
    by_reason: BTreeMap<String, Incident>,
    /// The reasons and the notes of the Events that are due.
    pub(crate) events: Vec<(&'static str, String)>,
}

impl Incidents {
    /// Continues with the incidents that an earlier agent has published.
    pub(crate) fn load(pod_uid: &str) -> Self {
        let file = files::shared_dir(pod_uid).join(INCIDENTS_FILE);
        Self { by_reason: files::load(&file).unwrap_or_default(), file, events: Vec::new() }
    }

    pub(crate) fn record(&mut self, cause: Cause) {
        let earlier = self.by_reason.get(cause.reason()).filter(|earlier| earlier.is_recent());
        let count = earlier.map_or(1, |earlier| earlier.count + 1);
        let incident = Incident { message: cause.message().to_owned(), count, last: SystemTime::now() };
        tracing::warn!("{incident}");
        // A proxy can crash every second, which must not flood the API server with Events.
        if count.is_power_of_two() {
            self.events.push((cause.reason(), incident.to_string()));
        }
        self.by_reason.insert(cause.reason().to_owned(), incident);
    }

    pub(crate) fn recent(&self) -> impl Iterator<Item = &Incident> {
        self.by_reason.values().filter(|incident| incident.is_recent())
    }

    /// Writes the incidents into the directory of the pod's proxy.
    pub(crate) fn publish(&self) -> io::Result<()> {
        if self.recent().next().is_none() { Ok(()) } else { files::save(&self.file, &self.by_reason) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_loop_has_few_events_and_is_forgotten_after_a_pause() {
        let mut incidents = Incidents::load("unknown");
        for _ in 0..100 {
            incidents.record(Cause::ProxyCrashed);
        }
        assert_eq!(incidents.events.len(), 7);
        assert_eq!(incidents.recent().next().unwrap().count, 100);
        incidents.by_reason.get_mut("ProxyCrashed").unwrap().last = SystemTime::UNIX_EPOCH;
        assert_eq!(incidents.recent().count(), 0);
        incidents.record(Cause::ProxyCrashed);
        assert_eq!(incidents.events.len(), 8);
    }
}
