//! API products at a gateway: which client a request belongs to, and whether one of its products has the operation.
//!
//! - A host that no product names is untouched, but for two headers that only the gateway sets. On the others, a
//!   request needs an anonymous operation, or a client with a product for it.
//! - While a product is enforced, an authority with unusual characters is denied. An application could read it as a
//!   product's host.
//! - As in OpenAPI, a concrete path wins: a parameter does not match where another product of the namespace has a
//!   literal.
//! - An editor's product authorizes no client for a host that another namespace protects, unless an administrator has
//!   granted that host.
//! - A *confined* product applies only if its namespace is among the `namespaces` of a request: those of its route and
//!   its gateway.
//! - The API key is stripped from the request before anything is logged. Only its digest stays, in the extensions.
//! - An unknown key costs one hash and some lookups, and no call to the control plane.

mod anonymous;
mod path;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, SystemTime},
};

use http::{
    HeaderName, HeaderValue, Method, StatusCode,
    header::{self, WWW_AUTHENTICATE},
};
use message::{
    RequestHead,
    known::{COOKIE, HOST},
};
use percent_encoding::percent_decode_str;
use proto::ratelimit::{self as wire, ApiProductsFilter};
use serde_json::Value;
use types::{
    names::{API_HEADERS, API_SHARDS, api_shard},
    rate::{ApiCall, Charge, Enforcement, FailureMode, Rate},
};

pub use self::{
    anonymous::{AnonymousRequests, anonymous_requests},
    path::{PathTemplate, TemplateError},
};
use crate::{
    DenialReason, DryRun, LocalReply,
    api_clients::{ApiClients, Client, Credential},
    authority::bare_host,
    matcher::Claims,
    protobuf::{ErrorContext, XdsError},
    query,
    rate_limits::rate,
};

/// The headers that name the client and its product to the application.
const CLIENT_HEADER: HeaderName = HeaderName::from_static(API_HEADERS[0]);
const PRODUCT_HEADER: HeaderName = HeaderName::from_static(API_HEADERS[1]);

/// Stored in the extensions of an authorized request whose API key or login session expires.
#[derive(Clone, Copy, Debug)]
pub struct CredentialExpiry(pub SystemTime);

/// Stored in the extensions of a request in place of its API keys. A product accepts only a key from one of its own
/// locations.
#[derive(Clone, Debug, Hash)]
pub struct PresentedKeys(Vec<(KeyLocation, Credential)>);

/// Stored in the extensions of an allowed request to a product's host: the headers that may have a credential. The
/// response varies by them, also if this request has none. A key in the query is part of a cache's key anyway.
#[derive(Clone, Debug)]
pub(crate) struct CredentialHeaders(pub(crate) Vec<HeaderName>);

impl CredentialHeaders {
    fn of(products: &[&Product]) -> Self {
        let mut names = Vec::new();
        for product in products {
            names.extend(product.header.clone());
            names.extend((!product.cookie.is_empty()).then_some(header::COOKIE));
            names.extend((!product.jwt_claim.is_empty()).then_some(header::AUTHORIZATION));
        }
        names.sort_unstable_by(|left: &HeaderName, right| left.as_str().cmp(right.as_str()));
        names.dedup();
        Self(names)
    }
}

#[derive(Clone, Debug, Hash)]
enum KeyLocation {
    Header(HeaderName),
    Query(String),
    Cookie(String),
}

/// All products. Clones share them.
#[derive(Clone, Debug)]
pub struct ApiProducts(Arc<ProductIndex>);

#[derive(Debug)]
struct ProductIndex {
    /// The products, by the hosts that they name. A wildcard host is stored without its `*`.
    by_host: HashMap<String, Vec<Arc<Product>>>,
    /// The length of the longest name in `by_host`.
    host_bytes_max: usize,
    secret_names: Vec<Arc<str>>,
    /// Whether any product is not in a dry run.
    is_enforced: bool,
    has_confined: bool,
}

