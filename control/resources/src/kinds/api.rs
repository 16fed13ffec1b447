//! API management: `ApiProduct` says what is offered, `ApiClient` which client uses it, and `ApiKey` how a client
//! authenticates.
//!
//! A key is a resource of its own, so that applying a client's file again keeps its keys.

use std::{collections::BTreeSet, time::SystemTime};

use filters::PathTemplate;

use super::{
    ConfigKind, KindNames,
    check::ResourceCheck,
    rate_limit::{Period, Rate},
};
use crate::document::field::message;

/// Maximum number of operations of one product. A request is compared with each.
pub const OPERATIONS_MAX: usize = 1_000;
/// Maximum number of hosts, products and JWT identities.
const LIST_MAX: usize = 64;
/// The limit on the length of an HTTP method. The longest in IANA's registry has 17 bytes.
const METHOD_BYTES_MAX: usize = 32;
/// The limit on the length of an operation's name, which becomes a part of keys in the store.
pub const OPERATION_NAME_BYTES_MAX: usize = 253;
const DEFAULT_HEADER: &str = "x-api-key";

message! {
    /// An API, or a plan for one, that gateways offer only to known clients.
    ///
    /// Once a product names a host, every gateway denies all requests to that host except for anonymous operations and
    /// the operations of the client's products: with status 401 without a valid credential, and else with 403. The
    /// application gets the headers `x-api-client` and `x-api-product`, and not the key.
    ///
    /// Deleting the last product of a host opens that host to all clients. To close an API, delete its routes first, or
    /// keep a product with `operations: []`. A product for a wildcard opens all hosts below it to its clients, also
    /// those with products of their own, unless all of these have `operations: []`.
    ///
    /// Products apply only at gateways, so callers in the mesh need no key. A gateway applies each
    /// `AuthorizationPolicy` before it checks the key. A `RateLimit` by `remote.ip` also comes before that check, so it
    /// throttles invalid keys. A sidecar removes `x-api-client` and `x-api-product` unless a gateway has sent them by
    /// mTLS.
    ///
    /// Responses get `Vary` with the key's header. Behind a CDN that ignores `Vary`, mark them as private. A gateway
    /// that is killed loses the usage that it has not reported, normally its last second.
    ApiProduct {
        /// Required. Host names, or `*.SUFFIX`.
        hosts: Vec<String>,
        /// What clients may call. Of several that match, the one with the most specific path applies. A parameter does
        /// not match where another product of this namespace and host has a more specific operation with a literal;
        /// `**` does. Default: everything.
        operations: Option<Vec<ApiOperation>>,
        /// Where a request has its credential. Default: the header `x-api-key`.
        credentials: Option<ApiCredentials>,
        /// The rate limit of each client, per `second`, `minute` or `hour`, over all gateways. Default: none.
        limit: Option<Rate>,
        /// The quota of each client, per `day` or `month`. Default: none.
        quota: Option<Rate>,
        /// Only counts, and reports what it would deny. The application still gets the key. All products of a host need
        /// it for that.
        dry_run: bool,
        /// Allows all requests of a known client while its limit or quota cannot be checked, because the control plane
        /// is unavailable. Default: each gateway enforces its share of them.
        fail_open: bool,
        /// Responds with status 503 in that case. Mutually exclusive with `failOpen`.
        fail_closed: bool,
    }
}

message! {
    /// Requests that a product includes.
    ApiOperation {
        /// Its name in usage reports. Default: its methods and path.
        name: String,
        /// HTTP methods. `GET` includes `HEAD`. Default: all.
        methods: Vec<String>,
        /// Required. A template: `*` matches one segment, `{NAME}` one or a part of one, and a final `**` any number.
        /// Unless the operation is anonymous, case, empty segments and parameters after `;` are ignored.
        path: String,
        /// Needs no credential, and uses no limit or quota. A valid credential still names its client, and any other is
        /// ignored.
        anonymous: bool,
        /// What one request counts as, against the limit and the quota. Default: 1.
        cost: Option<u32>,
    }
}

message! {
    /// The locations of a credential. The first that a request has counts.
    ApiCredentials {
        /// A header with the API key, which may follow `Bearer `.
        header: String,
        /// A query parameter with the API key.
        query: String,
        /// A cookie with the API key.
        cookie: String,
        /// A claim, such as `client_id`, of a JWT that a `RequestAuthentication` of the gateway has verified. An
        /// `ApiClient` names its value.
        jwt_claim: String,
    }
}

