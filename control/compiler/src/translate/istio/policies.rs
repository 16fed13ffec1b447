//! The policies of an HTTP route of a virtual service.

use model::{Abort, Cors, Fault, Fraction, HeaderChanges, PathRewrite, Policy, PolicyKind, Retry, Source, StringMatch};
use resources::{
    Percent,
    kinds::{
        config_map::MeshConfig,
        virtual_service::{self as api, UnmatchedPreflights, grpc_status},
    },
};

use super::{Entry, Translation, destination, matches, non_empty};

impl Translation<'_> {
    /// The policies of an entry. It inherits each field that it lacks from `root`, the entry that delegates to it.
    pub(super) fn policies<'e>(&self, root: Option<&Entry<'e>>, entry: &Entry<'e>) -> Vec<Policy> {
        let author = |has_field: fn(&api::HttpRoute) -> bool| root.filter(|_| !has_field(entry.spec)).unwrap_or(entry);
        let policy = |field, translate: fn(&api::HttpRoute) -> Option<PolicyKind>| {
            let mut authors = [entry].into_iter().chain(root);
            authors.find_map(|author| translate(author.spec).map(|kind| Policy::new(author.source.at(field), kind)))
        };
        let mut policies = Vec::new();
        if let Some(fault) = policy("fault", |spec| spec.fault.as_ref().map(fault)) {
            // As in Istio, a fault turns off the timeout and the retries, which would hide the fault from the caller.
            policies.extend([Policy::new(fault.source.clone(), PolicyKind::Retry(Retry::never())), fault]);
        } else {
            policies.extend(policy("timeout", |spec| spec.timeout.map(|timeout| PolicyKind::Timeout(timeout.0))));
            policies.extend(policy("retries", |spec| spec.retries.as_ref().map(retry).map(PolicyKind::Retry)));
        }
        policies.extend(rewrites(author(|spec| spec.rewrite.is_some())));
        let with_headers = author(|spec| spec.headers.is_some());
        policies.extend(headers(with_headers.spec.headers.as_ref(), &with_headers.source));
        policies.extend(policy("corsPolicy", |spec| spec.cors_policy.as_ref().map(cors)));

        let percentage = percent(author(|spec| spec.mirror_percentage.is_some()).spec.mirror_percentage.as_ref());
        let deprecated = author(|spec| spec.mirror_percent.is_some()).spec.mirror_percent.map(f64::from);
        let with_mirrors = author(|spec| spec.mirror.is_some() || !spec.mirrors.is_empty());
        policies.extend(self.mirrors(with_mirrors, percentage.or(deprecated)));
        policies
    }

    /// `single_percent` is the share of the field `mirror`.
    fn mirrors(&self, Entry { spec, source, .. }: &Entry<'_>, single_percent: Option<f64>) -> Vec<Policy> {
        let mirror = |source: Source, to, percent: Option<f64>| {
            let destination = destination(self.resolver, to, source.clone(), self.port);
            Policy::new(source, PolicyKind::Mirror(destination, Fraction::of_percent(percent.unwrap_or(100.0))))
        };
        let listed = spec.mirrors.iter().enumerate().filter_map(|(index, one)| {
            let source = source.at(format_args!("mirrors[{index}].destination"));
            Some(mirror(source, one.destination.as_ref()?, percent(one.percentage.as_ref())))
        });
        listed.chain(spec.mirror.as_ref().map(|to| mirror(source.at("mirror"), to, single_percent))).collect()
    }
}

/// The policies for the field `headers` of the route or destination at `owner`.
pub(super) fn headers(spec: Option<&api::Headers>, owner: &Source) -> Vec<Policy> {
    let Some(api::Headers { request, response }) = spec.cloned() else { return Vec::new() };
    let changes = |api::HeaderOperations { set, add, remove }| HeaderChanges { set, add, remove };
    let request = request.map(|one| Policy::new(owner.at("headers.request"), PolicyKind::RequestHeaders(changes(one))));
    let response =
        response.map(|one| Policy::new(owner.at("headers.response"), PolicyKind::ResponseHeaders(changes(one))));
    request.into_iter().chain(response).collect()
}

fn rewrites(Entry { spec, source, .. }: &Entry<'_>) -> Vec<Policy> {
    let Some(rewrite) = &spec.rewrite else { return Vec::new() };
    let path = match rewrite.uri_regex_rewrite.clone() {
        Some(regex) => Some(PathRewrite::Regex { pattern: regex.r#match, substitution: regex.rewrite }),
        None => non_empty(&rewrite.uri).map(PathRewrite::Prefix),
    };
    let both = [path.map(PolicyKind::PathRewrite), non_empty(&rewrite.authority).map(PolicyKind::HostRewrite)];
    both.into_iter().flatten().map(|kind| Policy::new(source.at("rewrite"), kind)).collect()
}

/// The retry policy of all routes that have none.
pub(crate) fn default_retry(mesh: &MeshConfig) -> Retry {
    mesh.default_http_retry_policy.as_ref().map_or_default(retry)
}

fn retry(spec: &api::HttpRetry) -> Retry {
    let parts: Vec<_> = spec.retry_on.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    let conditions = parts.iter().copied().filter(|part| part.parse::<u32>().is_err()).map(str::to_owned);
    Retry {
        retries_max: spec.attempts,
        conditions: if parts.is_empty() { Retry::default().conditions } else { conditions.collect() },
        statuses: parts.iter().filter_map(|part| part.parse().ok()).collect(),
        attempt_timeout: spec.per_try_timeout.map_or_default(|timeout| timeout.0),
        backoff: spec.backoff.map(|backoff| backoff.0),
        avoids_tried_endpoints: spec.retry_ignore_previous_hosts.unwrap_or(true),
        tries_other_localities: spec.retry_remote_localities,
    }
}

fn fault(spec: &api::HttpFault) -> PolicyKind {
    let delay = |delay: &api::FaultDelay| {
        let share = percent(delay.percentage.as_ref()).unwrap_or(delay.percent.into());
        Some((delay.fixed_delay?.0, Fraction::of_percent(share)))
    };
    let abort = |abort: &api::FaultAbort| {
        let grpc = abort.grpc_status.as_deref().and_then(grpc_status).map(Abort::Grpc);
        let share = percent(abort.percentage.as_ref()).unwrap_or_default();
        Some((abort.http_status.map(Abort::Http).or(grpc)?, Fraction::of_percent(share)))
    };
    PolicyKind::Fault(Fault { delay: spec.delay.as_ref().and_then(delay), abort: spec.abort.as_ref().and_then(abort) })
}

fn cors(spec: &api::CorsPolicy) -> PolicyKind {
    PolicyKind::Cors(Cors {
        origins: if spec.allow_origins.is_empty() {
            spec.allow_origin.iter().cloned().map(StringMatch::Exact).collect()
        } else {
            spec.allow_origins.iter().map(matches::string).collect()
        },
        methods: spec.allow_methods.clone(),
        headers: spec.allow_headers.clone(),
        exposed_headers: spec.expose_headers.clone(),
        max_age: spec.max_age.map(|age| age.0),
        allows_credentials: spec.allow_credentials,
        forwards_unmatched_preflights: spec.unmatched_preflights != UnmatchedPreflights::Ignore,
        sends_wildcard: false,
    })
}

fn percent(percentage: Option<&Percent>) -> Option<f64> {
    percentage.map(|percentage| percentage.value)
}
