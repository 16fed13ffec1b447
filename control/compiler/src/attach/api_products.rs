//! Attaches the API products of all namespaces to the listeners of a gateway. While the mesh has a product, gateways
//! and sidecars also remove its headers from the requests of other callers.

use std::sync::Arc;

use model::{ApiOperation, ApiProduct, FilterKind, Listener, ListenerRole, Source, Traffic};
use resources::kinds::{api, rate_limit::Rate};

use super::protected;
use crate::{mesh::MeshContext, proxy::Proxy, translate::source_of};

pub(super) fn attach(listeners: &mut [Listener], context: &MeshContext, _: &Proxy) {
    let products = || context.snapshot.all::<api::ApiProduct>();
    for (listener, _) in protected(listeners).filter(|_| products().next().is_some()) {
        listener.add_filter(Source::default(), Traffic::Requests, FilterKind::ApiHeaders);
    }
    let mut of_gateway: Vec<_> = listeners.iter_mut().filter(|one| one.role == ListenerRole::Gateway).collect();
    for (stored, spec) in (!of_gateway.is_empty()).then(products).into_iter().flatten() {
        let kind = Arc::new(FilterKind::ApiProduct(Box::new(product(spec))));
        for listener in &mut of_gateway {
            listener.add_filter(source_of(stored.id()), Traffic::Requests, kind.clone());
        }
    }
}

fn product(spec: &api::ApiProduct) -> ApiProduct {
    let credentials = spec.all_credentials();
    let operation = |operation: api::ApiOperation| ApiOperation {
        name: operation.display_name(),
        methods: operation.methods,
        path: operation.path,
        is_anonymous: operation.anonymous,
        cost: operation.cost.unwrap_or(1).into(),
    };
    ApiProduct {
        hosts: spec.hosts.clone(),
        operations: spec.all_operations().into_iter().map(operation).collect(),
        header: credentials.header,
        query: credentials.query,
        cookie: credentials.cookie,
        jwt_claim: credentials.jwt_claim,
        limit: spec.limit.as_ref().and_then(Rate::bucket),
        quota: spec.quota.as_ref().and_then(Rate::bucket),
        is_dry_run: spec.dry_run,
        fails_open: spec.fail_open,
        fails_closed: spec.fail_closed,
        is_confined: false,
        ungranted_hosts: Vec::new(),
    }
}
