//! Checks what a `RouteSettings` refers to.

use std::collections::{BTreeMap, BTreeSet};

use model::{Placement, Reason};
use resources::{
    StoredResource,
    kinds::{
        gateway_api::{AttachmentPoint, Route},
        route_settings::RouteSettings,
        virtual_service::VirtualService,
    },
};

use super::References;
use crate::{
    attach::route_settings::{Settings, apply, selector},
    mesh::{
        gateway_api::Resolver,
        namespace_trust::{TRUSTED_LABEL, has_untrusted_gateways},
    },
    translate::{Translator, is_from},
};

pub(super) fn check(
    settings: &RouteSettings,
    stored: &StoredResource,
    translator: &Translator<'_>,
    references: &mut References,
) {
    let (id, mesh) = (stored.id(), translator.mesh);
    let gateway = Placement { gateway: "", port: 0, namespace: &id.namespace, labels: &BTreeMap::new() };
    let mut reasons =
        Vec::from_iter(Settings { stored, spec: settings }.protections(Resolver::of(mesh), gateway).err());
    if settings.oidc.is_some() && !settings.forward_id_token && has_untrusted_gateways(&mesh.snapshot, &id.namespace) {
        let message = "the policies of a gateway in another namespace do not see the claims of this login";
        let fix =
            format!("label this namespace {TRUSTED_LABEL}=true, or set forwardIdToken for the sidecar's policies");
        references.warn(id, "spec.oidc", message, &fix);
    }
    for (index, target) in settings.target_refs.iter().enumerate() {
        let field = format!("spec.targetRefs[{index}]");
        let route = target.id(&id.namespace);
        let Some(stored) = mesh.snapshot.get(&route) else {
            references.missing(id, field, format!("there is no {route}"), "");
            continue;
        };
        let routes = translator.routes_of(stored).http;
        let selects_none = !routes.iter().any(|route| selector(target, &id.namespace).selects(route));
        if settings.protects() {
            for route in apply(routes, Resolver::of(mesh), gateway) {
                reasons.extend(
                    route.closures().map(|closed| closed.reason.clone()).filter(|one| is_from(&one.source, id)),
                );
            }
        }
        let is_reported = reasons.iter().any(|reason| reason.source.field == field);
        if let Some(section) = target.section_name.as_deref().filter(|_| selects_none && !is_reported) {
            references.missing(id, &field, format!("{route} has no rule with the name {section:?}"), "");
        }
        if settings.request_buffering == Some(true) && is_for_sidecars(stored) {
            let message = format!("{route} also applies to sidecars and gRPC clients, which do not buffer requests");
            references.warn(id, &field, message, "send the requests through a built-in gateway");
        }
        if settings.protects() && is_for_sidecars(stored) {
            let message = format!(
                "{route} also applies to sidecars, which enforce neither authentication nor a body limit by this"
            );
            references.warn(id, field, message, "protect the workload by an AuthorizationPolicy and a ProxySettings");
        }
    }
    let distinct: BTreeSet<_> =
        reasons.into_iter().map(|Reason { source, message, .. }| (source.field, message)).collect();
    for (field, message) in distinct {
        references.missing(id, field, format!("{message}; its routes respond with status 503"), "");
    }
}

fn is_for_sidecars(stored: &StoredResource) -> bool {
    let parents = Route::of(stored).map_or_default(|route| route.parent_refs);
    parents.iter().any(|parent| parent.attachment_point() == AttachmentPoint::Sidecar)
        || stored.spec::<VirtualService>().is_some_and(|service| service.is_for_sidecars() && !service.is_delegate())
}
