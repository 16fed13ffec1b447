//! The filters of a rule or a backend. A `RouteSettings` has two of the Gateway API's types, too.

use std::{collections::BTreeMap, mem::discriminant, time::Duration};

use model::{
    AuthBody, AuthProtocol, Cause, Cors, ExternalAuth, Fraction, HeaderChanges, HttpAuth, PathRewrite, Policy,
    PolicyKind, Reason, Redirect, SessionPersistence, Source,
};
use resources::{
    Id,
    kinds::gateway_api::{
        self as api, AttachmentPoint, Filter, Header, HeaderModifier, PathModifier, Scheme, SessionType,
    },
};

use super::{Translation, destination};
use crate::{mesh::gateway_api::Resolver, translate::common::origin_match};

/// What a list of filters does.
#[derive(Clone, Default)]
pub(super) struct Filters {
    pub(super) policies: Vec<Policy>,
    pub(super) redirect: Option<Redirect>,
    /// Why the requests that would pass these filters fail.
    pub(super) failure: Option<(Cause, Reason)>,
}

impl Translation<'_> {
    /// Adds the filters of the rule or backend at `owner` to `all`, and their unresolved references to `errors`.
    pub(super) fn filters(
        &self,
        mut all: Filters,
        specs: &[Filter],
        owner: &Source,
        errors: &mut Vec<Reason>,
    ) -> Filters {
        for (index, spec) in specs.iter().enumerate() {
            let Err(reason) = self.add_filter(&mut all, spec, &owner.at(format_args!("filters[{index}]"))) else {
                continue;
            };
            // A filter that cannot be resolved fails the requests. Only a mirror may be skipped instead.
            if spec.external_auth.is_some() {
                all.failure = Some((Cause::Unenforceable, reason.clone()));
            } else if spec.request_mirror.is_none() {
                all.failure.get_or_insert((self.invalid_reference(), reason.clone()));
            }
            errors.push(reason);
        }
        all
    }

    fn add_filter(&self, all: &mut Filters, spec: &Filter, source: &Source) -> Result<(), Reason> {
        let id = self.route.id;
        let error = |code, message: &str| Err(Reason { code, ..Reason::new(source.clone(), message) });
        let mut kinds = Vec::from_iter(spec.cors.as_ref().map(cors));
        if let Some(extension) = &spec.extension_ref {
            let kind = extension.target(&id.namespace).kind;
            return error("InvalidKind", &format!("there are no filters of kind {kind}, so these requests fail"));
        }
        if let Some(modifier) = &spec.request_header_modifier {
            kinds.push(all.merge_headers(PolicyKind::RequestHeaders, modifier));
        }
        if let Some(modifier) = &spec.response_header_modifier {
            kinds.push(all.merge_headers(PolicyKind::ResponseHeaders, modifier));
        }
        if let Some(redirect) = &spec.request_redirect {
            all.redirect = Some(self.redirect(redirect));
        }
        if let Some(rewrite) = &spec.url_rewrite {
            kinds.extend(rewrite.hostname.clone().map(PolicyKind::HostRewrite));
            kinds.extend(rewrite.path.as_ref().and_then(path_rewrite).map(PolicyKind::PathRewrite));
        }
        if let Some(mirror) = &spec.request_mirror {
            let backend = mirror.backend(&id.namespace);
            let destination = destination(self.resolver, id, &backend, self.attachment_point, source.clone())?;
            kinds.push(PolicyKind::Mirror(destination, Fraction::of_percent(mirror.percentage())));
        }
        if let Some(auth) = &spec.external_auth {
            // ExternalAuth is refused for a Service's route, because a caller could evade a check in its own sidecar.
            if self.attachment_point == AttachmentPoint::Sidecar {
                let message =
                    "only a Gateway enforces ExternalAuth, so these requests fail: use an AuthorizationPolicy";
                return error("UnsupportedValue", message);
            }
            kinds.push(PolicyKind::ExternalAuth(external_auth(self.resolver, id, auth, source.clone())?.into()));
        }
        all.policies.extend(kinds.into_iter().map(|kind| Policy::new(source.clone(), kind)));
        Ok(())
    }

    fn redirect(&self, spec: &api::Redirect) -> Redirect {
        Redirect {
            status: spec.status_code.unwrap_or(302),
            scheme: spec.scheme.map_or_default(Scheme::name).to_owned(),
            host: spec.hostname.clone().unwrap_or_default(),
            port: spec.port.or(spec.scheme.map(Scheme::port)).or(Some(self.port.into())),
            path: spec.path.as_ref().and_then(path_rewrite),
            drops_query: false,
        }
    }
}