#[derive(Clone, Debug)]
struct Product {
    namespace: Arc<str>,
    name: Arc<str>,
    /// The product's operations, the most specific first.
    operations: Arc<[Operation]>,
    header: Option<HeaderName>,
    query: String,
    cookie: String,
    jwt_claim: String,
    /// The rate limit and the quota, each with its ID.
    limits: [(Arc<str>, Option<Rate>); 2],
    enforcement: Enforcement,
    /// The names of its namespace's secrets, by shard.
    shards: Vec<Arc<str>>,
    /// Whether it may authorize clients for a host that another namespace protects.
    is_granted: bool,
    is_confined: bool,
}

#[derive(Debug)]
struct Operation {
    name: Arc<str>,
    methods: Vec<Method>,
    path: PathTemplate,
    /// Of two operations that match, the greater wins: by path, then by methods. On a tie, a credential is required.
    precedence: (Vec<usize>, bool, bool),
    is_anonymous: bool,
    cost: u64,
}

/// Why a request is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Denial {
    InvalidHost,
    NoCredential,
    UnknownCredential,
    Suspended,
    NoProduct,
}

impl Denial {
    fn reply(self) -> LocalReply {
        let (status, body, details) = match self {
            Self::InvalidHost => (StatusCode::BAD_REQUEST, "the host is not a valid host name", "api_invalid_host"),
            Self::NoCredential => (StatusCode::UNAUTHORIZED, "an API key is required", "api_key_missing"),
            Self::UnknownCredential => {
                (StatusCode::UNAUTHORIZED, "the API key is unknown, expired or revoked", "api_key_invalid")
            }
            Self::Suspended => (StatusCode::FORBIDDEN, "the API client is suspended", "api_client_suspended"),
            Self::NoProduct => {
                (StatusCode::FORBIDDEN, "no product of the API client has this operation", "api_no_product")
            }
        };
        let reason = match self {
            Self::InvalidHost => DenialReason::InvalidHost,
            Self::NoCredential | Self::UnknownCredential => DenialReason::ApiCredential,
            Self::Suspended | Self::NoProduct => DenialReason::ApiClient,
        };
        let mut reply = LocalReply::denying(reason, details, status, body);
        if status == StatusCode::UNAUTHORIZED {
            reply.headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("ApiKey"));
        }
        reply
    }
}

impl ApiProducts {
    /// Parses the filter's configuration.
    pub fn compile(wire: &ApiProductsFilter) -> Result<Self, XdsError> {
        let mut by_host = HashMap::<_, Vec<_>>::new();
        let mut secret_names = BTreeSet::new();
        for wire in &wire.products {
            let product = Arc::new(Product::compile(wire).within(|| format!("API product {:?}", wire.name))?);
            secret_names.extend(product.shards.iter().cloned());
            let ungranted = Arc::new(Product { is_granted: false, ..Product::clone(&product) });
            for host in &wire.hosts {
                let product = if wire.ungranted_hosts.contains(host) { &ungranted } else { &product };
                by_host.entry(host.trim_start_matches('*').to_owned()).or_default().push(product.clone());
            }
        }
        let is_enforced = wire.products.iter().any(|product| !product.dry_run);
        let has_confined = wire.products.iter().any(|product| product.is_confined);
        Ok(Self(Arc::new(ProductIndex {
            host_bytes_max: by_host.keys().map(String::len).max().unwrap_or_default(),
            by_host,
            secret_names: secret_names.into_iter().collect(),
            is_enforced,
            has_confined,
        })))
    }

    /// The secrets with the clients.
    pub(crate) fn secret_names(&self) -> &[Arc<str>] {
        &self.0.secret_names
    }

    /// Whether the route of a request can decide which products apply.
    pub(crate) fn has_confined(&self) -> bool {
        self.0.has_confined
    }

    /// The products that name the host of a request, also by a wildcard.
    fn of_host(&self, head: &RequestHead, namespaces: &[&str]) -> Vec<&Product> {
        self.by_specificity(head)
            .into_iter()
            .flatten()
            .filter(|one| one.applies_in(namespaces))
            .map(Arc::as_ref)
            .collect()
    }

