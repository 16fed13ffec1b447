//! The names of kinds: in documents, in keys of the store, and on the command line.

use super::Kind;
use crate::document::closest;

/// The group of the kinds that are policies, also of those that a later release adds.
pub(crate) const SECURITY: &str = "security.istio.io";

/// The group of the kinds that Istio and Kubernetes do not have.
pub(crate) const OWN_GROUP: &str = "meshstore.io";

/// The API group of the Gateway API.
pub(super) const GATEWAY_API_GROUP: &str = "gateway.networking.k8s.io";

/// The API group of Kubernetes' Multi-Cluster Services (MCS) API.
pub const MCS_GROUP: &str = "multicluster.x-k8s.io";

/// The versions of that API. Their schemas are the same.
pub const MCS_VERSIONS: &[&str] = &["v1beta1", "v1alpha1"];

/// How a kind is named.
#[derive(Debug)]
pub struct KindNames {
    /// The `kind` of a document.
    pub(crate) kind: &'static str,
    /// The API group; empty for the core group of Kubernetes.
    pub(crate) group: &'static str,
    /// All served versions. The first is the storage version.
    pub versions: &'static [&'static str],
    pub plural: &'static str,
    /// Short names for the command line.
    pub short: &'static [&'static str],
}

impl KindNames {
    /// A kind of Kubernetes' core group.
    pub(super) const fn core(kind: &'static str, plural: &'static str, short: &'static [&'static str]) -> Self {
        Self { kind, group: "", versions: &["v1"], plural, short }
    }

    /// A kind of Istio's traffic management. The schemas of its versions are the same.
    pub(super) const fn networking(kind: &'static str, plural: &'static str, short: &'static [&'static str]) -> Self {
        Self { kind, group: "networking.istio.io", versions: &["v1", "v1beta1", "v1alpha3"], plural, short }
    }

    /// A kind of Istio's security API.
    pub(super) const fn security(kind: &'static str, plural: &'static str, short: &'static [&'static str]) -> Self {
        Self { kind, group: SECURITY, versions: &["v1", "v1beta1"], plural, short }
    }

    /// A kind of our own.
    pub(super) const fn meshstore(kind: &'static str, plural: &'static str, short: &'static [&'static str]) -> Self {
        Self { kind, group: OWN_GROUP, versions: &["v1"], plural, short }
    }
}

/// Selects resources by kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KindFilter {
    /// `all`.
    All,
    /// One kind of one API group.
    One(Kind),
    /// The kinds of several API groups that have this name.
    Named(&'static str),
}

/// Why `apiVersion` and `kind` name no supported kind.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownKind {
    /// The field to change: `kind` or `apiVersion`.
    pub(crate) field: &'static str,
    pub message: String,
    pub suggestion: String,
}

impl Kind {
    /// The `kind` of its documents.
    pub fn name(self) -> &'static str {
        self.names().kind
    }

    /// Whether it is one of the routes of the Gateway API.
    pub fn is_gateway_api_route(self) -> bool {
        matches!(self, Self::HttpRoute | Self::GrpcRoute | Self::TlsRoute | Self::TcpRoute | Self::UdpRoute)
    }

    /// The API group; empty for the core group.
    pub fn group(self) -> &'static str {
        self.names().group
    }

    /// Whether its objects have no namespace in Kubernetes, so that no tenant can write them there. A `ClusterPeer` has
    /// a namespace only in the store.
    pub fn is_cluster_scoped(self) -> bool {
        !self.is_namespaced() || self == Self::ClusterPeer
    }

    /// The API group in keys of the store.
    pub fn key_group(self) -> &'static str {
        if self.group().is_empty() { "core" } else { self.group() }
    }

    /// The `apiVersion` that is written to the store.
    pub fn api_version(self) -> String {
        let KindNames { group, versions, .. } = self.names();
        if group.is_empty() { versions[0].to_owned() } else { format!("{group}/{}", versions[0]) }
    }

    /// Whether field names may also be written in `snake_case`, as protobuf's JSON mapping allows. The kinds of
    /// Kubernetes allow `camelCase` only.
    pub(crate) fn allows_snake_case(self) -> bool {
        !matches!(self.group(), "" | GATEWAY_API_GROUP)
    }

    /// The kind with exactly this API group and name. The core group is empty or `core`. The kinds of the Multi-Cluster
    /// Services API are aliases of ours.
    pub fn of_name(group: &str, name: &str) -> Option<Self> {
        let is_alias = |kind: &Self| group == MCS_GROUP && matches!(kind, Self::ServiceExport | Self::ServiceImport);
        Self::named(name).find(|kind| kind.group() == group || kind.key_group() == group || is_alias(kind))
    }

    /// The kinds of all API groups with exactly this name.
    pub fn named(name: &str) -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(move |kind| kind.name() == name)
    }

    /// The kind that a document's `apiVersion` and `kind` name.
    pub(crate) fn of_document(api_version: &str, name: &str) -> Result<Self, UnknownKind> {
        let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
        let kind = Self::of_name(group, name).or_else(|| Self::named(name).next()).ok_or_else(|| unknown_kind(name))?;
        let is_mcs_export = (kind, group) == (Self::ServiceExport, MCS_GROUP) && MCS_VERSIONS.contains(&version);
        if is_mcs_export || group == kind.group() && kind.names().versions.contains(&version) {
            return Ok(kind);
        }
        Err(UnknownKind {
            field: "apiVersion",
            message: format!("{name} has no apiVersion {api_version:?}"),
            suggestion: format!("use {:?}", kind.api_version()),
        })
    }
}

