//! SPIFFE IDs, and the names that they are made of.
//!
//! - Every valid SPIFFE ID is an identity. The path form `/ns/NAMESPACE/sa/SERVICE_ACCOUNT` is Istio's; our own CA
//!   issues no other.
//!
//! Source: the SPIFFE-ID standard, section 2.

use std::{fmt, str::FromStr};

/// The namespace of the cluster's own identities: the control plane, Raft members and administrators.
pub const SYSTEM_NAMESPACE: &str = "meshstore-system";
/// The namespace of the identities of hosts that have joined the mesh.
pub const HOSTS_NAMESPACE: &str = "meshstore-hosts";
/// The namespaces whose identities are for the control plane port only. They cannot call workloads.
pub const RESERVED_NAMESPACES: [&str; 2] = [HOSTS_NAMESPACE, SYSTEM_NAMESPACE];

/// The beginning of the name of a user who has logged in by single sign-on or by Kubernetes.
pub const LOGIN_PREFIX: &str = "login.";

/// Longest SPIFFE ID, bytes. Source: SPIFFE-ID, section 2.3.
const SPIFFE_ID_BYTES_MAX: usize = 2048;
/// Longest trust domain, bytes. Source: SPIFFE-ID, section 2.1.
const TRUST_DOMAIN_BYTES_MAX: usize = 255;
/// Longest namespace or service account, bytes: a DNS label and a DNS subdomain, as in Kubernetes.
const NAMESPACE_BYTES_MAX: usize = 63;
const SERVICE_ACCOUNT_BYTES_MAX: usize = 253;
/// Longest label of a DNS name. Source: RFC 1035.
const DNS_LABEL_BYTES_MAX: usize = 63;

/// Why a string is not a valid name or identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// Empty, too long, or with other characters.
    #[error("trust domain {0:?} is not 1 to 255 characters of a-z, 0-9, '.', '-' and '_'")]
    TrustDomain(String),
    /// Not a DNS subdomain.
    #[error("cluster domain {0:?} is not a DNS name in lower case, such as cluster.local")]
    ClusterDomain(String),
    /// Not a DNS label.
    #[error(
        "namespace {0:?} is not a DNS label: 1 to 63 characters of a-z, 0-9 and '-', not starting or ending with '-'"
    )]
    Namespace(String),
    /// Not a DNS subdomain.
    #[error(
        "service account {0:?} is not a DNS name: 1 to 253 characters of a-z, 0-9, '-' and '.', starting and ending with a letter or digit"
    )]
    ServiceAccount(String),
    /// Not `spiffe://TRUST_DOMAIN/PATH`.
    #[error("{0:?} is not a SPIFFE ID: spiffe://TRUST_DOMAIN/ns/NAMESPACE/sa/SERVICE_ACCOUNT, or another path")]
    SpiffeId(String),
}