    /// How many of the products [`Self::of_host`] decide. A name whose enforced products have no operations shadows
    /// less specific wildcards.
    fn deciding_count(&self, head: &RequestHead, namespaces: &[&str]) -> usize {
        let mut count = 0;
        for products in self.by_specificity(head) {
            let products = products.iter().filter(|one| one.applies_in(namespaces));
            count += products.clone().count();
            let mut enforced = products.filter(|one| one.is_granted && !one.enforcement.is_dry_run).peekable();
            if enforced.peek().is_some() {
                return if enforced.all(|product| product.operations.is_empty()) { count } else { usize::MAX };
            }
        }
        count
    }

    /// The products of each name that matches the host of a request, the most specific name first.
    fn by_specificity(&self, head: &RequestHead) -> Vec<&[Arc<Product>]> {
        let host = bare_host(str::from_utf8(authority(head)).unwrap_or_default()).to_ascii_lowercase();
        let suffixes = host.match_indices('.').map(|(at, _)| &host[at..]);
        let names = Some(&*host).filter(|host| !host.is_empty()).into_iter().chain(suffixes).chain([""]);
        // Hashing every suffix of a long host would take quadratic time.
        let names = names.filter(|name| name.len() <= self.0.host_bytes_max);
        names.filter_map(|name| self.0.by_host.get(name)).map(Vec::as_slice).collect()
    }

    /// Replaces the API key of a request by its [`Credential`]. In a dry run, the key stays for the application.
    pub fn take_key(&self, head: &mut RequestHead, namespaces: &[&str]) {
        let products = self.of_host(head, namespaces);
        let mut keys = head.extensions.remove().unwrap_or(PresentedKeys(Vec::new()));
        for product in &products {
            if product.key_among(&keys).is_none() {
                keys.0.extend(product.key_of(head));
            }
        }
        if !keys.0.is_empty() {
            head.extensions.insert(keys);
        }
        if !is_dry_run(&products) {
            for product in products {
                product.remove_key(head);
            }
        }
    }

    /// Authorizes a normalized request, after [`Self::take_key`] and the JWT filter. Returns what it costs. If its
    /// client is known, it gets an [`ApiCall`] as an extension. It may get a [`CredentialExpiry`], too.
    ///
    /// # Errors
    /// The response to a denied request.
    pub fn authorize(
        &self,
        head: &mut RequestHead,
        clients: &ApiClients,
        namespaces: &[&str],
    ) -> Result<Vec<Charge>, Box<LocalReply>> {
        let is_usual = |byte: &u8| byte.is_ascii_alphanumeric() || b"_.:[]-".contains(byte);
        if self.0.is_enforced && !authority(head).iter().all(is_usual) {
            return Err(Box::new(Denial::InvalidHost.reply()));
        }
        let mut products = self.of_host(head, namespaces);
        if products.is_empty() {
            return Ok(Vec::new());
        }
        // Normalization or a filter may have changed the route since the keys were taken.
        if products.iter().any(|product| product.is_confined) {
            self.take_key(head, namespaces);
        }
        if products.iter().any(|product| product.operations.is_empty()) {
            products.truncate(self.deciding_count(head, namespaces));
        }
        match decide(&products, head, clients) {
            Ok(charges) => {
                head.extensions.insert(CredentialHeaders::of(&products));
                Ok(charges)
            }
            Err(denial) if is_dry_run(&products) => {
                head.extensions.insert(DryRun(denial.reply().details.unwrap_or_default().to_string()));
                Ok(Vec::new())
            }
            Err(denial) => Err(Box::new(denial.reply().with_source(source_of_denial(&products, head)))),
        }
    }

    /// Gives a replayed request the keys of [`PresentedKeys::export`]. A malformed one is skipped.
    pub fn import_keys(head: &mut RequestHead, exported: &str) {
        let import = |[kind, name, digest]: [String; 3]| {
            let location = match kind.as_str() {
                "header" => KeyLocation::Header(name.parse().ok()?),
                "query" => KeyLocation::Query(name),
                "cookie" => KeyLocation::Cookie(name),
                _ => return None,
            };
            Some((location, Credential { digest: const_hex::decode_to_array(digest).ok()?, is_jwt: false }))
        };
        let keys: Vec<[String; 3]> = serde_json::from_str(exported).unwrap_or_default();
        head.extensions.insert(PresentedKeys(keys.into_iter().filter_map(import).collect()));
    }
}