impl KindFilter {
    /// Parses a kind from the command line: its name, plural or short name in any case, and `.GROUP` if that is
    /// ambiguous. `all` or nothing selects all kinds.
    pub fn parse(text: &str) -> Result<Self, UnknownKind> {
        let word = text.to_ascii_lowercase();
        if word.is_empty() || word == "all" {
            return Ok(Self::All);
        }
        let (word, group) = word.split_once('.').map_or((&*word, None), |(word, group)| (word, Some(group)));
        let is_named = |kind: &Kind| {
            let KindNames { kind, plural, short, .. } = kind.names();
            kind.eq_ignore_ascii_case(word) || *plural == word || short.contains(&word)
        };
        let mut kinds =
            Kind::ALL.iter().copied().filter(is_named).filter(|kind| group.is_none_or(|group| group == kind.group()));
        let first = kinds.next().ok_or_else(|| unknown_kind(text))?;
        Ok(if kinds.next().is_some() { Self::Named(first.name()) } else { Self::One(first) })
    }

    /// Whether the filter selects this kind.
    pub fn contains(self, kind: Kind) -> bool {
        (self == Self::All && !kind.is_system_managed()) || self == Self::One(kind) || self == Self::Named(kind.name())
    }
}

fn unknown_kind(kind: &str) -> UnknownKind {
    let is_first = |kind: &&Kind| Kind::named(kind.name()).next() == Some(**kind);
    let names = || Kind::ALL.iter().filter(is_first).map(|kind| kind.name());
    let supported = format!("supported kinds are {}", names().collect::<Vec<_>>().join(", "));
    let suggestion = closest(kind, names()).map_or(supported, |similar| format!("did you mean {similar:?}?"));
    UnknownKind { field: "kind", message: format!("unknown kind {kind:?}"), suggestion }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_accept_all_names_of_a_kind() {
        for (text, expected) in [
            ("", KindFilter::All),
            ("all", KindFilter::All),
            ("vs", KindFilter::One(Kind::VirtualService)),
            ("VirtualServices", KindFilter::One(Kind::VirtualService)),
            ("gateways", KindFilter::Named("Gateway")),
            ("gateway.networking.istio.io", KindFilter::One(Kind::Gateway)),
            ("gateways.gateway.networking.k8s.io", KindFilter::One(Kind::KubernetesGateway)),
            ("svc", KindFilter::One(Kind::Service)),
            ("peerauthentication", KindFilter::One(Kind::PeerAuthentication)),
        ] {
            assert_eq!(KindFilter::parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn unknown_kinds_get_a_suggestion_or_the_list() {
        let suggestion = |text| KindFilter::parse(text).expect_err("unknown").suggestion;
        assert_eq!(suggestion("virtualservise"), "did you mean \"VirtualService\"?");
        assert!(suggestion("foo").starts_with("supported kinds are Service, ServiceEntry, "));
    }

    #[test]
    fn documents_may_use_every_served_version() {
        for (api_version, kind, expected) in [
            ("v1", "Service", Kind::Service),
            ("gateway.networking.k8s.io/v1beta1", "Gateway", Kind::KubernetesGateway),
            ("networking.istio.io/v1alpha3", "Gateway", Kind::Gateway),
            ("networking.istio.io/v1beta1", "DestinationRule", Kind::DestinationRule),
            ("security.istio.io/v1", "PeerAuthentication", Kind::PeerAuthentication),
        ] {
            assert_eq!(Kind::of_document(api_version, kind), Ok(expected));
        }
        let error = Kind::of_document("networking.istio.io/v2", "Gateway").expect_err("no such version");
        assert_eq!((error.field, &*error.suggestion), ("apiVersion", "use \"networking.istio.io/v1\""));
    }
}
