//! What a route can do beyond the fields of a virtual service: filters of its own, an idle timeout, and session persistence.
//!
//! A `RouteSettings`, the fields of an `HTTPRoute` and the annotations of an Ingress all become [`RouteOptions`].

use std::time::Duration;

use prost::Message;
use proto::{
    envoy::config::route::v3::{DirectResponseAction, Route, route::Action, route_action::ClusterSpecifier},
    route::{self as wire, RouteFilters},
};
use resources::{
    Id, Kind, MESH,
    kinds::{
        gateway_api::{CookieLifetime, SessionPersistence, SessionType},
        route_settings::RouteSettings,
        secret::{COOKIE_SECRET_BYTES_MIN, Secret},
    },
};
use types::names::{ClusterName, DISCOVERY_METADATA, REVOKED_BACKENDS_KEY};
use xds::{Htpasswd, OwnFilters};

use super::RouteContext;
use crate::{
    compile::{
        ext_authz,
        wire::{any, duration, inline, string_value},
    },
    mesh::{
        Snapshot,
        gateway_api::Resolver,
        ingress::Finding,
        namespace_trust::{has_untrusted_gateways, is_from_untrusted_namespace},
    },
};

/// The body of a closed route. It does not say which setting that is, because any client may read it.
const CLOSED: &str =
    "this route is closed, because the gateway cannot enforce one of its settings: see 'meshstore mesh analyze'";

/// The additions to one route.
#[derive(Clone, Default)]
pub(crate) struct RouteOptions {
    pub(crate) filters: RouteFilters,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) session: Option<wire::SessionPersistence>,
}

impl RouteOptions {
    /// Adds them to a route. Its earlier options take precedence, and a request has to pass the authentication of both.
    pub(crate) fn apply(&self, route: &mut Route) {
        if let Some(Action::Route(action)) = &mut route.action {
            action.idle_timeout = action.idle_timeout.or(self.idle_timeout.map(duration));
        }
        if let Some(session) = &self.session {
            let metadata = &mut route.metadata.get_or_insert_default().typed_filter_metadata;
            metadata.entry(xds::SessionPersistence::NAME.to_owned()).or_insert_with(|| any(session));
        }
        if self.filters == RouteFilters::default() {
            return;
        }
        let mut merged = self.filters.clone();
        let earlier = route.typed_per_filter_config.remove(OwnFilters::NAME).unwrap_or_default();
        // A request has only one password and one set of claims, so it cannot pass two different files or logins.
        let login = merged.login.take();
        if merged.merge(&earlier.value[..]).is_err()
            || self.filters.basic_auth.is_some() && merged.basic_auth != self.filters.basic_auth
            || login.is_some_and(|login| *merged.login.get_or_insert_with(|| login.clone()) != login)
        {
            return close(route);
        }
        route.typed_per_filter_config.insert(OwnFilters::NAME.to_owned(), any(&merged));
    }
}

/// Makes a route respond with status 503, and ends the streams that it has open.
pub(crate) fn close(route: &mut Route) {
    respond_unavailable(route, CLOSED);
}

/// Closes a route that has filters of its own. Envoy would reject the whole route table.
pub(crate) fn close_for_envoy(route: &mut Route) {
    if route.typed_per_filter_config.contains_key(OwnFilters::NAME) {
        respond_unavailable(route, "this route has settings that only the built-in proxy enforces");
    }
}

fn respond_unavailable(route: &mut Route, body: &str) {
    route.typed_per_filter_config.clear();
    route.request_headers_to_add.clear();
    route.response_headers_to_add.clear();
    let response = DirectResponseAction { status: 503, body: inline(body.into()), ..Default::default() };
    let Some(Action::Route(forward)) = route.action.replace(Action::DirectResponse(response)) else { return };
    let clusters = match forward.cluster_specifier {
        Some(ClusterSpecifier::Cluster(name)) => vec![name],
        Some(ClusterSpecifier::WeightedClusters(all)) => all.clusters.into_iter().map(|one| one.name).collect(),
        _ => Vec::new(),
    };
    let hosts: Vec<_> = clusters.iter().filter_map(|name| ClusterName::parse(name)?.host()).collect();
    let metadata = route.metadata.get_or_insert_default().filter_metadata.entry(DISCOVERY_METADATA.to_owned());
    metadata.or_default().fields.insert(REVOKED_BACKENDS_KEY.to_owned(), string_value(&hosts.join(",")));
}

/// Applies each `RouteSettings` that targets the rule with this name to the rule's routes.
pub(super) fn apply_settings(routes: &mut [Route], name: &str, context: RouteContext<'_>) {
    let RouteContext { snapshot, registry, service: id, .. } = context;
    let is_rule = |section: &String| name == section || name == format!("{}.{}.{section}", id.namespace, id.name);
    let targeting = snapshot.all_in::<RouteSettings>(&id.namespace).filter_map(|stored| {
        let settings = stored.spec::<RouteSettings>()?;
        let mut targets = settings.target_refs.iter().filter(|one| one.name == id.name && one.id(&id.namespace) == *id);
        let target = targets.find(|target| target.section_name.as_ref().is_none_or(is_rule))?;
        Some(((target.section_name.is_none(), stored.age()), stored, settings))
    });
    let mut targeting: Vec<_> = targeting.collect();
    targeting.sort_by(|left, right| left.0.cmp(&right.0));
    for (_, stored, settings) in targeting {
        let filters = match context.gateway {
            MESH => Some(RouteFilters::default()),
            _ if settings.secret_names().next().is_some() && !may_have_secrets(context) => None,
            _ => filters_of(Resolver { snapshot, registry }, stored.id(), settings).ok(),
        };
        let Some(mut filters) = filters else { return routes.iter_mut().for_each(close) };
        if let Some(login) = &mut filters.login {
            login.is_untrusted = is_from_untrusted_namespace(snapshot, stored, context.namespace);
        }
        let options = RouteOptions {
            filters,
            idle_timeout: settings.idle_timeout.map(|timeout| timeout.0),
            session: settings.session_persistence.as_ref().map(|persistence| session(persistence, id, name)),
        };
        for route in &mut *routes {
            options.apply(route);
        }
    }
}

