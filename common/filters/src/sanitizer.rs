//! Removes from a request what an application could mistake for a statement of the proxy.
//!
//! A header that the proxy or a filter may set is *reserved*. Many servers read several spellings of a header name as
//! the same name, such as `x_user` and `x.user` for `x-user`. The other spellings of a name are its *aliases*.
//!
//! - A request passes the sanitizer once, before its route is matched. Its trailers pass the same rules when they
//!   arrive.
//! - A header that a filter may set is removed, whether or not the filter then sets it.
//! - A header such as `x-forwarded-for` stays in the head, because the proxy has a rule of its own for the client's
//!   value.
//! - An alias of a reserved header never reaches an application. Neither does an alias of a header that a policy reads.
//!
//! A filter declares its headers in `HttpFilter::reserve_headers`.

use http::{HeaderMap, HeaderName};
use lua::Target;
use message::{
    Header, Headers, RequestHead,
    known::{self, KnownHeader, KnownHeaders, VARY},
};
use types::names::{API_HEADERS, CLIENT_IDENTITY_HEADERS, fold_header_name};

use crate::{matcher::StringMatcher, vary};

/// The headers that a client may send, and that have rules of their own in the proxy. For example, a gateway appends to
/// `x-forwarded-for`. The list also has the client's credentials and the headers that describe the body.
const HANDLED: [KnownHeader; 19] = [
    known::AUTHORIZATION,
    known::CONTENT_ENCODING,
    known::CONTENT_LENGTH,
    known::CONTENT_TYPE,
    known::COOKIE,
    known::HOST,
    known::PROXY_AUTHORIZATION,
    known::TRANSFER_ENCODING,
    known::X_ENVOY_ATTEMPT_COUNT,
    known::X_ENVOY_EXTERNAL_ADDRESS,
    known::X_ENVOY_PEER_METADATA,
    known::X_ENVOY_PEER_METADATA_ID,
    known::X_FORWARDED_CLIENT_CERT,
    known::X_FORWARDED_FOR,
    known::X_FORWARDED_HOST,
    known::X_FORWARDED_PORT,
    known::X_FORWARDED_PROTO,
    known::X_REQUEST_ID,
    known::HOPS,
];

const ENVOY_PREFIX: &str = "x-envoy-";
/// What follows `x-envoy-` in the headers by which a client could change how Envoy treats its request. Envoy trusts
/// them only from addresses that its configuration trusts, and ours names none. Applications may trust them as well.
const INTERNAL: [&str; 16] = [
    "expected-rq-timeout-ms",
    "force-trace",
    "hedge-on-per-try-timeout",
    "internal",
    "ip-tags",
    "max-retries",
    "original-url",
    "retriable-header-names",
    "retriable-status-codes",
    "retry-grpc-on",
    "retry-on",
    "upstream-alt-stat-name",
    "upstream-rq-per-try-timeout-ms",
    "upstream-rq-timeout-alt-response",
    "upstream-rq-timeout-ms",
    "upstream-stream-duration-ms",
];
/// The internal headers that proxies of the mesh may send to each other, but not clients outside it.
const INTERNAL_AT_EDGE: [&str; 5] =
    ["decorator-operation", "downstream-service-cluster", "downstream-service-node", "original-host", "original-path"];

/// The reserved headers of one listener.
#[derive(Debug, Default)]
pub struct Sanitizer {
    is_edge_proxy: bool,
    /// Whether only the mesh's gateways may send the headers of API products.
    has_api_products: bool,
    /// Whether requests lose all their trailers, because a filter cannot declare its headers.
    drops_trailers: bool,
    /// The folded names of the headers that only a filter sets.
    of_filters: Vec<String>,
    /// Matchers for the headers that an external authorization service may set.
    of_provider: Vec<StringMatcher>,
    /// The headers that authorization policies read, each with its folded name.
    of_policies: Vec<(HeaderName, String)>,
}

/// What the sanitizer does with one header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Treatment {
    /// The proxy has no interest in it.
    Forward,
    /// The header stays in the head, where the proxy reads it. It is removed from the trailers.
    KeepInHead,
    /// The header moves to the request's [`WithheldHeaders`].
    Withhold,
    Remove,
}

/// Stored in a request's extensions: what the client has sent in the headers that an external authorization service may
/// set. That service still gets them, since it may exchange a client's token for another one in the same header.
#[derive(Clone, Debug, Default)]
pub struct WithheldHeaders(pub Vec<(HeaderName, Vec<u8>)>);

/// The request headers that pass an inbound listener only from the mesh's gateways.
#[derive(Clone, Copy, Debug, Default)]
pub struct GatewayHeaders {
    /// The earlier elements of `x-forwarded-client-cert`.
    pub client_cert: bool,
    /// The headers that name an API client and its product.
    api: bool,
}

