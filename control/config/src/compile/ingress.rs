//! Translates the locations of an Ingress host to routes of a virtual service. That way, one compiler makes Envoy's routes for all APIs.
//!
//! This file has what Kubernetes specifies. [`nginx`] adds what ingress-nginx does with a request, and [`filters`] whom it lets in.

pub(crate) mod filters;
mod nginx;

use proto::envoy::config::{
    core::v3::{HeaderValue, HeaderValueOption, header_value_option::HeaderAppendAction},
    route::v3::Route,
};
use resources::{
    StringMatch,
    kinds::{
        gateway_api::{AttachmentPoint, MatchType},
        virtual_service::{HttpDirectResponse, HttpMatchRequest, HttpRoute, HttpRouteDestination},
    },
};

use super::routes::{RouteContext, http_routes, options::close};
use crate::mesh::{
    gateway_api::Resolver,
    ingress::{Dialect, IngressHost, Location, PathKind, ServedIngress},
};

/// The routes of one host at one port.
#[derive(Clone, Copy)]
pub(crate) struct Translation<'a> {
    pub(crate) resolver: Resolver<'a>,
    pub(crate) host: &'a IngressHost<'a>,
    /// The port as clients name it.
    pub(crate) port: u16,
    pub(crate) has_tls: bool,
}

impl Translation<'_> {
    /// Envoy's routes, in order.
    pub(super) fn routes(self) -> Vec<Route> {
        let (locations, _) = self.host.locations();
        let mut routes = if self.host.class.dialect == Dialect::Nginx {
            self.nginx_routes(&locations)
        } else {
            locations.iter().flat_map(|location| self.guarded(location, &[self.route(location)])).collect()
        };
        // The conformance suite of Ingress expects a `Server` header.
        let server = Some(("server", "meshstore".to_owned(), HeaderAppendAction::AddIfAbsent));
        let hsts = self.hsts().map(|value| ("strict-transport-security", value, HeaderAppendAction::AddIfAbsent));
        for (key, value, action) in server.into_iter().chain(hsts) {
            let header = Some(HeaderValue { key: key.to_owned(), value, ..Default::default() });
            let option = HeaderValueOption { header, append_action: action.into(), ..Default::default() };
            for route in
                routes.iter_mut().filter(|route| !route.response_headers_to_remove.iter().any(|name| name == key))
            {
                route.response_headers_to_add.push(option.clone());
            }
        }
        routes
    }

    /// The route that forwards a location's requests to its backend.
    fn route(self, location: &Location<'_>) -> HttpRoute {
        let id = location.ingress.stored.id();
        let service = location.backend.service.as_ref().map_or("", |service| &service.name);
        let route = Vec::from_iter(self.destination(location));
        HttpRoute {
            name: format!("{}.{}.{service}", id.namespace, id.name),
            r#match: paths(location).into_iter().map(|uri| self.request(Some(uri))).collect(),
            direct_response: route.is_empty().then_some(HttpDirectResponse { status: 503, body: None }),
            route,
            ..HttpRoute::default()
        }
    }

    fn destination(self, location: &Location<'_>) -> Option<HttpRouteDestination> {
        let destination = self.resolver.ingress_destination(location.ingress.stored.id(), location.backend).ok()?;
        Some(HttpRouteDestination { destination: Some(destination), ..Default::default() })
    }

    /// Matches the host's requests for a path. A wildcard of Envoy matches several labels, but the wildcard of an Ingress only one.
    fn request(self, uri: Option<StringMatch>) -> HttpMatchRequest {
        let one_label = |suffix: &str| MatchType::Regex.of(&format!(r"[^.]+\.{}(:[0-9]+)?", regex::escape(suffix)));
        HttpMatchRequest { uri, authority: self.host.name.strip_prefix("*.").map(one_label), ..Default::default() }
    }

    fn compile(self, ingress: ServedIngress<'_>, specs: &[HttpRoute]) -> Vec<Route> {
        http_routes(
            specs,
            RouteContext::translated(self.resolver, ingress.stored.id(), AttachmentPoint::Gateway, self.port),
        )
    }

    /// Compiles the routes of a location with its filters, or closes them.
    fn guarded(self, location: &Location<'_>, specs: &[HttpRoute]) -> Vec<Route> {
        let mut routes = self.compile(location.ingress, specs);
        match self.options(location) {
            Ok(options) => routes.iter_mut().for_each(|route| options.apply(route)),
            Err(_) => routes.iter_mut().for_each(close),
        }
        routes
    }
}

fn paths(location: &Location<'_>) -> Vec<StringMatch> {
    let prefix = |text: &str| StringMatch { prefix: Some(text.to_owned()), ..StringMatch::default() };
    let path = xds::escape_path(location.path);
    match location.kind {
        PathKind::Exact | PathKind::AddsSlash => vec![MatchType::Exact.of(&path)],
        PathKind::Segments => vec![MatchType::Exact.of(&path), prefix(&format!("{path}/"))],
        PathKind::Characters | PathKind::Default => vec![prefix(&path)],
        PathKind::Regex if filters::check_regex(location).is_ok() => vec![MatchType::Regex.of(&location.regex())],
        // The route is closed. It matches at least what the expression would, so that no open route gets those requests.
        PathKind::Regex => {
            let end = path.find(|c: char| !c.is_ascii_alphanumeric() && !"/-_".contains(c)).unwrap_or(path.len());
            let end = if has_alternatives(&path) { 0 } else { end };
            let is_optional = path[end..].starts_with(['?', '*', '{']);
            vec![MatchType::Regex.of(&format!("(?i){}.*", &path[..end.saturating_sub(is_optional.into()).min(256)]))]
        }
    }
}

/// Whether a regular expression may have a `|` outside its groups.
fn has_alternatives(expression: &str) -> bool {
    expression.match_indices('|').map(|(index, _)| &expression[..index]).any(|before| {
        before.contains('[') || before.contains("\\(") || before.matches('(').count() <= before.matches(')').count()
    })
}
