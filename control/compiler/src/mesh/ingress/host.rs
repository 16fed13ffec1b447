//! Merges the Ingresses of one host into its locations, in the order in which they are matched.
//!
//! In ingress-nginx a host is one `server` block. So some annotations of one Ingress apply to all Ingresses of its
//! host. The annotations of a tenant apply only to the Ingresses of its own namespace.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use ingress_nginx::{
    Finding, Row, settings,
    snippet::{AccessRule, Headers, Snippet},
};
use resources::{
    Id, covers,
    kinds::ingress::{IngressBackend, IngressPath, PathType},
};

use super::{Class, Dialect, HostOwner, ServedIngress, class::host_names, has_certificate};
use crate::mesh::namespace_trust::{is_by_tenant, is_confined_in};

/// How many Secrets a host tries of the `tls` entries that do not list it. The host depends on each of them, so
/// without a bound, the memory for one Ingress would be the product of its hosts and its `tls` entries.
const UNLISTED_SECRETS_MAX: usize = 8;
/// How many Secrets a host tries in all. Each alias of the host repeats its search, and so multiplies that memory.
const SECRETS_MAX: usize = 64;

/// All Ingresses of one class that may use one host.
pub(crate) struct IngressHost<'a> {
    pub(crate) class: Class<'a>,
    /// A DNS name, a wildcard, or `*`.
    pub(crate) name: &'a str,
    /// The Ingresses of the host, the oldest first. Canaries are not among them.
    pub(crate) ingresses: Vec<ServedIngress<'a>>,
    canaries: Vec<ServedIngress<'a>>,
    pub(crate) owner: HostOwner<'a>,
    /// The namespace that decides the settings of the whole host. That is the owner's namespace if it has an Ingress
    /// for exactly this host, and otherwise the namespace of the oldest Ingress.
    pub(crate) decider: &'a str,
    /// The host-wide settings for each namespace that has Ingresses of tenants. The empty key is for all other
    /// namespaces.
    shared: OnceLock<BTreeMap<String, SharedSettings>>,
}

/// What applies to all locations that one namespace has on a host. It comes from the Ingresses of that namespace, and
/// from all Ingresses that no tenant has written.
pub(crate) struct SharedSettings {
    /// The most aliases under which the locations may be served.
    pub(crate) aliases: usize,
    /// Whether all paths are regular expressions.
    is_regex: bool,
    /// The findings about the class that close each Ingress which inherits their setting.
    pub(crate) closing_keys: Vec<Finding>,
    /// An annotation of an Ingress that closes all these locations.
    pub(crate) closed_by: Option<Finding>,
    /// Whether any Ingress has an entry in `tls`.
    pub(crate) has_tls_entry: bool,
    /// The header directives of the `http` block and of the `server` block.
    pub(crate) snippet_headers: Vec<Arc<Headers>>,
    /// The rules for addresses that a location inherits from the `http` and `server` blocks.
    pub(crate) snippet_access: Vec<AccessRule>,
    /// The indexes of the Ingresses whose `server-snippet` applies to the whole host.
    host_snippets: Vec<usize>,
    /// The `server-snippet` of a tenant that shares the host. It applies only within the tenant's own locations.
    pub(crate) confined_snippet: Option<Arc<Snippet>>,
    /// The index of the oldest Ingress that asks for client certificates.
    pub(crate) verifies_clients: Option<usize>,
}

/// How a path is matched. For paths of equal length, this is also their precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PathKind {
    Exact,
    /// A prefix of whole segments.
    Segments,
    /// A prefix of characters.
    Characters,
    /// A regular expression that ignores case, and is anchored only at the start.
    Regex,
    /// A path without its trailing slash, which nginx redirects to the location with that slash.
    AddsSlash,
    /// Everything else, for the default backend.
    Default,
}

/// A path or a default backend.
#[derive(Clone)]
pub(crate) struct Location<'a> {
    pub(crate) ingress: ServedIngress<'a>,
    /// Where the Ingress declares it.
    pub(crate) field: String,
    pub(crate) path: &'a str,
    pub(crate) kind: PathKind,
    pub(crate) backend: &'a IngressBackend,
    /// The same location in the oldest canary Ingress that has it.
    pub(crate) canary: Option<Box<Self>>,
}