impl PresentedKeys {
    /// The text for [`ApiProducts::import_keys`]. It reveals no key.
    pub fn export(&self) -> Option<String> {
        let export = |(location, credential): &(KeyLocation, Credential)| {
            let (kind, name) = match location {
                KeyLocation::Header(name) => ("header", name.as_str()),
                KeyLocation::Query(name) => ("query", name.as_str()),
                KeyLocation::Cookie(name) => ("cookie", name.as_str()),
            };
            [kind.to_owned(), name.to_owned(), const_hex::encode(credential.digest)]
        };
        serde_json::to_string(&self.0.iter().map(export).collect::<Vec<_>>()).ok()
    }
}

pub(crate) fn authority(head: &RequestHead) -> &[u8] {
    let header = || head.headers.get(HOST);
    head.uri.authority().map(|authority| authority.as_str().as_bytes()).or_else(header).unwrap_or_default()
}

/// The client of a denied request, if it is known. Otherwise an enforced product of the host, preferably one with the
/// operation.
fn source_of_denial(products: &[&Product], head: &RequestHead) -> Option<String> {
    if let Some(call) = head.extensions.get::<ApiCall>() {
        return Some(format!("ApiClient {}", call.qualified_client()));
    }
    let enforced = products.iter().filter(|product| !product.enforcement.is_dry_run);
    let product = enforced.min_by_key(|product| product.operations(&head.method, head.uri.path()).next().is_none())?;
    Some(format!("ApiProduct {}/{}", product.namespace, product.name))
}

fn is_dry_run(products: &[&Product]) -> bool {
    products.iter().all(|product| product.enforcement.is_dry_run)
}

/// Whether the most specific operation is anonymous, in each namespace that protects the host.
/// So no namespace exposes another's API, and no dry run does.
fn is_anonymous(products: &[&Product], matched: &[Option<&Operation>]) -> bool {
    let is_dry_run = is_dry_run(products);
    let mut deciding = products.iter().filter(|product| is_dry_run || !product.enforcement.is_dry_run);
    matched.iter().flatten().any(|operation| operation.is_anonymous)
        && deciding.all(|own| most_specific(products, matched, &own.namespace).is_some_and(|best| best.is_anonymous))
}

/// The most specific operation that has matched in a namespace. A product in a dry run counts only if all products are.
fn most_specific<'a>(
    products: &[&Product],
    matched: &[Option<&'a Operation>],
    namespace: &str,
) -> Option<&'a Operation> {
    let is_dry_run = is_dry_run(products);
    let counts =
        |product: &Product| *product.namespace == *namespace && (is_dry_run || !product.enforcement.is_dry_run);
    let operations = products.iter().zip(matched).filter_map(|(product, one)| one.filter(|_| counts(product)));
    operations.max_by_key(|operation| &operation.precedence)
}

fn decide(products: &[&Product], head: &mut RequestHead, clients: &ApiClients) -> Result<Vec<Charge>, Denial> {
    let path = head.uri.path();
    let operations = |path: &str| -> Vec<_> {
        products.iter().map(|product| product.operations(&head.method, path).next()).collect()
    };
    let mut matched = operations(path);
    match path::decoded(path) {
        Some(decoded) if decoded == path => {}
        // A percent-encoding must not hide another operation. It is not rejected outright, because it may be a part of
        // a parameter.
        Some(decoded)
            if operations(&decoded).iter().zip(&matched).all(|(decoded, raw)| {
                decoded.map_or(raw.is_none_or(|raw| !raw.is_anonymous), |decoded| {
                    raw.is_some_and(|raw| std::ptr::eq(raw, decoded))
                })
            }) => {}
        _ => matched.fill(None),
    }
    if !is_anonymous(products, &matched) {
        return identify(products, &matched, head, clients, false);
    }
    // The credential is optional. A valid one names its client, and any other is ignored.
    if identify(products, &matched, head, clients, true).is_err() {
        head.extensions.remove::<ApiCall>();
    }
    Ok(Vec::new())
}

