//! The providers that `Telemetry` resources and the `MeshConfig` name.

pub(crate) use resources::kinds::telemetry_backend::Signal;
use resources::kinds::{config_map::FileLog, telemetry_backend::TelemetryBackend};

use crate::mesh::Snapshot;

/// Istio's built-in access log provider.
pub(crate) const ENVOY: &str = "envoy";
/// Istio's built-in metrics provider.
pub(crate) const PROMETHEUS: &str = "prometheus";

/// Where a signal goes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Provider<'a> {
    /// The control plane sends the signal to a backend, by this name.
    Backend,
    /// The proxy writes the signal to a file of its host. With `None`, the `MeshConfig` names the file.
    File(Option<&'a FileLog>),
    /// Prometheus scrapes the signal.
    Scraped,
    /// The mesh cannot use the provider. The `MeshConfig` got a warning.
    Unusable,
}

/// The provider with this name. Backends come first.
pub(crate) fn find_provider<'a>(snapshot: &'a Snapshot, name: &str) -> Option<(Provider<'a>, Vec<Signal>)> {
    let mut backends = snapshot.all::<TelemetryBackend>();
    if let Some((_, backend)) = backends.find(|(stored, _)| stored.id().name == name) {
        return Some((Provider::Backend, backend.signals()));
    }
    if let Some(provider) = snapshot.mesh_config.extension_providers.iter().find(|provider| provider.name == name) {
        let found = if let Some(file) = &provider.envoy_file_access_log {
            (Provider::File(Some(file)), vec![Signal::Logs])
        } else if let Some((_, signal)) = provider.collector() {
            (Provider::Backend, vec![signal])
        } else if provider.prometheus.is_some() {
            (Provider::Scraped, vec![Signal::Metrics])
        } else if provider.authorizer().is_some() {
            (Provider::Unusable, Vec::new())
        } else {
            (Provider::Unusable, vec![Signal::Traces, Signal::Metrics, Signal::Logs])
        };
        return Some(found);
    }
    match name {
        ENVOY => Some((Provider::File(None), vec![Signal::Logs])),
        PROMETHEUS => Some((Provider::Scraped, vec![Signal::Metrics])),
        _ => None,
    }
}

/// The names of all backends that accept a signal.
pub(crate) fn providers_for(snapshot: &Snapshot, signal: Signal) -> Vec<String> {
    let backends = snapshot.all::<TelemetryBackend>().filter(|(_, backend)| backend.signals().contains(&signal));
    let own = backends.map(|(stored, _)| stored.id().name.clone());
    let providers = snapshot.mesh_config.extension_providers.iter();
    let others = providers.filter(|provider| provider.collector().is_some_and(|(_, accepted)| accepted == signal));
    let mut names: Vec<_> = own.chain(others.map(|provider| provider.name.clone())).collect();
    names.sort();
    names.dedup();
    names
}