message! {
    /// An application that uses API products. All its keys share its limits.
    ApiClient {
        /// Products of the same namespace. Of several that have an operation, the first is charged.
        products: Vec<String>,
        /// A contact, such as an email address. It has no effect.
        owner: String,
        /// Denies all its requests with status 403, and keeps its keys.
        suspended: bool,
        /// JWTs that replace an API key, at products with a `jwtClaim`.
        jwt: Vec<JwtIdentity>,
        /// Replaces the `limit` of each of its products.
        limit: Option<Rate>,
        /// Replaces the `quota` of each of its products.
        quota: Option<Rate>,
    }
}

message! {
    /// The JWTs of one client.
    JwtIdentity {
        /// Required. The claim `iss`.
        issuer: String,
        /// Required. The value of the product's `jwtClaim`. Write an integer in quotes.
        value: String,
    }
}

message! {
    /// The hash of an API key. `meshstore api key create` writes it, and deleting it revokes the key.
    ApiKey {
        /// Required. An `ApiClient` of the same namespace.
        client: String,
        /// Required. SHA-256 of the key, in hexadecimal. Viewers and gateways can read it, so the key has to be long
        /// and random.
        sha256: String,
        /// An RFC 3339 timestamp such as `2030-01-31T00:00:00Z`. Default: never.
        expires: String,
    }
}

impl ApiProduct {
    /// The product's operations. The default is one operation that matches every request.
    pub fn all_operations(&self) -> Vec<ApiOperation> {
        self.operations
            .clone()
            .unwrap_or_else(|| vec![ApiOperation { path: "/**".to_owned(), ..ApiOperation::default() }])
    }

    /// Its credential locations, or the default.
    pub fn all_credentials(&self) -> ApiCredentials {
        let default = || ApiCredentials { header: DEFAULT_HEADER.to_owned(), ..ApiCredentials::default() };
        self.credentials.clone().unwrap_or_else(default)
    }
}

impl ApiOperation {
    /// Its name, or the default.
    pub fn display_name(&self) -> String {
        if self.name.is_empty() {
            format!("{} {}", self.methods.join(","), self.path).trim().to_owned()
        } else {
            self.name.clone()
        }
    }

    fn validate(&self, field: &str, check: &mut ResourceCheck) {
        if let Err(error) = PathTemplate::parse(&self.path) {
            let message = format!("{:?} is not a path template: {error}", self.path);
            check.error(format_args!("{field}.path"), message, "for example /v1/orders/{id} or /v1/**");
        }
        validate_length(&format!("{field}.methods"), self.methods.len(), LIST_MAX, check);
        for (index, method) in self.methods.iter().enumerate().take(LIST_MAX) {
            if !(1..=METHOD_BYTES_MAX).contains(&method.len())
                || !method.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'-')
            {
                let message = format!("{:?} is not an HTTP method", format!("{method:.METHOD_BYTES_MAX$}"));
                check.error(format_args!("{field}.methods[{index}]"), message, "use upper case, such as GET");
            }
        }
        let name = self.display_name();
        if name.len() > OPERATION_NAME_BYTES_MAX || name.contains(char::is_control) {
            let message = format!("a name has at most {OPERATION_NAME_BYTES_MAX} bytes, and no control characters");
            check.error(format_args!("{field}.name"), message, "give it a short name");
        }
        if self.anonymous && self.cost.is_some() {
            check.error(
                format_args!("{field}.cost"),
                "an anonymous request has no client to charge",
                "use a RateLimit",
            );
        }
    }
}

impl ApiCredentials {
    fn validate(&self, check: &mut ResourceCheck) {
        if *self == Self::default() {
            check.error("spec.credentials", "no client could authenticate", "name a header, query, cookie or jwtClaim");
        }
        if !self.header.is_empty() {
            check.header_name("spec.credentials.header", &self.header);
        }
        let needed = ["host", "cookie", "connection", "content-length", "transfer-encoding", "te", "upgrade", "expect"];
        let header = self.header.to_ascii_lowercase();
        if needed.contains(&&*header) || header.starts_with("x-forwarded-") || header.starts_with(':') {
            check.error("spec.credentials.header", "the gateway cannot remove this header", "use x-api-key");
        }
        for (field, name) in [("query", &self.query), ("cookie", &self.cookie)] {
            if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
                let message = format!("{name:?} is not a valid name");
                check.error(format_args!("spec.credentials.{field}"), message, "use letters, digits, '-', '_' and '.'");
            }
        }
    }
}