macro_rules! name_type {
    ($(#[$doc:meta])* $name:ident, $valid:path, $error:path) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
        pub struct $name(String);

        impl $name {
            /// Checks the characters and the length; see the type.
            pub fn parse(text: &str) -> Result<Self, IdentityError> {
                if $valid(text) { Ok(Self(text.to_owned())) } else { Err($error(text.to_owned())) }
            }

            /// The name.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }


        impl FromStr for $name {
            type Err = IdentityError;
            fn from_str(text: &str) -> Result<Self, IdentityError> {
                Self::parse(text)
            }
        }
    };
}

name_type!(
    /// The name of a mesh in its identities: 1 to 255 characters of `a-z 0-9 . - _`.
    TrustDomain,
    is_trust_domain,
    IdentityError::TrustDomain
);
name_type!(
    /// A namespace of resources and workloads: a DNS label.
    Namespace,
    is_namespace,
    IdentityError::Namespace
);
name_type!(
    /// The service account of a workload: a DNS name.
    ServiceAccount,
    is_dns_subdomain,
    IdentityError::ServiceAccount
);

name_type!(
    /// The DNS domain of Services, as in Kubernetes: `reviews.default.svc.DOMAIN`. The default is `cluster.local`.
    ClusterDomain,
    is_dns_subdomain,
    IdentityError::ClusterDomain
);

impl Default for ClusterDomain {
    fn default() -> Self {
        Self("cluster.local".to_owned())
    }
}

impl ClusterDomain {
    /// The FQDN of a host. In `namespace`, a short name (without a dot) means a Service of that namespace.
    pub fn fqdn(&self, host: &str, namespace: &str) -> String {
        if host.contains('.') || host.starts_with('*') {
            host.to_owned()
        } else {
            format!("{host}.{namespace}.svc.{self}")
        }
    }

    /// The namespace of a host such as `reviews.shop.svc.cluster.local`, or of an instance below it. `None` outside
    /// this domain and the clusterset domain.
    pub fn namespace_of<'a>(&self, host: &'a str) -> Option<&'a str> {
        let below = |domain: &str| host.strip_suffix(domain)?.strip_suffix(".svc.");
        Some(below(self.as_str()).or_else(|| below(crate::names::CLUSTERSET_DOMAIN))?.rsplit_once('.')?.1)
    }
}

impl Namespace {
    /// [`SYSTEM_NAMESPACE`].
    pub fn system() -> Self {
        Self(SYSTEM_NAMESPACE.to_owned())
    }
}

impl ServiceAccount {
    /// The service account of the control plane, in [`SYSTEM_NAMESPACE`].
    pub fn server() -> Self {
        Self("server".to_owned())
    }
}

/// A workload's identity, `spiffe://TRUST_DOMAIN/PATH`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpiffeId {
    trust_domain: TrustDomain,
    path: Path,
}

/// A path is a `ServiceAccount` whenever it can be parsed as one, so that equal URIs are equal values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Path {
    /// `/ns/NAMESPACE/sa/SERVICE_ACCOUNT`.
    ServiceAccount(Namespace, ServiceAccount),
    /// Any other path; without the first slash.
    Other(String),
}

impl SpiffeId {
    /// The identity of a service account; valid because its parts are.
    pub fn new(trust_domain: TrustDomain, namespace: Namespace, service_account: ServiceAccount) -> Self {
        Self { trust_domain, path: Path::ServiceAccount(namespace, service_account) }
    }

    /// Parses the URI form. An identity has one canonical form.
    pub fn parse(uri: &str) -> Result<Self, IdentityError> {
        let malformed = || IdentityError::SpiffeId(uri.chars().take(SPIFFE_ID_BYTES_MAX).collect());
        if uri.len() > SPIFFE_ID_BYTES_MAX {
            return Err(malformed());
        }
        let (trust_domain, path) =
            uri.strip_prefix("spiffe://").and_then(|rest| rest.split_once('/')).ok_or_else(malformed)?;
        let trust_domain = TrustDomain::parse(trust_domain)?;
        if !path.split('/').all(is_path_segment) {
            return Err(malformed());
        }
        let path = parse_service_account(path).unwrap_or_else(|| Path::Other(path.to_owned()));
        Ok(Self { trust_domain, path })
    }

    /// The trust domain whose roots verify the identity.
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    /// Namespace and service account; `None` if the path has another form.
    pub fn service_account(&self) -> Option<(&Namespace, &ServiceAccount)> {
        match &self.path {
            Path::ServiceAccount(namespace, service_account) => Some((namespace, service_account)),
            Path::Other(_) => None,
        }
    }

    /// The identity of a mesh's first administrator.
    pub fn admin(trust_domain: TrustDomain) -> Self {
        Self::new(trust_domain, Namespace::system(), ServiceAccount("admin".to_owned()))
    }

    /// The identity that the control plane presents to proxies and administrators.
    pub fn server(trust_domain: TrustDomain) -> Self {
        Self::new(trust_domain, Namespace::system(), ServiceAccount::server())
    }