/// Finds the client that has one of the `matched` operations, and names it in the request. Returns what the operation
/// costs.
fn identify(
    products: &[&Product],
    matched: &[Option<&Operation>],
    head: &mut RequestHead,
    clients: &ApiClients,
    allows_anonymous: bool,
) -> Result<Vec<Charge>, Denial> {
    let path = head.uri.path();
    let mut denial = Denial::NoCredential;
    let mut known = None;
    let mut subscribed = Vec::new();
    for (product, operation) in products.iter().zip(matched) {
        let key = head.extensions.get().and_then(|keys| product.key_among(keys));
        let mut credentials = key.into_iter().chain(product.jwt_of(head)).peekable();
        if credentials.peek().is_some() {
            denial = Denial::UnknownCredential;
        }
        // A host that another namespace protects may route to that namespace's application, which trusts the client's
        // name. So this product needs a grant there.
        let protects = |other: &&Product| other.namespace != product.namespace && !other.enforcement.is_dry_run;
        if !product.is_granted && products.iter().any(protects) {
            continue;
        }
        let Some((client, expiry)) = credentials.find_map(|credential| product.client(&credential, clients)) else {
            continue;
        };
        known = Some((product, client));
        let position = client.products.iter().position(|name| **name == *product.name);
        let Some((position, operation)) = position.zip(*operation) else { continue };
        let best = most_specific(products, matched, &product.namespace).filter(|best| !best.is_anonymous);
        let is_offered = |one: &&Operation| best.is_none_or(|best| !one.path.is_shadowed_by(&best.path));
        // If a more specific operation shadows the matched one, the product may still cover the path by `**`.
        let operation =
            Some(operation).filter(is_offered).or_else(|| product.operations(&head.method, path).find(is_offered));
        let operation = operation.filter(|one| allows_anonymous || !one.is_anonymous);
        subscribed.extend(operation.map(|one| (position, one, product, client, expiry)));
    }
    // The client's own order decides among its products.
    let Some((_, operation, product, client, expiry)) = subscribed.into_iter().min_by_key(|(position, ..)| *position)
    else {
        let Some((product, client)) = known else { return Err(denial) };
        let namespace = product.namespace.clone();
        let client_name = client.name.clone();
        head.extensions.insert(ApiCall { namespace, client: client_name, product: "".into(), operation: "".into() });
        return Err(if client.is_suspended { Denial::Suspended } else { Denial::NoProduct });
    };
    head.extensions.insert(ApiCall {
        namespace: product.namespace.clone(),
        client: client.name.clone(),
        product: product.name.clone(),
        operation: operation.name.clone(),
    });
    if client.is_suspended {
        return Err(Denial::Suspended);
    }
    head.headers.insert(CLIENT_HEADER, client.name.as_bytes());
    head.headers.insert(PRODUCT_HEADER, product.name.as_bytes());
    if let Some(expiry) = expiry {
        // The session of a login may end before the key expires.
        let CredentialExpiry(earliest) = head.extensions.get_or_insert(CredentialExpiry(expiry));
        *earliest = expiry.min(*earliest);
    }
    Ok(product.charges(client, operation.cost))
}

