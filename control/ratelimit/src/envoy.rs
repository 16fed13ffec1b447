//! Envoy's rate limit service and external authorization. The member matches, leases and counts as our proxy does for
//! itself.
//!
//! - A `Local` limit has separate buckets for each Envoy, on the member that it is connected to.
//! - An Envoy may check an API request in up to three steps, with other filters between them. Only the last one charges
//!   it. Envoy's filters cannot refund each other. So the rate limit service defers the descriptors of such a request
//!   to that step, by dynamic metadata.
//! - A check does not see the status of the response, so usage has 0 for a request that is forwarded.

use std::sync::Arc;

use compiler::{ApiConfig, CompiledMesh};
use control::caller;
use http::HeaderName;
use limiter::{Denial, RateLimitDecision};
use message::{Headers, RequestHead};
use proto::{
    envoy::{
        config::core::v3::{HeaderValue, HeaderValueOption, address::Address, header_value_option::HeaderAppendAction},
        extensions::common::ratelimit::v3::RateLimitDescriptor,
        service::{
            auth::v3::{
                AttributeContext, CheckRequest, CheckResponse, DeniedHttpResponse, OkHttpResponse,
                authorization_server::Authorization, check_response::HttpResponse,
            },
            ratelimit::v3::{RateLimitRequest, RateLimitResponse, rate_limit_response, rate_limit_service_server},
        },
        r#type::v3::HttpStatus,
    },
    google::{
        protobuf::{Struct, Value, value::Kind},
        rpc,
    },
};
use resources::kinds::rate_limit::RateLimit;
use tls::PeerInfo;
use tonic::{Code, Request, Response, Status};
use types::{
    SpiffeId,
    names::{
        API_CLIENT_METADATA, API_KEYS_METADATA, API_STEP_IDENTIFY, API_STEP_METADATA, API_STEP_TAKE_KEY,
        DEFERRED_METADATA, DESCRIPTOR_KEYS, DESCRIPTORS_METADATA, EXT_AUTHZ_METADATA, JWT_METADATA,
        RATE_LIMIT_METADATA,
    },
    rate::{ApiCall, Charge},
};
use xds::{ApiProducts, CredentialHeaders, LimitAttribute, Secret, Secrets};

use crate::{MemberState, RateLimitService, is_trusted, limit::LimitId};

/// The limits of one request.
const DESCRIPTORS_MAX: usize = 256;
/// The key of Envoy's own entry for the client's address.
const REMOTE_ADDRESS: &str = "remote_address";
/// Envoy sends a numeric claim as a double. A larger one may have been rounded to the number of another client.
const EXACT_INTEGER_MAX: f64 = 9_007_199_254_740_991.0;

/// The products and clients, as a gateway has them.
pub(crate) struct DecodedApi {
    source: Arc<ApiConfig>,
    products: ApiProducts,
    secrets: Secrets,
}

/// The Envoy of a call.
struct Caller {
    id: SpiffeId,
    /// Distinguishes it from other Envoys of its identity. The first half of a serial number stays through renewals.
    instance: [u8; 8],
}

impl Caller {
    fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let serial = request.extensions().get::<PeerInfo>().and_then(|peer| peer.serial).unwrap_or_default();
        Ok(Self { id: caller(request)?.id, instance: serial.first_chunk().copied().unwrap_or_default() })
    }
}