    /// Whether its namespace is one of [`RESERVED_NAMESPACES`].
    pub fn is_reserved(&self) -> bool {
        self.service_account().is_some_and(|(namespace, _)| RESERVED_NAMESPACES.contains(&namespace.as_str()))
    }

    /// The name of the host, if this is the identity of one.
    pub fn host(&self) -> Option<&str> {
        let (namespace, name) = self.service_account()?;
        (namespace.as_str() == HOSTS_NAMESPACE).then(|| name.as_str())
    }

    /// The role and the name of a user: the service account `ROLE-NAME` of the cluster's own namespace. The first
    /// administrator is `admin`, with an empty name.
    pub fn user(&self) -> Option<(UserRole, &str)> {
        let (_, service_account) =
            self.service_account().filter(|(namespace, _)| namespace.as_str() == SYSTEM_NAMESPACE)?;
        let (prefix, name) = service_account.as_str().split_once('-').unwrap_or((service_account.as_str(), ""));
        let role = UserRole::ALL.into_iter().find(|role| role.service_account_prefix() == prefix)?;
        Some((role, name))
    }

    /// Whether this is a user who has logged in. The CA log records what its certificate may access.
    pub fn is_login(&self) -> bool {
        self.user().is_some_and(|(_, name)| name.starts_with(LOGIN_PREFIX))
    }

    /// Whether this is an administrator of its cluster.
    pub fn is_administrator(&self) -> bool {
        self.user().is_some_and(|(role, _)| role == UserRole::Administrator)
    }

    /// Whether this is the identity of a service account, in whatever trust domain.
    pub fn has_service_account(&self, namespace: &str, service_account: &str) -> bool {
        self.service_account().is_some_and(|(ns, sa)| (ns.as_str(), sa.as_str()) == (namespace, service_account))
    }
}

/// What a user of the mesh API may do. Each role may do what the less privileged ones may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserRole {
    /// Reads the configuration, without its secrets, and the telemetry.
    Viewer,
    /// Reads as a viewer does, and changes the configuration of the namespaces that have an `EditorGrant` for this
    /// user.
    Editor,
    /// May do everything.
    Administrator,
}

impl UserRole {
    /// All roles, the least privileged first.
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Editor, Self::Administrator];

    /// The role with this [`name`](Self::name).
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }

    /// `viewer`, `editor` or `administrator`.
    pub fn name(self) -> &'static str {
        if self == Self::Administrator { "administrator" } else { self.service_account_prefix() }
    }

    /// The prefix of its users' service accounts.
    pub fn service_account_prefix(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Editor => "editor",
            Self::Administrator => "admin",
        }
    }
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Path::ServiceAccount(namespace, service_account) => {
                write!(f, "spiffe://{}/ns/{namespace}/sa/{service_account}", self.trust_domain)
            }
            Path::Other(path) => write!(f, "spiffe://{}/{path}", self.trust_domain),
        }
    }
}

impl FromStr for SpiffeId {
    type Err = IdentityError;
    fn from_str(text: &str) -> Result<Self, IdentityError> {
        Self::parse(text)
    }
}

fn parse_service_account(path: &str) -> Option<Path> {
    let (namespace, service_account) = path.strip_prefix("ns/")?.split_once("/sa/")?;
    Some(Path::ServiceAccount(Namespace::parse(namespace).ok()?, ServiceAccount::parse(service_account).ok()?))
}

/// Whether `text` is a valid segment of a SPIFFE ID's path. Source: SPIFFE-ID, section 2.2.
fn is_path_segment(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    !["", ".", ".."].contains(&text) && text.bytes().all(allowed)
}

fn is_trust_domain(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b".-_".contains(&byte);
    (1..=TRUST_DOMAIN_BYTES_MAX).contains(&text.len()) && text.bytes().all(allowed)
}

fn is_namespace(text: &str) -> bool {
    text.len() <= NAMESPACE_BYTES_MAX && is_dns_label(text)
}

/// Whether `text` is a DNS name in lower case, without wildcards.
pub fn is_dns_name(text: &str) -> bool {
    is_dns_subdomain(text) && text.split('.').all(|label| label.len() <= DNS_LABEL_BYTES_MAX)
}