/// Checks the `limit` and the `quota` of a product or client.
fn validate_rates(limit: Option<&Rate>, quota: Option<&Rate>, check: &mut ResourceCheck) {
    for (field, other, rate) in [("limit", "quota", limit), ("quota", "limit", quota)] {
        let Some(rate) = rate else { continue };
        rate.validate(&format!("spec.{field}"), check);
        if let Some(per) = rate.per.filter(|per| (*per >= Period::Day) != (field == "quota")) {
            let message = format!("a {field} cannot be per {}", per.name());
            check.error(format_args!("spec.{field}.per"), message, format!("write it as spec.{other}"));
        }
    }
}

fn validate_length(field: &str, count: usize, max: usize, check: &mut ResourceCheck) {
    if count > max {
        check.error(field, format!("more than {max} entries"), "");
    }
}

impl ConfigKind for ApiProduct {
    const NAMES: KindNames = KindNames::meshstore("ApiProduct", "apiproducts", &[]);

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut ResourceCheck) {
        validate_length("spec.hosts", self.hosts.len(), LIST_MAX, check);
        check.hosts("spec.hosts", &self.hosts[..self.hosts.len().min(LIST_MAX)]);
        self.all_credentials().validate(check);
        super::rate_limit::validate_failure_mode(self.fail_open, self.fail_closed, check);
        validate_rates(self.limit.as_ref(), self.quota.as_ref(), check);
        let operations = self.all_operations();
        validate_length("spec.operations", operations.len(), OPERATIONS_MAX, check);
        if operations.is_empty() {
            check.warn("spec.operations", "an empty list denies all requests", "leave it out to offer everything");
        }
        let mut seen = BTreeSet::new();
        for (index, operation) in operations.iter().enumerate() {
            let field = format!("spec.operations[{index}]");
            operation.validate(&field, check);
            if !seen.insert((&operation.methods, &operation.path)) {
                check.error(&field, "an earlier operation has the same methods and path", "keep one");
            }
            for rate in self.limit.iter().chain(&self.quota) {
                rate.validate_cost(&format!("{field}.cost"), operation.cost.unwrap_or(1), check);
            }
        }
    }
}

impl ConfigKind for ApiClient {
    const NAMES: KindNames = KindNames::meshstore("ApiClient", "apiclients", &[]);

    fn validate(&self, check: &mut ResourceCheck) {
        validate_length("spec.products", self.products.len(), LIST_MAX, check);
        validate_length("spec.jwt", self.jwt.len(), LIST_MAX, check);
        validate_rates(self.limit.as_ref(), self.quota.as_ref(), check);
        if self.products.is_empty() {
            check.warn("spec.products", "the client may call nothing", "name an ApiProduct of its namespace");
        }
        for (index, identity) in self.jwt.iter().enumerate() {
            if identity.issuer.is_empty() || identity.value.is_empty() {
                check.error(format_args!("spec.jwt[{index}]"), "both issuer and value are required", "");
            }
        }
    }
}

impl ApiKey {
    /// The SHA-256 hash of the key. `None` if `sha256` is not a valid hash in hexadecimal.
    pub fn digest(&self) -> Option<[u8; 32]> {
        const_hex::decode_to_array(&self.sha256).ok()
    }

    /// When the key expires. `None` if it never does, or if the time is invalid.
    pub fn expiry(&self) -> Option<SystemTime> {
        chrono::DateTime::parse_from_rfc3339(&self.expires).ok().map(Into::into)
    }
}

impl ConfigKind for ApiKey {
    const NAMES: KindNames = KindNames::meshstore("ApiKey", "apikeys", &[]);

    fn validate(&self, check: &mut ResourceCheck) {
        if self.client.is_empty() {
            check.error("spec.client", "the name of an ApiClient is required", "");
        }
        // The message does not quote the value, which may be the key itself.
        if self.digest().is_none() {
            check.error("spec.sha256", "64 hexadecimal digits are required", "'meshstore api key create' makes a key");
        }
        if self.digest() == Some(filters::Credential::of_key(b"").digest) {
            check.error("spec.sha256", "this is the hash of an empty key", "check the input of sha256sum");
        }
        if !self.expires.is_empty() && self.expiry().is_none() {
            check.error(
                "spec.expires",
                format!("{:?} is not a timestamp", self.expires),
                "write it as 2030-01-31T00:00:00Z",
            );
        }
    }
}