impl Filters {
    /// Takes the earlier changes of this `kind`, and returns them followed by `modifier`. A proxy does all removals
    /// first, so a separate policy could not remove what an earlier policy has set.
    fn merge_headers(&mut self, kind: fn(HeaderChanges) -> PolicyKind, modifier: &HeaderModifier) -> PolicyKind {
        let wanted = discriminant(&kind(HeaderChanges::default()));
        let earlier = self.policies.extract_if(.., |policy| discriminant(&*policy.kind) == wanted).next();
        let mut changes = match earlier.as_ref().map(|policy| &*policy.kind) {
            Some(PolicyKind::RequestHeaders(changes) | PolicyKind::ResponseHeaders(changes)) => changes.clone(),
            _ => HeaderChanges::default(),
        };
        for name in modifier.remove.iter().map(|name| name.to_ascii_lowercase()) {
            changes.set.remove(&name);
            changes.add.remove(&name);
            changes.remove.push(name);
        }
        for (name, value) in formats_by_name(&modifier.set) {
            changes.add.remove(&name);
            changes.set.insert(name, value);
        }
        for (name, value) in formats_by_name(&modifier.add) {
            changes.add.entry(name).and_modify(|earlier| earlier.extend([",", &value])).or_insert(value);
        }
        kind(changes)
    }
}

/// The first value of each name. The Gateway API's values are literal, but in a format `%` starts a command operator.
fn formats_by_name(headers: &[Header]) -> BTreeMap<String, String> {
    headers.iter().rev().map(|Header { name, value }| (name.to_ascii_lowercase(), value.replace('%', "%%"))).collect()
}

fn path_rewrite(modifier: &PathModifier) -> Option<PathRewrite> {
    Some(match modifier.replace_full_path.as_deref() {
        Some("") => PathRewrite::Full("/".to_owned()),
        Some(path) => PathRewrite::Full(path.to_owned()),
        None => PathRewrite::Segments(modifier.replace_prefix_match.as_ref()?.trim_end_matches('/').to_owned()),
    })
}

fn cors(spec: &api::Cors) -> PolicyKind {
    // With credentials, browsers treat `*` as a literal header name.
    let exposed = spec.expose_headers.iter().filter(|name| *name != "*" || !spec.allow_credentials);
    PolicyKind::Cors(Cors {
        origins: spec.allow_origins.iter().map(|origin| origin_match(origin)).collect(),
        methods: spec.allow_methods.clone(),
        headers: spec.allow_headers.clone(),
        exposed_headers: exposed.cloned().collect(),
        max_age: Some(Duration::from_secs(spec.max_age.unwrap_or(5).into())),
        allows_credentials: Some(spec.allow_credentials),
        forwards_unmatched_preflights: false,
        sends_wildcard: false,
    })
}

/// The `ExternalAuth` of the resource `id`, whose field `source` names the service.
pub(crate) fn external_auth(
    resolver: Resolver<'_>,
    id: &Id,
    spec: &api::ExternalAuth,
    source: Source,
) -> Result<ExternalAuth, Reason> {
    let service = destination(resolver, id, &spec.backend(&id.namespace), AttachmentPoint::Gateway, source)?;
    let (protocol, sent_headers) = match spec.protocol {
        api::AuthProtocol::Grpc => (AuthProtocol::Grpc, spec.grpc.allowed_headers.clone()),
        api::AuthProtocol::Http => {
            let headers_to_backend = Some(spec.http.allowed_response_headers.clone()).filter(|names| !names.is_empty());
            let http = HttpAuth { path_prefix: spec.http.path.clone(), headers_to_backend, ..HttpAuth::default() };
            (AuthProtocol::Http(http.into()), spec.http.allowed_headers.clone())
        }
    };
    let bytes_max = spec.forward_body.max_size;
    let body = (bytes_max > 0).then(|| AuthBody { bytes_max, ..AuthBody::default() });
    Ok(ExternalAuth { sent_headers, body, ..ExternalAuth::new(service, protocol) })
}

/// The policy for the field `sessionPersistence` below `owner`. The default name of its cookie is a hash of `resource`
/// and `route`.
pub(crate) fn session_persistence(
    spec: &api::SessionPersistence,
    owner: &Source,
    resource: impl std::fmt::Display,
    route: &str,
) -> Policy {
    let lifetime_seconds = spec.absolute_timeout.map_or(0, |timeout| timeout.0.as_secs().max(1));
    let max_age = if spec.is_permanent() { format!("; Max-Age={lifetime_seconds}") } else { String::new() };
    let generated = || format!("session-{:08x}", xds::xxhash(0, format!("{resource} {route}").as_bytes()) >> 32);
    let session = SessionPersistence {
        name: spec.name().map_or_else(generated, str::to_owned),
        is_header: spec.r#type == SessionType::Header,
        cookie_attributes: format!("{max_age}; Path={}; HttpOnly", spec.cookie_path()),
        lifetime_seconds,
    };
    Policy::new(owner.at("sessionPersistence"), PolicyKind::SessionPersistence(session))
}