impl MemberState {
    /// What a request or connection costs that has matched the rule with this index. `value` gives an attribute by its
    /// name. `None` also for a limit that was just deleted.
    fn charge<'a>(
        &self,
        caller: &Caller,
        (id, rule): (&str, &str),
        value: impl Fn(&str) -> &'a str,
        compiled: &CompiledMesh,
    ) -> Result<Option<Charge>, Status> {
        let limit = LimitId::parse(id).ok_or_else(|| Status::invalid_argument("the limit is not named"))?;
        let Some(spec) = limit.rate_limit(&compiled.snapshot).and_then(|stored| stored.spec::<RateLimit>()) else {
            return Ok(None);
        };
        if !self.enforces(&caller.id, &limit, compiled) {
            return Err(Status::permission_denied(format!(
                "no proxy of {} on this member enforces this limit",
                caller.id
            )));
        }
        let routes = spec.route_names(limit.namespace);
        if !routes.is_empty() && !routes.iter().any(|name| types::names::is_route(name, value("route.name"))) {
            return Ok(None);
        }
        let enforcement = spec.enforcement();
        let values = spec.by.iter().filter_map(|name| Some(LimitAttribute::parse(name)?.canonical(value(name))));
        let key = xds::bucket_key(values.chain((!enforcement.is_global).then(|| caller.instance.to_vec().into())));
        let cost = rule.parse().ok().and_then(|index: usize| spec.costs().get(index).copied()).filter(|cost| *cost > 0);
        let charge = |(cost, rate)| Charge { limit: id.into(), key, client: None, rate, cost, enforcement };
        Ok(cost.zip(spec.rate().bucket()).map(charge))
    }

    /// What the descriptors of a request cost, each with its entries by key.
    fn charges<'a>(
        &self,
        caller: &Caller,
        descriptors: impl Iterator<Item = &'a Struct>,
        compiled: &CompiledMesh,
    ) -> Result<Vec<Charge>, Status> {
        let mut charges = Vec::new();
        for (index, descriptor) in descriptors.enumerate() {
            if index == DESCRIPTORS_MAX {
                return Err(Status::invalid_argument(format!("a request has at most {DESCRIPTORS_MAX} descriptors")));
            }
            let matched = DESCRIPTOR_KEYS.map(|key| entry(descriptor, key)).into();
            charges.extend(self.charge(caller, matched, |name| entry(descriptor, name), compiled)?);
        }
        Ok(charges)
    }

    /// Decodes the configuration once for each change.
    fn api(&self, compiled: &CompiledMesh) -> Result<Arc<DecodedApi>, Status> {
        let source = compiled.api();
        let mut cached = self.api.lock();
        if let Some(api) = cached.as_ref().filter(|api| Arc::ptr_eq(&api.source, &source)) {
            return Ok(api.clone());
        }
        let invalid = |error: xds::XdsError| Status::internal(error.to_string());
        let secrets = source.secrets.iter().map(|secret| Secret::compile(xds::unpack(&secret.body)?));
        let secrets =
            secrets.map(|secret| secret.map(|secret| (secret.name, secret.content))).collect::<Result<_, _>>();
        let products = ApiProducts::compile(&source.filter).map_err(invalid)?;
        let secrets = secrets.map_err(invalid)?;
        Ok(cached.insert(Arc::new(DecodedApi { source, products, secrets })).clone())
    }

    async fn check_connection(
        &self,
        caller: &Caller,
        rule: &str,
        attributes: &AttributeContext,
    ) -> Result<CheckResponse, Status> {
        let source = attributes.source.as_ref();
        let value = |name: &str| match (name, source.and_then(|source| source.address.as_ref()?.address.as_ref())) {
            ("remote.ip", Some(Address::SocketAddress(socket))) => &*socket.address,
            _ => source.map_or("", |source| &source.principal),
        };
        let charge = self.charge(caller, rule.split_once(' ').unwrap_or_default(), value, &*self.compiled()?)?;
        let decision = self.limiter.charge(charge.as_slice()).await;
        Ok(new_check_response(if decision.denial.is_some() { Code::ResourceExhausted } else { Code::Ok }, None))
    }

    async fn check_request(
        &self,
        caller: &Caller,
        step: &str,
        attributes: &AttributeContext,
    ) -> Result<CheckResponse, Status> {
        if !self.is_gateway(&caller.id) {
            return Err(Status::permission_denied(format!("{} is not a gateway of this member", caller.id)));
        }
        let compiled = self.compiled()?;
        let api = self.api(&compiled)?;
        let original = head(attributes).ok_or_else(|| Status::invalid_argument("the request is malformed"))?;
        let mut head = original.clone();
        let of_route = xds::Route::namespace_in(attributes.route_metadata_context.as_ref());
        let of_gateway = caller.id.service_account().map(|(namespace, _)| namespace.as_str().to_owned());
        let namespaces = [of_route.as_str(), of_gateway.as_deref().unwrap_or_default()];
        api.products.take_key(&mut head, &namespaces);
        if let Some(Kind::StringValue(keys)) = dynamic_metadata(attributes, [EXT_AUTHZ_METADATA, API_KEYS_METADATA]) {
            ApiProducts::import_keys(&mut head, keys);
        }
        if step == API_STEP_TAKE_KEY {
            return Ok(ok_response(&original, &head, Vec::new(), None));
        }
        let charges = api.products.authorize(&mut head, &api.secrets, &namespaces);
        let call = head.extensions.remove::<ApiCall>();
        if call.as_ref().is_some_and(|call| !is_trusted(&caller.id, &call.namespace, &compiled)) {
            return Err(Status::permission_denied(
                "an editor's gateway cannot charge the clients of another namespace",
            ));
        }
        let (status, response) = match charges {
            Ok(charges) if step == API_STEP_IDENTIFY => {
                let mut response = ok_response(&original, &head, Vec::new(), call.as_ref());
                // The last step of a dry run or an anonymous request fails open, which a RateLimit may not.
                if charges.iter().any(|charge| !charge.enforcement.is_dry_run) {
                    let metadata = response.dynamic_metadata.get_or_insert_default();
                    metadata.fields.insert(DEFERRED_METADATA.to_owned(), text("true"));
                }
                return Ok(response);
            }
            Ok(mut charges) => {
                charges.extend(self.charges(caller, deferred_descriptors(attributes), &compiled)?);
                let decision = self.limiter.charge(&charges).await;
                let headers = header_values(&decision).map(overwrite).chain(vary(&head)).collect();
                match decision.denial.as_ref().map(Denial::response) {
                    Some((status, body)) => (status, denial(status, body, headers, &head)),
                    None => (0, ok_response(&original, &head, headers, call.as_ref())),
                }
            }
            Err(local_reply) => {
                let status = local_reply.status.as_u16();
                let headers = added(&Headers::default(), &Headers::from(&local_reply.headers));
                (status, denial(status, &String::from_utf8_lossy(&local_reply.body), headers, &head))
            }
        };
        if let Some(call) = call {
            self.usage.count(call, status);
        }
        Ok(response)
    }
}

