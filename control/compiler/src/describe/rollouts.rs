//! The rollouts, for their controller and for `mesh rollout status`.

use std::{collections::BTreeSet, sync::Arc};

use resources::{
    Id, Kind, StoredResource,
    kinds::rollout::{Rollout, RolloutState},
};
use types::Revision;

use super::MeshDescription;
use crate::mesh::rollouts::ready_endpoints;

/// A rollout with its state.
#[derive(Clone, Debug, PartialEq)]
pub struct RolloutDescription {
    /// Its name.
    pub id: Id,
    /// The host name of its Service.
    pub host: String,
    /// Its settings.
    pub spec: Rollout,
    /// The state that the proxies get.
    pub state: RolloutState,
    /// The `mod_revision` of the stored `RolloutState`, which may belong to an earlier rollout.
    pub state_revision: Option<Revision>,
    /// The ready endpoints of the stable version.
    pub stable_endpoints: usize,
    /// The ready endpoints of the canary.
    pub canary_endpoints: usize,
}

impl MeshDescription {
    /// All rollouts, by namespace and name.
    pub fn rollouts(&self) -> Vec<RolloutDescription> {
        let Some(compiled) = self.compiled() else { return Vec::new() };
        let describe = |(stored, spec): (&Arc<StoredResource>, &Rollout)| {
            let id = stored.id().clone();
            let host = stored.fqdn(&id.name);
            let state = compiled.snapshot.get(&RolloutState::id(&id));
            let service = compiled.registry.find(&host, &id.namespace);
            let ready = |version| service.map_or(0, |service| ready_endpoints(service, version));
            RolloutDescription {
                state: RolloutState::of(spec, stored.created, state.and_then(|state| state.spec())),
                state_revision: state.map(|state| state.modified),
                stable_endpoints: ready(&spec.stable),
                canary_endpoints: ready(&spec.canary),
                spec: spec.clone(),
                id,
                host,
            }
        };
        compiled.snapshot.all::<Rollout>().map(describe).collect()
    }

    /// The `RolloutState`s whose rollouts are deleted, with their `mod_revision`.
    pub fn orphaned_rollout_states(&self) -> Vec<(Id, Revision)> {
        let Some(compiled) = self.compiled() else { return Vec::new() };
        let owned: BTreeSet<_> = compiled.snapshot.stored_ids(Kind::Rollout).map(|id| RolloutState::id(&id)).collect();
        let states = compiled.snapshot.all::<RolloutState>().filter(|(stored, _)| !owned.contains(stored.id()));
        states.map(|(stored, _)| (stored.id().clone(), stored.modified)).collect()
    }
}