impl<'a> IngressHost<'a> {
    pub(crate) fn new(class: Class<'a>, name: &'a str) -> Self {
        let all = class.claimants(name);
        Self::of(class, name, all.filter(|ingress| host_names(ingress.spec, class.dialect).any(|own| own == name)))
    }

    /// The host with these Ingresses, the oldest first.
    pub(super) fn of(class: Class<'a>, name: &'a str, all: impl Iterator<Item = ServedIngress<'a>>) -> Self {
        let owner = HostOwner::of(class, name);
        let (canaries, ingresses): (_, Vec<_>) =
            all.filter(|ingress| owner.admits(ingress.stored)).partition(|ingress| ingress.is_canary());
        let of_owner = ingresses.iter().find(|one| Some(one.namespace()) == owner.namespace);
        let decider = of_owner.or(ingresses.first()).map_or("", |one| one.namespace());
        Self { class, name, ingresses, canaries, owner, decider, shared: OnceLock::new() }
    }

    /// The settings of a namespace's locations. They are computed once, because a host may have a thousand Ingresses.
    pub(crate) fn shared(&self, namespace: &str) -> &SharedSettings {
        let all = self.shared.get_or_init(|| {
            let mut by_tenant = BTreeMap::from([("", Vec::new())]);
            for (index, ingress) in self.ingresses.iter().enumerate() {
                let tenant = if is_by_tenant(self.class.snapshot, ingress.stored) { ingress.namespace() } else { "" };
                by_tenant.entry(tenant).or_default().push(index);
            }
            by_tenant
                .iter()
                .map(|(tenant, own)| {
                    ((*tenant).to_owned(), self.settings_of(&own.iter().chain(&by_tenant[""]).copied().collect()))
                })
                .collect()
        });
        all.get(namespace).unwrap_or(&all[""])
    }

    fn settings_of(&self, indexes: &BTreeSet<usize>) -> SharedSettings {
        let ingresses: Vec<_> = indexes.iter().map(|index| self.ingresses[*index]).collect();
        let of_ingress = ingresses.iter().find(|one| one.annotations.closes_host()).map(|one| {
            let message = format!("{} has an annotation for the whole host that is not enforced", one.stored.id());
            Finding::closing("spec.rules", message, "correct that Ingress")
        });
        // ingress-nginx takes the oldest snippet of a host. Here no tenant displaces the snippet of another author.
        let mut authors = BTreeSet::new();
        let mut snippets = Vec::new();
        let mut host_snippets = Vec::new();
        let mut confined_snippet = None;
        for (index, ingress) in indexes.iter().zip(&ingresses) {
            let Some(snippet) = ingress.server_snippet().filter(|_| authors.insert(self.author_of(*ingress))) else {
                continue;
            };
            snippets.push(snippet);
            if self.ingresses.iter().any(|other| is_confined_in(self.class.snapshot, ingress.stored, other.namespace()))
            {
                confined_snippet = Some(snippet.clone());
            } else {
                host_snippets.push(*index);
            }
        }
        let http = Snippet::joined(self.class.settings().get(settings::HTTP_SNIPPET));
        let server = Snippet::joined(snippets.into_iter().chain(self.class.settings().get(settings::SERVER_SNIPPET)));
        SharedSettings {
            is_regex: self.class.dialect == Dialect::Nginx && ingresses.iter().any(|one| self.has_regex_paths(*one)),
            aliases: ingresses
                .iter()
                .map(|one| one.annotations.value(settings::SERVER_ALIAS).len())
                .max()
                .unwrap_or_default(),
            closing_keys: self.class.findings().into_iter().filter(Finding::closes_all).collect(),
            closed_by: of_ingress,
            has_tls_entry: self.name != "*" && ingresses.iter().any(|one| !one.spec.tls.is_empty()),
            snippet_headers: vec![http.headers, server.headers],
            snippet_access: if server.access.is_empty() { http.access } else { server.access },
            host_snippets,
            confined_snippet,
            verifies_clients: indexes.iter().copied().find(|index| self.ingresses[*index].verifies_clients()),
        }
    }

