//! A resource that has listeners: a Gateway or a `ListenerSet`.

use resources::{
    Id,
    kinds::gateway_api::{KubernetesGateway, ListenerSpec},
};

/// A Gateway of this mesh, or a `ListenerSet` that such a Gateway allows.
#[derive(Clone, Copy)]
pub(crate) struct Parent<'a> {
    pub(crate) id: &'a Id,
    pub(crate) listeners: &'a [ListenerSpec],
    pub(crate) gateway_id: &'a Id,
    pub(crate) gateway: &'a KubernetesGateway,
}