impl GatewayHeaders {
    /// Parses header names that are separated by commas.
    pub fn parse(names: &str) -> Self {
        let has = |wanted: &str| names.split(',').any(|name| name == wanted);
        Self { client_cert: has(known::X_FORWARDED_CLIENT_CERT.name()), api: API_HEADERS.into_iter().any(has) }
    }
}

impl Sanitizer {
    /// A sanitizer with the proxy's own headers. The listener's filters then reserve theirs.
    pub fn new(is_edge_proxy: bool, gateway_headers: GatewayHeaders) -> Self {
        Self { is_edge_proxy, has_api_products: gateway_headers.api, ..Self::default() }
    }

    /// Reserves a header that only a filter sets.
    pub(crate) fn reserve(&mut self, name: &str) {
        self.of_filters.push(fold_header_name(name).into_owned());
    }

    /// Reserves the headers that an external authorization service may set.
    pub fn reserve_for_provider(&mut self, names: &StringMatcher) {
        self.of_provider.push(names.clone());
    }

    /// For a filter that removes its headers itself when it runs. It never sees the trailers, so requests lose all of
    /// them.
    pub fn reserve_all_trailers(&mut self) {
        self.drops_trailers = true;
    }

    /// Notes that a policy reads a header. The application must not find another value under an alias.
    pub(crate) fn reserve_aliases(&mut self, name: &HeaderName) {
        if self.of_policies.iter().all(|(known, _)| known != name) {
            self.of_policies.push((name.clone(), fold_header_name(name.as_str()).into_owned()));
        }
    }

    /// Sanitizes the head of a request. A second call changes nothing. `is_from_gateway`: the client is a gateway of
    /// the mesh.
    pub fn sanitize(&self, head: &mut RequestHead, is_from_gateway: bool) {
        head.headers.retain(|header| match self.treatment(header, is_from_gateway) {
            Treatment::Forward | Treatment::KeepInHead => true,
            Treatment::Remove => false,
            Treatment::Withhold => {
                let WithheldHeaders(withheld) = head.extensions.get_or_insert_default();
                withheld.extend(HeaderName::from_bytes(header.name).map(|name| (name, header.value.to_vec())));
                false
            }
        });
    }

    /// Removes the identity headers of a namespace, after the filters of this sanitizer's listener. Those that the
    /// listener reserves stay, because only its filters can have set them.
    pub fn remove_identity_headers(&self, of_namespace: &Self, headers: &mut Headers) {
        headers.retain(|header| {
            of_namespace.treatment(header, false) != Treatment::Withhold
                || matches!(self.treatment(header, false), Treatment::Remove | Treatment::Withhold)
        });
    }

    /// Sanitizes the trailers of a request. No filter sees them, and some servers merge them into the headers.
    pub fn sanitize_trailers(&self, trailers: &mut HeaderMap) {
        let mut kept = Headers::from(&*trailers);
        kept.retain(|trailer| !self.drops_trailers && self.treatment(trailer, false) == Treatment::Forward);
        *trailers = kept.to_map(KnownHeaders::default()).unwrap_or_default();
    }

    /// Makes a response private if it varies by a header in which the proxy names the client. A cache in front of the
    /// proxy never sees that header, so it would give the response to all clients.
    pub fn restrict_caching(&self, response: &mut Headers) {
        let names_client = |name: &[u8]| {
            let treatment = self.treatment(Header { name, value: &[], known: None }, false);
            // The client itself sends a header such as `Cookie`, even if a filter may replace it.
            let is_handled = HANDLED.iter().any(|handled| folds_to(name, handled.name()));
            folds_to(name, known::X_FORWARDED_CLIENT_CERT.name())
                || !is_handled && matches!(treatment, Treatment::Remove | Treatment::Withhold)
        };
        if response.contains(VARY) && response.get_list(VARY).any(names_client) {
            vary::make_private(response);
        }
    }

    /// Whether a script may set a header. It may set what a client outside the mesh may send, such as credentials.
    ///
    /// A call may also have the headers that this listener's filters set, so that a script can pass a user's claims on.
    pub fn script_may_set(&self, name: &HeaderName, target: Target) -> bool {
        let known = HANDLED.into_iter().find(|handled| handled.name() == name.as_str());
        let header = Header { name: name.as_str().as_bytes(), value: &[], known };
        let passes =
            |rules: &Self| matches!(rules.treatment(header, false), Treatment::Forward | Treatment::KeepInHead);
        let at_edge = Self { is_edge_proxy: true, ..Self::default() };
        target == Target::Response
            || (!is_peer_identity(name) && passes(&at_edge) && (target == Target::Call || passes(self)))
    }