    /// The namespace of an Ingress, and whether a tenant has written it. Each such author has one `server-snippet`.
    pub(crate) fn author_of(&self, ingress: ServedIngress<'a>) -> (&'a str, bool) {
        (ingress.namespace(), is_by_tenant(self.class.snapshot, ingress.stored))
    }

    /// The `server-snippet` of an Ingress, if it applies to all requests of the host.
    pub(crate) fn snippet_for_whole_host(&self, ingress: ServedIngress<'_>) -> Option<&'a Arc<Snippet>> {
        let mut authors = self.shared(ingress.namespace()).host_snippets.iter().map(|index| self.ingresses[*index]);
        authors.find(|author| author.stored.id() == ingress.stored.id())?.annotations.get(settings::SERVER_SNIPPET)
    }

    /// The Ingresses that decide what a host has only once, such as its TLS handshake and its aliases. The oldest comes
    /// first.
    pub(crate) fn deciding(&self) -> impl Iterator<Item = ServedIngress<'a>> {
        self.ingresses.iter().copied().filter(|one| !is_confined_in(self.class.snapshot, one.stored, self.decider))
    }

    /// The oldest deciding Ingress with an annotation.
    pub(crate) fn first_with(&self, annotation: &Row) -> Option<ServedIngress<'a>> {
        self.deciding().find(|ingress| ingress.annotations.has(annotation))
    }

    /// The Secret with the host's certificate. The entries that list the host come first, and then those that cover
    /// it. ingress-nginx also tries all other entries. The search is bounded.
    pub(crate) fn certificate(&self) -> Option<Id> {
        let may_fit_any = self.class.dialect == Dialect::Nginx && self.class.default_certificate().is_none();
        let entries = self.deciding().flat_map(|ingress| {
            ingress.certificates().map(move |(index, secret)| (&ingress.spec.tls[index].hosts, secret))
        });
        let ranked = entries.filter_map(|(hosts, secret)| {
            let is_listed = hosts.iter().any(|host| host == self.name);
            let is_covered = hosts.is_empty() || hosts.iter().any(|host| covers(host, self.name));
            (is_covered || may_fit_any).then_some((Reverse((is_listed, is_covered)), secret))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        let mut unlisted = BTreeSet::new();
        let tried = ranked.into_iter().filter(|(Reverse((is_listed, _)), secret)| {
            *is_listed || (unlisted.len() < UNLISTED_SECRETS_MAX && unlisted.insert(secret.clone()))
        });
        tried.take(SECRETS_MAX).map(|(_, secret)| secret).find(|secret| has_certificate(self.class.snapshot, secret))
    }

    /// The location whose backend terminates TLS itself: the shortest one of an Ingress with `ssl-passthrough`.
    pub(crate) fn passthrough(&self) -> Option<Location<'a>> {
        let ingress = self.deciding().find(|one| one.annotations.value(settings::SSL_PASSTHROUGH))?;
        let shortest = self.declared(ingress, false).min_by_key(|location| location.path.len());
        shortest.filter(|_| !self.name.starts_with('*'))
    }

    /// The locations in the order of their precedence, and those without effect: a duplicate of an older Ingress's
    /// location, or a canary without a location to belong to.
    pub(crate) fn locations(&self) -> (Vec<Location<'a>>, Vec<Location<'a>>) {
        let is_regex = |ingress: ServedIngress<'_>| self.shared(ingress.namespace()).is_regex;
        let mut locations = BTreeMap::<_, Location<'a>>::new();
        let mut unused = Vec::new();
        for location in
            self.ingresses.iter().chain(&self.canaries).flat_map(|ingress| self.declared(*ingress, is_regex(*ingress)))
        {
            match (locations.get_mut(&location.rank()), location.ingress.is_canary()) {
                (None, false) => _ = locations.insert(location.rank(), location),
                // A canary's requests pass the filters of the main Ingress, so they would evade its own.
                (Some(Location { canary: canary @ None, ingress: main, .. }), true)
                    if !location.ingress.has_authenticating_settings(self.class.snapshot)
                        && !is_confined_in(self.class.snapshot, location.ingress.stored, main.namespace()) =>
                {
                    *canary = Some(Box::new(location));
                }
                _ => unused.push(location),
            }
        }
        if self.class.dialect == Dialect::Nginx {
            let redirects: Vec<_> =
                locations.values().filter(|one| !is_regex(one.ingress)).filter_map(Location::without_slash).collect();
            locations.extend(redirects.into_iter().map(|redirect| (redirect.rank(), redirect)));
        }
        (locations.into_values().collect(), unused)
    }

    /// An annotation counts even if it is not honoured, because a closed route has to match all that its author has
    /// meant.
    fn has_regex_paths(&self, ServedIngress { spec, annotations, .. }: ServedIngress<'_>) -> bool {
        let rewrites = |target| spec.paths().any(|(_, host, path)| host == self.name && path.text() != target);
        annotations.asks_for_regex() || annotations.as_written(settings::REWRITE_TARGET).is_some_and(rewrites)
    }

    fn declared(&self, ingress: ServedIngress<'a>, is_regex: bool) -> impl Iterator<Item = Location<'a>> {
        let is_closed = || ingress.annotations.findings().iter().any(Finding::closes_all);
        let is_regex = is_regex || self.has_regex_paths(ingress) && is_closed();
        let paths = ingress.spec.paths().filter(|(_, host, _)| *host == self.name).map(move |(field, _, path)| {
            let matched = if is_regex { (path.text(), PathKind::Regex) } else { matched(path, self.class.dialect) };
            (field, matched, &path.backend)
        });
        let default = |backend| ("spec.defaultBackend".to_owned(), ("/", PathKind::Default), backend);
        let all = paths.chain(ingress.spec.default_backend.iter().map(default));
        all.map(move |(field, (path, kind), backend)| Location { ingress, field, path, kind, backend, canary: None })
    }
}

fn matched(path: &IngressPath, dialect: Dialect) -> (&str, PathKind) {
    let text = path.text();
    let before_star = text.strip_suffix(".*").or_else(|| text.strip_suffix('*'));
    match (path.path_type, dialect, before_star) {
        (PathType::Exact, ..) => (text, PathKind::Exact),
        (PathType::ImplementationSpecific, Dialect::Nginx, _) => (text, PathKind::Characters),
        (PathType::Prefix, Dialect::Nginx, _) if text.ends_with('/') => (text, PathKind::Characters),
        (PathType::ImplementationSpecific, _, Some(prefix)) => (prefix, PathKind::Characters),
        (PathType::ImplementationSpecific, Dialect::Istio, None) if !path.path.is_empty() => (text, PathKind::Exact),
        _ if text == "/" => (text, PathKind::Characters),
        _ => (text.strip_suffix('/').unwrap_or(text), PathKind::Segments),
    }
}

impl<'a> Location<'a> {
    /// The longest path comes first. ingress-nginx orders regular expressions of equal length backwards by their text.
    pub(super) fn rank(&self) -> (Reverse<usize>, PathKind, Reverse<&'a str>) {
        (Reverse(self.path.len()), self.kind, Reverse(self.path))
    }

    /// The name of its backend's Service. It is empty for another kind of backend.
    pub(crate) fn service(&self) -> &'a str {
        self.backend.service.as_ref().map_or("", |service| &service.name)
    }

    fn without_slash(&self) -> Option<Self> {
        let path = self.path.strip_suffix('/').filter(|path| !path.is_empty())?;
        Some(Self { path, kind: PathKind::AddsSlash, canary: None, ..self.clone() })
    }

    /// Its path as an RE2 expression for a whole path.
    pub(crate) fn regex(&self) -> String {
        format!("^(?i)(?:{}).*", model::escape_path(self.path))
    }
}
