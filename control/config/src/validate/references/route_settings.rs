//! Checks what a `RouteSettings` refers to.

use resources::{
    Id,
    kinds::{
        gateway_api::{AttachmentPoint, Route},
        route_settings::RouteSettings,
        virtual_service::VirtualService,
    },
};

use super::References;
use crate::{
    compile::routes::options::filters_of,
    mesh::{
        Mesh,
        gateway_api::Resolver,
        namespace_trust::{TRUSTED_LABEL, has_untrusted_gateways},
    },
};

pub(super) fn check(settings: &RouteSettings, id: &Id, mesh: &Mesh, references: &mut References) {
    if let Err(finding) = filters_of(Resolver::of(mesh), id, settings) {
        references.missing(id, finding.field, format!("{}; its routes respond with status 503", finding.message), "");
    }
    if settings.oidc.is_some() && !settings.forward_id_token && has_untrusted_gateways(&mesh.snapshot, &id.namespace) {
        let message = "the policies of a gateway in another namespace do not see the claims of this login";
        let fix =
            format!("label this namespace {TRUSTED_LABEL}=true, or set forwardIdToken for the sidecar's policies");
        references.warn(id, "spec.oidc", message, &fix);
    }
    let needs_gateway = settings.authenticates() || settings.max_request_body_bytes.is_some();
    for (index, target) in settings.target_refs.iter().enumerate() {
        let field = format!("spec.targetRefs[{index}]");
        let route = target.id(&id.namespace);
        let Some(stored) = mesh.snapshot.get(&route) else {
            references.missing(id, field, format!("there is no {route}"), "");
            continue;
        };
        let (rules, is_for_sidecars): (Vec<_>, _) = match (stored.spec::<VirtualService>(), Route::of(stored)) {
            (Some(service), _) => (
                service.http.iter().map(|one| one.name.as_str()).collect(),
                service.is_for_sidecars() && !service.is_delegate(),
            ),
            (_, Some(route)) => {
                let has_service =
                    route.parent_refs.iter().any(|parent| parent.attachment_point() == AttachmentPoint::Sidecar);
                (route.rules().iter().map(|rule| rule.name).collect(), has_service)
            }
            (None, None) => (Vec::new(), false),
        };
        if let Some(section) = target.section_name.as_deref().filter(|section| !rules.contains(section)) {
            references.missing(id, &field, format!("{route} has no rule with the name {section:?}"), "");
        }
        if needs_gateway && is_for_sidecars {
            let message = format!(
                "{route} also applies to sidecars, which enforce neither authentication nor a body limit by this"
            );
            references.warn(id, field, message, "protect the workload by an AuthorizationPolicy and a ProxySettings");
        }
    }
}