/// The request of a check.
fn head(attributes: &AttributeContext) -> Option<RequestHead> {
    let http = attributes.request.as_ref()?.http.as_ref()?;
    // Without an authority of its own, which would take precedence over `host`.
    let uri = http.path.parse::<http::uri::PathAndQuery>().ok()?.into();
    let mut head = RequestHead { method: http.method.parse().ok()?, uri, ..RequestHead::default() };
    // An Envoy that does not know `encode_raw_headers` joins the values of a header.
    let joined = http.headers.iter().map(|(name, value)| (name, value.as_bytes()));
    let raw = http.header_map.iter().flat_map(|map| &map.headers).map(|one| (&one.key, one.raw_value.as_slice()));
    head.headers.extend(joined.chain(raw).filter_map(|(name, value)| Some((name.parse::<HeaderName>().ok()?, value))));
    head.headers.insert(message::known::HOST, &http.host);
    if let Some(Kind::StructValue(claims)) = dynamic_metadata(attributes, JWT_METADATA) {
        let text = |(name, value): (&String, &Value)| match value.kind.as_ref()? {
            Kind::StringValue(text) => Some((name.clone(), text.clone())),
            Kind::NumberValue(number) if number.fract() == 0.0 && number.abs() <= EXACT_INTEGER_MAX => {
                Some((name.clone(), number.to_string()))
            }
            _ => None,
        };
        ApiProducts::set_claims(&mut head, claims.fields.iter().filter_map(text).collect());
    }
    Some(head)
}

