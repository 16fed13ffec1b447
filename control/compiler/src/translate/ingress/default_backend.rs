//! The default backends of ingress-nginx. They serve error pages, and the requests that no other backend can serve.

use ingress_nginx::settings;
use model::{Action, Destination, ErrorPages, HeaderChanges, HttpRoute, Policy, PolicyKind, Source};
use resources::{
    Id, Kind,
    kinds::gateway_api::{AttachmentPoint, Backend},
};

use super::Translation;
use crate::{
    mesh::{
        gateway_api::Resolver,
        ingress::{Class, Location, ServedIngress},
    },
    translate::source_of,
};

impl Translation<'_> {
    /// The `default-backend` of a location, while that has a ready endpoint and the location's own backend has none.
    pub(super) fn fallback(self, location: &Location<'_>) -> Option<Destination> {
        let namespace = location.ingress.namespace();
        let fallback = self.own_default_backend(location.ingress)?;
        let is_served = self.destination(location).is_ok_and(|own| self.is_ready(&own, namespace));
        (!is_served && self.is_ready(&fallback, namespace)).then_some(fallback)
    }

    /// The policy for `custom-http-errors`. The key of that name always uses the default backend of the class.
    pub(super) fn error_pages(self, location: &Location<'_>) -> Option<Policy> {
        let ingress @ ServedIngress { stored, annotations, .. } = location.ingress;
        let statuses = annotations.get(settings::CUSTOM_HTTP_ERRORS)?.clone();
        let own = annotations.as_written(settings::CUSTOM_HTTP_ERRORS).and_then(|_| self.own_default_backend(ingress));
        let destination = own.or_else(|| of_class(self.resolver, self.host.class))?;
        let port = self.destination(location).map_or_default(|backend| backend.port.to_string());
        let service = location.service().replace('%', "%%");
        let headers = [
            ("accept", "%REQ(accept)%"),
            ("accept-language", "%REQ(accept-language)%"),
            ("x-format", "%REQ(accept)%"),
            ("x-original-uri", "%REQ(:path)%"),
            ("x-request-id", "%REQ(x-request-id)%"),
            ("x-forwarded-for", "%REQ(x-real-ip)%"),
            ("x-namespace", ingress.namespace()),
            ("x-ingress-name", stored.id().name.as_str()),
            ("x-service-name", service.as_str()),
            ("x-service-port", port.as_str()),
        ];
        let pages = ErrorPages {
            statuses,
            is_local_only: annotations.value(settings::DISABLE_PROXY_INTERCEPT_ERRORS),
            destination,
            status_header: "x-code".to_owned(),
            headers: headers.map(|(name, format)| (name.to_owned(), format.to_owned())).into(),
        };
        Some(Policy::new(self.source(ingress, settings::CUSTOM_HTTP_ERRORS), PolicyKind::ErrorPages(pages.into())))
    }

    fn own_default_backend(self, ingress: ServedIngress<'_>) -> Option<Destination> {
        let service = Id::new(Kind::Service, ingress.namespace(), ingress.annotations.get(settings::DEFAULT_BACKEND)?);
        first_port(self.resolver, ingress.stored.id(), &service, self.source(ingress, settings::DEFAULT_BACKEND))
    }
}

/// The last route of each host, if the class has a `default-backend-service`.
pub(crate) fn default_backend_route(resolver: Resolver<'_>, class: Class<'_>) -> Option<HttpRoute> {
    let destination = of_class(resolver, class)?;
    let source = destination.source.clone();
    // The Service gets requests for the hosts of all namespaces, so it must not get their credentials.
    let remove = vec!["authorization".to_owned(), "cookie".to_owned()];
    let changes = HeaderChanges { remove, ..HeaderChanges::default() };
    let policies = vec![Policy::new(source.clone(), PolicyKind::RequestHeaders(changes))];
    Some(HttpRoute { source, policies, ..HttpRoute::new("default-backend", Action::forward(destination)) })
}

fn of_class(resolver: Resolver<'_>, class: Class<'_>) -> Option<Destination> {
    let service = class.reference(settings::DEFAULT_BACKEND_SERVICE)?;
    // The Service counts as its own referrer, because a class needs no grant.
    first_port(resolver, &service, &service, source_of(&class.parameters()?).at("data"))
}

fn first_port(resolver: Resolver<'_>, referrer: &Id, service: &Id, source: Source) -> Option<Destination> {
    let Id { namespace, name, .. } = service;
    let host = resolver.registry.resolve(&resolver.snapshot.domain.fqdn(name, namespace), namespace)?;
    let backend = Backend::of_service(namespace, name, Some(host.ports.first()?.number.into()));
    let (host, port) = resolver.destination(referrer, &backend, AttachmentPoint::Gateway).ok()?;
    Some(Destination::new(source, host, port))
}
