//! Compiles a gateway as for one of its proxies, but keeps the confined model, from which the gateway is described.

use model::{Client, Listener, VirtualHost};

use super::{
    CompiledMesh, east_west,
    gateway::{GatewayTables, Gateways, IngressResources},
    pipeline,
};
use crate::{confine::Confined, proxy::Proxy};

/// The listeners and the route tables of a gateway.
pub(crate) struct GatewayModel {
    pub(crate) listeners: Vec<Confined<Listener>>,
    tables: GatewayTables,
    ingresses: IngressResources,
}

impl GatewayModel {
    /// `earlier` is the model of the same proxy at an older revision. Only the routes that differ from it are compiled.
    pub(crate) fn new(compiled: &CompiledMesh, proxy: &Proxy, earlier: Option<&Self>) -> Self {
        // A listener has all of its server names only if the proxy does not get those as resources of their own. VHDS
        // saves encoding each table as a whole.
        let proxy = &Proxy { keeps_model: true, shares_filters: false, uses_vhds: true, ..proxy.clone() };
        let gateways = Gateways { compiled, proxy };
        let ingresses = gateways.ingress_resources(earlier.map(|earlier| &earlier.ingresses));
        let for_peers = east_west::gateway(compiled, proxy).map(|(listener, _)| listener);
        let listeners = gateways.listeners(&ingresses).into_iter().chain(for_peers).chain(gateways.udp_listeners());
        // The limit for the size of scripts depends on whether the real proxy shares its filters.
        let listeners =
            listeners.map(|listener| Listener { shares_filters: proxy.client == Client::BuiltIn, ..listener });
        let (listeners, _) = pipeline::confined_listeners(listeners.collect(), compiled, proxy);
        Self { listeners, tables: gateways.route_tables(earlier.map(|earlier| &earlier.tables)), ingresses }
    }

    /// The virtual hosts of the route table with this name.
    pub(crate) fn hosts(&self, table: &str) -> impl Iterator<Item = &VirtualHost> + use<'_> {
        self.tables.models(table)
    }
}