    fn treatment(&self, header: Header<'_>, is_from_gateway: bool) -> Treatment {
        let name = header.name;
        if self.of_filters.iter().any(|reserved| folds_to(name, reserved)) {
            return Treatment::Remove;
        }
        if const { KnownHeaders::of(&HANDLED) }.contains(header.known) {
            return Treatment::KeepInHead;
        }
        let after_envoy = name.split_at_checked(ENVOY_PREFIX.len()).filter(|(start, _)| folds_to(start, ENVOY_PREFIX));
        let is_internal =
            |names: &[&str]| after_envoy.is_some_and(|(_, rest)| names.iter().any(|one| folds_to(rest, one)));
        let is_of_api_product = self.has_api_products && API_HEADERS.iter().any(|reserved| folds_to(name, reserved));
        let is_alias = header.known.is_none() && name.iter().any(|byte| !byte.is_ascii_alphanumeric() && *byte != b'-');
        if (is_alias && HANDLED.iter().any(|handled| folds_to(name, handled.name())))
            || is_internal(&INTERNAL)
            || (self.is_edge_proxy && is_internal(&INTERNAL_AT_EDGE))
            || (is_of_api_product && !is_from_gateway)
        {
            return Treatment::Remove;
        }
        if is_internal(&INTERNAL_AT_EDGE) || is_of_api_product {
            return if is_alias { Treatment::Remove } else { Treatment::KeepInHead };
        }
        if self.of_provider.iter().any(|names| names.matches_header_or_alias(&header.lowercase_name())) {
            return Treatment::Withhold;
        }
        if self.of_policies.iter().any(|(read, _)| name.eq_ignore_ascii_case(read.as_ref())) {
            return Treatment::KeepInHead;
        }
        if self.of_policies.iter().any(|(_, read)| folds_to(name, read)) {
            Treatment::Remove
        } else {
            Treatment::Forward
        }
    }
}

/// Whether a proxy names its client in this header, or in an alias of it.
pub(crate) fn is_peer_identity(name: &HeaderName) -> bool {
    CLIENT_IDENTITY_HEADERS.iter().any(|own| folds_to(name.as_str().as_bytes(), own))
}

/// Whether [`fold_header_name`] gives `folded` for this name. It allocates nothing, and most names differ in their
/// lengths.
fn folds_to(name: &[u8], folded: &str) -> bool {
    let fold = |byte: &u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_lowercase() } else { b'-' };
    name.len() == folded.len() && name.iter().map(fold).eq(folded.bytes())
}