impl Product {
    fn compile(wire: &wire::Product) -> Result<Self, XdsError> {
        let wire::Product { namespace, name, .. } = wire;
        let mut operations = wire.operations.iter().map(Operation::compile).collect::<Result<Vec<_>, _>>()?;
        operations.sort_by(|one, other| other.precedence.cmp(&one.precedence));
        let header = Some(&wire.header).filter(|name| !name.is_empty()).map(|name| name.parse());
        let limit = |kind: &str, limit: &Option<wire::Rate>| {
            Ok::<_, XdsError>((format!("{kind}/{namespace}/{name}").into(), limit.as_ref().map(rate).transpose()?))
        };
        Ok(Self {
            namespace: namespace.as_str().into(),
            name: name.as_str().into(),
            operations: operations.into(),
            header: header.transpose().map_err(|error| XdsError::invalid("header", error))?,
            query: wire.query.clone(),
            cookie: wire.cookie.clone(),
            jwt_claim: wire.jwt_claim.clone(),
            limits: [limit("limit", &wire.limit)?, limit("quota", &wire.quota)?],
            enforcement: Enforcement {
                is_global: true,
                is_dry_run: wire.dry_run,
                failure_mode: FailureMode::new(wire.fail_open, wire.fail_closed),
            },
            shards: (0..API_SHARDS).map(|shard| api_shard(namespace, shard).into()).collect(),
            is_granted: true,
            is_confined: wire.is_confined,
        })
    }

    fn applies_in(&self, namespaces: &[&str]) -> bool {
        !self.is_confined || namespaces.contains(&&*self.namespace)
    }

    /// The header of the key, unless the request has a JWT there for the JWT filter.
    fn key_header(&self, head: &RequestHead) -> Option<&HeaderName> {
        let is_jwt = |value: &[u8]| value.split(|byte| *byte == b'.').count() == 3;
        self.header.as_ref().filter(|name| self.jwt_claim.is_empty() || !head.headers.get(*name).is_some_and(is_jwt))
    }

    fn key_of(&self, head: &RequestHead) -> Option<(KeyLocation, Credential)> {
        let in_header = self.key_header(head).and_then(|name| {
            let value = head.headers.get(name)?;
            let bearer =
                value.split_at_checked("Bearer ".len()).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer "));
            Some((KeyLocation::Header(name.clone()), Credential::of_key(bearer.map_or(value, |(_, key)| key))))
        });
        let in_query = || {
            let key: Vec<_> = percent_decode_str(self.key_parameter(head)?).collect();
            Some((KeyLocation::Query(self.query.clone()), Credential::of_key(&key)))
        };
        let in_cookie = || {
            let key = cookies(head).find_map(|cookie| self.key_in(cookie))?;
            Some((KeyLocation::Cookie(self.cookie.clone()), Credential::of_key(key)))
        };
        in_header.or_else(in_query).or_else(in_cookie)
    }

    /// The first key that was in one of this product's locations.
    fn key_among(&self, keys: &PresentedKeys) -> Option<Credential> {
        let own = keys.0.iter().find(|(location, _)| match location {
            KeyLocation::Header(name) => self.header.as_ref() == Some(name),
            KeyLocation::Query(name) => self.query == *name,
            KeyLocation::Cookie(name) => self.cookie == *name,
        });
        own.map(|(_, credential)| *credential)
    }

