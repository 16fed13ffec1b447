//! The telemetry backends and the SLOs that the configuration declares.

use std::collections::{BTreeMap, BTreeSet};

use resources::kinds::{
    Kind,
    objective::{Objective, SloSettings},
    telemetry_backend::{BackendSettings, BackendTarget, TelemetryBackend, settings_for},
};

use crate::mesh::{Mesh, providers::collector_url};

/// The control plane's telemetry settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TelemetrySettings {
    /// The backends, by the name that `Telemetry` resources use for them.
    pub backends: BTreeMap<String, BackendSettings>,
    /// The SLOs, by namespace and name.
    pub objectives: BTreeMap<(String, String), SloSettings>,
    /// Namespace and name of all stored SLOs. An SLO that cannot be decoded is not evaluated, but keeps its history.
    pub stored_objectives: Vec<(String, String)>,
    /// The hosts of the Services that have a rollout, or still the state of one.
    pub rollout_hosts: BTreeSet<String>,
}

impl TelemetrySettings {
    /// Collects the telemetry settings of a mesh. A provider in the `MeshConfig` is used only if no `TelemetryBackend`
    /// has its name.
    pub fn new(mesh: &Mesh) -> Self {
        let snapshot = &mesh.snapshot;
        let providers = snapshot.mesh_config.extension_providers.iter().filter_map(|provider| {
            let (collector, signal) = provider.collector()?;
            let target =
                BackendTarget::Otlp { endpoint: collector_url(collector, &mesh.registry), headers: BTreeMap::new() };
            Some((provider.name.clone(), settings_for(target, &[signal])))
        });
        let backends = snapshot.all::<TelemetryBackend>();
        let backends = backends.filter_map(|(stored, backend)| {
            let url_secret = backend.url_secret().and_then(|id| snapshot.get(&id)?.spec());
            Some((stored.id().name.clone(), backend.settings(url_secret)?))
        });
        let objectives = snapshot.all::<Objective>().filter_map(|(stored, objective)| {
            let id = stored.id();
            Some(((id.namespace.clone(), id.name.clone()), objective.settings(stored)?))
        });
        let stored_objectives = snapshot.stored_ids(Kind::Objective).map(|id| (id.namespace, id.name)).collect();
        let rollouts = snapshot.stored_ids(Kind::Rollout).chain(snapshot.stored_ids(Kind::RolloutState));
        let rollout_hosts = rollouts.map(|id| snapshot.domain.fqdn(&id.name, &id.namespace)).collect();
        Self {
            backends: providers.chain(backends).collect(),
            objectives: objectives.collect(),
            stored_objectives,
            rollout_hosts,
        }
    }
}