/// Removes the aliases of `names`, except for those that are among `names` themselves. A gRPC authorization service
/// needs this, because only its response says which headers it sets.
pub(crate) fn remove_aliases<'a>(headers: &mut Headers, names: &(impl Iterator<Item = &'a HeaderName> + Clone)) {
    headers.retain(|Header { name, .. }| {
        names.clone().any(|own| name.eq_ignore_ascii_case(own.as_ref()))
            || !names.clone().any(|own| folds_to(name, &fold_header_name(own.as_str())))
    });
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proto::envoy::r#type::matcher::v3::{StringMatcher as WireMatcher, string_matcher::MatchPattern};

    use super::*;

    /// A request with these headers, which are separated by spaces.
    fn request(names: &str) -> RequestHead {
        let lines = names.split(' ').map(|name| (name.as_bytes(), &b"sent"[..]));
        RequestHead { headers: Headers::from_lines(lines), ..RequestHead::default() }
    }

    fn names(headers: &Headers) -> String {
        let mut names: Vec<_> = headers.iter().map(|header| header.lowercase_name()).collect();
        names.sort_unstable();
        names.join(" ")
    }

    fn remaining(sanitizer: &Sanitizer, sent: &str, is_from_gateway: bool) -> String {
        let mut head = request(sent);
        sanitizer.sanitize(&mut head, is_from_gateway);
        names(&head.headers)
    }

    fn with_provider(prefix: &str) -> Sanitizer {
        let wire = WireMatcher { match_pattern: Some(MatchPattern::Prefix(prefix.to_owned())), ignore_case: true };
        let mut sanitizer = Sanitizer::default();
        sanitizer.reserve_for_provider(&StringMatcher::compile(wire).expect("valid"));
        sanitizer
    }

    #[test]
    fn a_gateway_trusts_fewer_of_envoys_headers_than_a_sidecar() {
        let sent = "x-envoy-retry-on x_envoy_internal x-envoy-original-path x-envoy-original_path x-other";
        assert_eq!(remaining(&Sanitizer::default(), sent, false), "x-envoy-original-path x-other");
        assert_eq!(remaining(&Sanitizer { is_edge_proxy: true, ..Sanitizer::default() }, sent, false), "x-other");
    }

    #[test]
    fn the_headers_that_the_proxy_handles_lose_only_their_aliases() {
        let sent = "x-forwarded-for x_forwarded_for x.forwarded.client.cert transfer_encoding x_other";
        assert_eq!(remaining(&Sanitizer::default(), sent, false), "x-forwarded-for x_other");
    }

    #[test]
    fn only_a_gateway_names_the_api_client() {
        let sanitizer = Sanitizer { has_api_products: true, ..Sanitizer::default() };
        let sent = "X-Api-Client x.api.client";
        assert_eq!(remaining(&sanitizer, sent, false), "");
        assert_eq!(remaining(&sanitizer, sent, true), "x-api-client");
        assert_eq!(remaining(&Sanitizer::default(), sent, false), "x-api-client x.api.client");
    }

    #[test]
    fn a_header_that_a_policy_reads_has_no_alias() {
        let mut sanitizer = Sanitizer::default();
        sanitizer.reserve_aliases(&HeaderName::from_static("x_role"));
        assert_eq!(remaining(&sanitizer, "x_role x-role x.role x-roles", false), "x-roles x_role");
    }

    #[test]
    fn the_headers_of_a_provider_are_withheld() {
        let mut head = request("accept x-auth-user x_auth.mail x-other");
        with_provider("X_Auth-").sanitize(&mut head, false);
        assert_eq!(names(&head.headers), "accept x-other");
        let WithheldHeaders(withheld) = head.extensions.get().expect("some are withheld");
        assert_eq!(names(&withheld.iter().cloned().collect()), "x-auth-user x_auth.mail");
    }

    #[test]
    fn a_namespace_loses_its_identity_headers_unless_the_listener_has_set_them() {
        let mut listener = Sanitizer::default();
        listener.reserve("auth-claim");
        let mut headers = request("auth-user Auth_User auth-claim authorization x-other").headers;
        listener.remove_identity_headers(&with_provider("auth"), &mut headers);
        assert_eq!(names(&headers), "auth-claim authorization x-other");
    }

    #[test]
    fn a_wide_pattern_leaves_a_request_usable() {
        assert_eq!(remaining(&with_provider("x-"), "x-forwarded-for x-user", false), "x-forwarded-for");
        assert_eq!(remaining(&with_provider("auth"), "authorization", false), "authorization");
    }

    #[test]
    fn trailers_lose_all_that_the_proxy_sets_or_reads() {
        let mut sanitizer = Sanitizer { has_api_products: true, ..with_provider("x-auth-") };
        sanitizer.reserve("x-user");
        sanitizer.reserve_aliases(&HeaderName::from_static("x-role"));
        let sent = request("x-user x-auth-mail x-api-client x-role x-forwarded-for cookie x-checksum");
        let mut trailers = sent.headers.to_map(KnownHeaders::default()).expect("a few");
        sanitizer.sanitize_trailers(&mut trailers);
        assert_eq!(names(&Headers::from(&trailers)), "x-checksum");
        sanitizer.reserve_all_trailers();
        sanitizer.sanitize_trailers(&mut trailers);
        assert!(trailers.is_empty());
    }

    #[test]
    fn a_script_sets_credentials_but_no_identity() {
        let mut sanitizer = with_provider("auth");
        sanitizer.reserve("x-user");
        sanitizer.reserve_aliases(&HeaderName::from_static("x-role"));
        for (all, expected) in [
            ("authorization cookie x-role x_other", [true, true, true]),
            ("x-user x_user auth-user x_role", [false, true, true]),
            ("x-api-client x-envoy-retry-on x-envoy-original-path x_forwarded_client_cert", [false, false, true]),
            (
                "x-forwarded-client-cert x-envoy-peer-metadata x-forwarded-for x-envoy-external-address",
                [false, false, true],
            ),
        ] {
            for name in all.split(' ').map(HeaderName::from_static) {
                let targets = [Target::Request, Target::Call, Target::Response];
                assert_eq!(targets.map(|target| sanitizer.script_may_set(&name, target)), expected, "{name}");
            }
        }
    }

    proptest! {
        #[test]
        fn no_spelling_of_a_reserved_header_remains(sent in "[xX][-!#$%&'*+.^_`|~][uU]ser[-!#$%&'*+.^_`|~]id") {
            let mut sanitizer = Sanitizer::default();
            sanitizer.reserve("x-user_id");
            prop_assert_eq!(remaining(&sanitizer, &sent, true), "");
        }
    }

    #[test]
    fn a_response_that_varies_by_a_reserved_header_is_private() {
        let mut sanitizer = Sanitizer::default();
        sanitizer.reserve("x-user");
        let public = "Public, s-maxage=9, max-age=5";
        for (vary, expected) in [
            ("Accept", public),
            ("Accept, X-User", "private, max-age=5"),
            ("x-forwarded-client-cert", "private, max-age=5"),
        ] {
            let mut headers = Headers::from_iter([("vary", vary), ("cache-control", public)]);
            sanitizer.restrict_caching(&mut headers);
            assert_eq!(headers.get_str("cache-control"), Some(expected), "{vary}");
        }
    }
}