fn dynamic_metadata<'a>(attributes: &'a AttributeContext, [filter, key]: [&str; 2]) -> Option<&'a Kind> {
    attributes.metadata_context.as_ref()?.filter_metadata.get(filter)?.fields.get(key)?.kind.as_ref()
}

fn deferred_descriptors(attributes: &AttributeContext) -> impl Iterator<Item = &Struct> {
    let all =
        attributes.metadata_context.iter().filter_map(|context| context.filter_metadata.get(DESCRIPTORS_METADATA));
    all.flat_map(|all| all.fields.values()).filter_map(|value| match &value.kind {
        Some(Kind::StructValue(descriptor)) => Some(descriptor),
        _ => None,
    })
}

fn text(text: impl Into<String>) -> Value {
    Value { kind: Some(Kind::StringValue(text.into())) }
}

fn header_values(decision: &RateLimitDecision) -> impl Iterator<Item = HeaderValue> {
    decision.headers().map(|(name, number)| header(name, number.to_string()))
}

fn header(name: &str, value: String) -> HeaderValue {
    HeaderValue { key: name.to_owned(), value, ..HeaderValue::default() }
}

/// Tells caches which headers may have the credential. Envoy appends this line to the `Vary` of the application.
fn vary(head: &RequestHead) -> Option<HeaderValueOption> {
    let CredentialHeaders(names) = head.extensions.get::<CredentialHeaders>().filter(|names| !names.0.is_empty())?;
    let value = names.iter().map(HeaderName::as_str).collect::<Vec<_>>().join(", ");
    Some(HeaderValueOption { header: Some(header("vary", value)), ..HeaderValueOption::default() })
}

fn overwrite(header: HeaderValue) -> HeaderValueOption {
    let append_action = HeaderAppendAction::OverwriteIfExistsOrAdd.into();
    HeaderValueOption { header: Some(header), append_action, ..HeaderValueOption::default() }
}

/// The headers of `after` that `before` lacks or has with another value.
fn added(before: &Headers, after: &Headers) -> Vec<HeaderValueOption> {
    let before = before.joined();
    let changed = after.joined().into_iter().filter(|(name, value)| before.get(name) != Some(value));
    changed.map(|(name, value)| overwrite(header(&name, String::from_utf8_lossy(&value).into()))).collect()
}

fn new_check_response(code: Code, http_response: Option<HttpResponse>) -> CheckResponse {
    let status = Some(rpc::Status { code: code.into(), ..rpc::Status::default() });
    CheckResponse { status, http_response, ..CheckResponse::default() }
}

fn denial(status: u16, body: &str, mut headers: Vec<HeaderValueOption>, head: &RequestHead) -> CheckResponse {
    // Envoy would give a gRPC client UNAVAILABLE for this status, and the client would retry.
    if status == 429 && xds::is_grpc(&head.headers) {
        headers.push(overwrite(header("grpc-status", (Code::ResourceExhausted as i32).to_string())));
    }
    let denied =
        DeniedHttpResponse { status: Some(HttpStatus { code: status.into() }), headers, body: body.to_owned() };
    new_check_response(Code::PermissionDenied, Some(HttpResponse::DeniedResponse(denied)))
}