/// Istio's Gateway selects proxies by their labels, which any user of Kubernetes can give to a pod.
fn may_have_secrets(RouteContext { snapshot, service, gateway, namespace, .. }: RouteContext<'_>) -> bool {
    service.namespace == namespace
        || gateway.split('/').next() == Some(namespace)
        || !has_untrusted_gateways(snapshot, namespace)
}

/// The filters that the `RouteSettings` with the name `id` adds at a gateway.
pub(crate) fn filters_of(resolver: Resolver<'_>, id: &Id, settings: &RouteSettings) -> Result<RouteFilters, Finding> {
    // In protobuf, 0 would not override the limit of an annotation.
    let body_bytes_max = settings.max_request_body_bytes.map_or(0, |bytes| if bytes == 0 { u64::MAX } else { bytes });
    let mut filters = RouteFilters { body_bytes_max, ..RouteFilters::default() };
    if let Some(auth) = &settings.basic_auth {
        let secret = Id::new(Kind::Secret, &id.namespace, &auth.secret_name);
        filters.basic_auth = Some(basic_auth(resolver.snapshot, &secret, &auth.realm, "spec.basicAuth.secretName")?);
    }
    if let Some(client) = &settings.oidc {
        let secret = resolver.snapshot.secret(&id.namespace, &client.secret_name);
        let cookie_secret = secret.and_then(Secret::cookie_secret).ok_or_else(|| {
            let secret = Id::new(Kind::Secret, &id.namespace, &client.secret_name);
            let message = format!(
                "there is no {secret} whose key \"cookie-secret\" has at least {COOKIE_SECRET_BYTES_MIN} bytes"
            );
            Finding::closing("spec.oidc.secretName", message, "")
        })?;
        filters.login = Some(wire::Login {
            client: Some(client.registration(secret)),
            cookie_secret: cookie_secret.into(),
            forwards_id_token: settings.forward_id_token,
            is_untrusted: false,
        });
    }
    if let Some(auth) = &settings.external_auth {
        let filter = ext_authz::for_route(resolver, id, auth);
        let mut filter = filter.map_err(|error| Finding::closing("spec.externalAuth.backendRef", error.message, ""))?;
        if !settings.sign_in_url.is_empty() {
            filter.sign_in_url = with_return_url(&settings.sign_in_url.replace('%', "%%"), "rd");
        }
        filters.external_auth.push(filter);
    }
    Ok(filters)
}

/// Basic authentication by the htpasswd file in a Secret, which `field` names.
pub(crate) fn basic_auth(
    snapshot: &Snapshot,
    secret: &Id,
    realm: &str,
    field: &str,
) -> Result<wire::BasicAuth, Finding> {
    let found = snapshot.secret(&secret.namespace, &secret.name).and_then(Secret::htpasswd);
    let htpasswd =
        found.ok_or_else(|| Finding::closing(field, format!("there is no {secret} with the key \"auth\""), ""))?;
    Htpasswd::parse(&htpasswd).map_err(|error| Finding::closing(field, format!("{secret} is invalid: {error}"), ""))?;
    Ok(wire::BasicAuth { realm: realm.to_owned(), htpasswd })
}

/// Adds a query parameter with the request's URL to the format of a sign-in URL, unless it has that parameter.
pub(crate) fn with_return_url(format: &str, parameter: &str) -> String {
    if format.split(['?', '&']).skip(1).any(|pair| pair.split('=').next() == Some(parameter)) {
        return format.to_owned();
    }
    let separator = if format.contains('?') { '&' } else { '?' };
    format!("{format}{separator}{parameter}=%REQ(:scheme)%://%REQ(:authority)%%REQ(:path)%")
}

/// The session persistence of the rule with this name in the resource `id`.
pub(crate) fn session(persistence: &SessionPersistence, id: &Id, rule: &str) -> wire::SessionPersistence {
    let lifetime_seconds = persistence.absolute_timeout.map_or(0, |timeout| timeout.0.as_secs().max(1));
    let is_permanent = persistence.cookie_config.lifetime_type == CookieLifetime::Permanent;
    let max_age = if is_permanent { format!("; Max-Age={lifetime_seconds}") } else { String::new() };
    let name = match persistence.session_name.as_str() {
        "" => format!("session-{:08x}", xds::xxhash(0, format!("{id} {rule}").as_bytes()) >> 32),
        name => name.to_owned(),
    };
    wire::SessionPersistence {
        name,
        is_header: persistence.r#type == SessionType::Header,
        cookie_attributes: format!("{max_age}; Path=/; HttpOnly"),
        lifetime_seconds,
    }
}