/// Whether Kubernetes accepts `text` as the name of an object. Unlike DNS, it does not limit the length of a label.
pub fn is_dns_subdomain(text: &str) -> bool {
    text.len() <= SERVICE_ACCOUNT_BYTES_MAX && text.split('.').all(is_dns_label)
}

fn is_dns_label(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !text.is_empty() && text.bytes().all(allowed) && !text.starts_with('-') && !text.ends_with('-')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_id_names_its_service_account() {
        let id = SpiffeId::parse("spiffe://cluster.local/ns/default/sa/bookinfo-reviews").expect("valid");
        assert_eq!(id.trust_domain().as_str(), "cluster.local");
        assert!(id.has_service_account("default", "bookinfo-reviews"));
        assert!(!id.has_service_account("default", "reviews") && !id.has_service_account("other", "bookinfo-reviews"));
        assert_eq!(id.to_string(), "spiffe://cluster.local/ns/default/sa/bookinfo-reviews");
        let (namespace, service_account) = id.service_account().expect("Istio's form");
        assert_eq!(id, SpiffeId::new(id.trust_domain().clone(), namespace.clone(), service_account.clone()));
    }

    #[test]
    fn administrators_have_their_own_service_accounts() {
        let is_administrator = |service_account: &str| {
            SpiffeId::parse(&format!("spiffe://a/ns/{service_account}")).unwrap().is_administrator()
        };
        for service_account in ["meshstore-system/sa/admin", "meshstore-system/sa/admin-alice"] {
            assert!(is_administrator(service_account), "{service_account}");
        }
        for service_account in ["meshstore-system/sa/server", "meshstore-system/sa/administrator", "default/sa/admin"] {
            assert!(!is_administrator(service_account), "{service_account}");
        }
    }

    #[test]
    fn any_path_is_an_identity() {
        for uri in [
            "spiffe://td/a",
            "spiffe://td/spire/agent/join_token/B-1.2",
            "spiffe://td/ns/a/sa/b/c",
            "spiffe://td/ns/A/sa/b",
            "spiffe://td/ns/a/sa",
            "spiffe://td/NS/a/sa/b",
        ] {
            let id = SpiffeId::parse(uri).expect(uri);
            assert_eq!((id.to_string().as_str(), id.service_account()), (uri, None));
        }
    }

    #[test]
    fn invalid_ids_are_rejected() {
        for uri in [
            "",
            "spiffe://",
            "spiffe://td",
            "spiffe://td/",
            "spiffe:///a",
            "https://td/ns/a/sa/b",
            "SPIFFE://td/ns/a/sa/b",
            "spiffe://TD/ns/a/sa/b",
            "spiffe://td:1/ns/a/sa/b",
            "spiffe://td/ns/a/sa/b/",
            "spiffe://td/ns/a/sa/",
            "spiffe://td/ns//sa/b",
            "spiffe://td/ns/../sa/b",
            "spiffe://td/ns/./sa/b",
            "spiffe://td/ns/a/sa/b?q",
            "spiffe://td/ns/a/sa/b#f",
            "spiffe://td/ns/%61/sa/b",
            "spiffe://td/\u{e9}",
            "spiffe://u@td/ns/a/sa/b",
        ] {
            assert!(SpiffeId::parse(uri).is_err(), "{uri}");
        }
        assert!(SpiffeId::parse(&format!("spiffe://td/{}", "a".repeat(SPIFFE_ID_BYTES_MAX))).is_err());
    }

    proptest! {
        #[test]
        fn an_id_round_trips(uri in "(spiffe://)?[a-z]{0,2}(/ns/)?[a-zA-Z0-9./_-]{0,20}(/sa/)?[a-z0-9./_-]{0,20}") {
            if let Ok(id) = SpiffeId::parse(&uri) {
                prop_assert_eq!(id.to_string(), uri);
            }
        }
    }
}