/// The response with the mutations that turn `original` into `head`.
fn ok_response(
    original: &RequestHead,
    head: &RequestHead,
    response_headers_to_add: Vec<HeaderValueOption>,
    call: Option<&ApiCall>,
) -> CheckResponse {
    let parameters = |head: &RequestHead| -> Vec<String> {
        let pairs = head.uri.query().unwrap_or_default().split('&');
        pairs.filter_map(|pair| pair.split('=').next()).filter(|name| !name.is_empty()).map(str::to_owned).collect()
    };
    let kept: std::collections::HashSet<_> = parameters(head).into_iter().collect();
    let kept_headers = head.headers.joined();
    let removed = original.headers.joined().into_keys().filter(|name| !kept_headers.contains_key(name));
    let changes = OkHttpResponse {
        headers: added(&original.headers, &head.headers),
        headers_to_remove: removed.collect(),
        query_parameters_to_remove: parameters(original).into_iter().filter(|name| !kept.contains(name)).collect(),
        response_headers_to_add,
        ..OkHttpResponse::default()
    };
    let client = call.map(|call| (API_CLIENT_METADATA, call.qualified_client()));
    let keys = ApiProducts::export_keys(head).map(|keys| (API_KEYS_METADATA, keys));
    let field = |(name, value): (&str, String)| (name.to_owned(), text(value));
    CheckResponse {
        dynamic_metadata: Some(Struct { fields: client.into_iter().chain(keys).map(field).collect() }),
        ..new_check_response(Code::Ok, Some(HttpResponse::OkResponse(changes)))
    }
}

/// The value of a descriptor's entry; empty if there is none.
fn entry<'a>(descriptor: &'a Struct, name: &str) -> &'a str {
    let key = if name == "remote.ip" { REMOTE_ADDRESS } else { name };
    match descriptor.fields.get(key).and_then(|value| value.kind.as_ref()) {
        Some(Kind::StringValue(value)) => value,
        _ => "",
    }
}

#[tonic::async_trait]
impl rate_limit_service_server::RateLimitService for RateLimitService {
    async fn should_rate_limit(
        &self,
        request: Request<RateLimitRequest>,
    ) -> Result<Response<RateLimitResponse>, Status> {
        let caller = Caller::of(&request)?;
        let by_key = |descriptor: RateLimitDescriptor| Struct {
            fields: descriptor.entries.into_iter().map(|entry| (entry.key, text(entry.value))).collect(),
        };
        let descriptors: Vec<_> = request.into_inner().descriptors.into_iter().map(by_key).collect();
        if descriptors.iter().any(|descriptor| descriptor.fields.contains_key(DEFERRED_METADATA)) {
            let by_limit = |descriptor: Struct| {
                (entry(&descriptor, DESCRIPTOR_KEYS[0]).to_owned(), Value { kind: Some(Kind::StructValue(descriptor)) })
            };
            return Ok(Response::new(RateLimitResponse {
                overall_code: rate_limit_response::Code::Ok.into(),
                dynamic_metadata: Some(Struct { fields: descriptors.into_iter().map(by_limit).collect() }),
                ..RateLimitResponse::default()
            }));
        }
        let charges = self.0.charges(&caller, descriptors.iter(), &*self.0.compiled()?)?;
        let decision = self.0.limiter.charge(&charges).await;
        let (code, body) = match &decision.denial {
            None => (rate_limit_response::Code::Ok, ""),
            Some(denial @ Denial::Exceeded(_)) => (rate_limit_response::Code::OverLimit, denial.response().1),
            Some(denial @ Denial::Unavailable(_)) => return Err(Status::unavailable(denial.details())),
        };
        Ok(Response::new(RateLimitResponse {
            overall_code: code.into(),
            response_headers_to_add: header_values(&decision).collect(),
            raw_body: body.into(),
            ..RateLimitResponse::default()
        }))
    }
}

#[tonic::async_trait]
impl Authorization for RateLimitService {
    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<CheckResponse>, Status> {
        let caller = Caller::of(&request)?;
        let attributes = request.get_ref().attributes.as_ref();
        let attributes = attributes.ok_or_else(|| Status::invalid_argument("the check has no attributes"))?;
        let step = request.metadata().get(API_STEP_METADATA).and_then(|step| step.to_str().ok()).unwrap_or_default();
        let checked = match request.metadata().get(RATE_LIMIT_METADATA) {
            Some(rule) => self.0.check_connection(&caller, rule.to_str().unwrap_or_default(), attributes).await,
            None => self.0.check_request(&caller, step, attributes).await,
        };
        checked.map(Response::new)
    }
}