    /// The value of the product's query parameter, not decoded.
    fn key_parameter<'a>(&self, head: &'a RequestHead) -> Option<&'a str> {
        let query = head.uri.query().filter(|_| !self.query.is_empty())?;
        query::pairs(query).find(|(name, _)| self.is_key_parameter(name)).map(|(_, value)| value)
    }

    /// Applications decode the names of parameters, too.
    fn is_key_parameter(&self, name: &str) -> bool {
        percent_decode_str(name).eq(self.query.bytes())
    }

    /// The value of `NAME=VALUE`, if that is the product's cookie.
    fn key_in<'a>(&self, cookie: &'a [u8]) -> Option<&'a [u8]> {
        cookie.strip_prefix(self.cookie.as_bytes()).filter(|_| !self.cookie.is_empty())?.strip_prefix(b"=")
    }

    fn remove_key(&self, head: &mut RequestHead) {
        if let Some(name) = self.key_header(head) {
            head.headers.remove(name);
        }
        if self.key_parameter(head).is_some()
            && let Some(uri) = query::edited(&head.uri, |name| self.is_key_parameter(name), &[])
        {
            head.uri = uri;
        }
        if cookies(head).any(|cookie| self.key_in(cookie).is_some()) {
            let others =
                cookies(head).filter(|cookie| self.key_in(cookie).is_none()).collect::<Vec<_>>().join(&b"; "[..]);
            head.headers.remove(COOKIE);
            if !others.is_empty() {
                head.headers.insert(COOKIE, others);
            }
        }
    }

    fn jwt_of(&self, head: &RequestHead) -> Option<Credential> {
        let Claims(claims) = head.extensions.get().filter(|_| !self.jwt_claim.is_empty())?;
        let issuer = claims.get("iss")?.as_str()?;
        match claims.get(&self.jwt_claim)? {
            Value::String(text) => Some(Credential::of_jwt(issuer, text)),
            Value::Number(number) if !number.is_f64() => Some(Credential::of_jwt(issuer, &number.to_string())),
            _ => None,
        }
    }

    /// The operations that match, the most specific first.
    fn operations(&self, method: &Method, path: &str) -> impl Iterator<Item = &Operation> {
        // Servers handle HEAD as GET.
        let is_method = move |listed: &Method| listed == method || (listed == Method::GET && method == Method::HEAD);
        self.operations.iter().filter(move |operation| {
            (operation.methods.is_empty() || operation.methods.iter().any(is_method))
                && operation.path.matches(path, operation.is_anonymous)
        })
    }

    /// The client of the product's namespace that has this credential now, and when the credential expires.
    fn client<'a>(&self, credential: &Credential, clients: &'a ApiClients) -> Option<(&'a Client, Option<SystemTime>)> {
        let shard = |first_byte: u8| clients.get(self.shards.get(usize::from(first_byte % API_SHARDS))?);
        let owner = shard(credential.digest[0])?.credentials.get(credential)?;
        let expiry = owner.expires.and_then(|seconds| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)));
        let client = shard(owner.client[0])?.clients.get(&owner.client)?;
        expiry.is_none_or(|expiry| SystemTime::now() < expiry).then_some((client, expiry))
    }

    fn charges(&self, client: &Client, cost: u64) -> Vec<Charge> {
        let limits = self.limits.iter().zip([client.limit, client.quota]).filter(|_| cost > 0);
        let charge = |((id, rate), own): (&(Arc<str>, Option<Rate>), Option<Rate>)| {
            Some(Charge {
                rate: own.or(*rate)?,
                limit: id.clone(),
                key: client.key,
                client: Some(client.name.clone()),
                cost,
                enforcement: self.enforcement,
            })
        };
        limits.filter_map(charge).collect()
    }
}

impl Operation {
    fn compile(wire: &wire::Operation) -> Result<Self, XdsError> {
        let path = PathTemplate::parse(&wire.path).map_err(|error| XdsError::invalid("path", error))?;
        let methods = wire.methods.iter().map(|method| method.parse()).collect::<Result<_, _>>();
        Ok(Self {
            name: wire.name.as_str().into(),
            methods: methods.map_err(|error| XdsError::invalid("methods", error))?,
            precedence: (path.specificity(), !wire.methods.is_empty(), !wire.anonymous),
            path,
            is_anonymous: wire.anonymous,
            cost: wire.cost,
        })
    }
}

/// Each `NAME=VALUE` of all `cookie` headers.
fn cookies(head: &RequestHead) -> impl Iterator<Item = &[u8]> {
    head.headers.get_all(COOKIE).flat_map(|value| value.split(|byte| *byte == b';')).map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confined_product_leaves_the_routes_of_other_namespaces_alone() {
        let product = wire::Product {
            namespace: "tenant".to_owned(),
            hosts: vec!["*".to_owned()],
            cookie: "session".to_owned(),
            is_confined: true,
            ..wire::Product::default()
        };
        let products = ApiProducts::compile(&ApiProductsFilter { products: vec![product] }).unwrap();
        for (namespace, is_untouched) in [("bank", true), ("tenant", false)] {
            let mut head = RequestHead::default();
            head.headers.insert(COOKIE, "session=1");
            products.take_key(&mut head, &[namespace]);
            assert_eq!(head.headers.contains(COOKIE), is_untouched);
            assert_eq!(products.authorize(&mut head, &ApiClients::new(), &[namespace]).is_ok(), is_untouched);
        }
    }
}
