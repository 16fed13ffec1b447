//! The SPIFFE Workload API. Source: `SPIFFE_Workload_API.md` and `SPIFFE_Workload_Endpoint.md`.
//!
//! - Each response holds the caller's full state. The first one comes immediately.

use std::{collections::HashMap, pin::Pin, sync::Arc};

use bytes::Bytes;
use futures_util::{Stream, stream};
use prost_types::{ListValue, Struct, value::Kind};
use proto::spiffe::{
    JwtBundlesRequest, JwtBundlesResponse, Jwtsvid, JwtsvidRequest, JwtsvidResponse, ValidateJwtsvidRequest,
    ValidateJwtsvidResponse, X509BundlesRequest, X509BundlesResponse, X509svid, X509svidRequest, X509svidResponse,
    spiffe_workload_api_server::SpiffeWorkloadApi,
};
use serde_json::{Value, json};
use tls::Svid;
use tonic::{Request, Response, Status};

use super::{
    caller::Caller,
    identities::{CurrentIdentities, Identities, STOPPING},
    jwt_svids::JwtSvids,
};

/// A defence against server-side request forgery: browsers and simple proxies do not send this header.
const SECURITY_HEADER: &str = "workload.spiffe.io";

/// The gRPC service of the SPIFFE Workload API.
pub(super) struct WorkloadApi {
    pub(super) identities: Arc<Identities>,
    pub(super) jwt_svids: Arc<JwtSvids>,
}

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl WorkloadApi {
    /// A response for each change of the caller's identities.
    fn responses<T: 'static, R: 'static>(
        &self,
        request: &Request<T>,
        write: fn(&CurrentIdentities) -> R,
    ) -> Result<Response<Responses<R>>, Status> {
        let identity_watch = self.identities.subscribe(caller(request)?);
        let responses = stream::try_unfold(identity_watch, move |mut identity_watch| async move {
            let current = identity_watch.next().await?;
            Ok(Some((write(&current), identity_watch)))
        });
        Ok(Response::new(Box::pin(responses)))
    }
}

#[tonic::async_trait]
impl SpiffeWorkloadApi for WorkloadApi {
    type FetchX509SVIDStream = Responses<X509svidResponse>;
    type FetchX509BundlesStream = Responses<X509BundlesResponse>;
    type FetchJWTBundlesStream = Responses<JwtBundlesResponse>;

    async fn fetch_x509svid(
        &self,
        request: Request<X509svidRequest>,
    ) -> Result<Response<Self::FetchX509SVIDStream>, Status> {
        self.responses(&request, svids)
    }

    async fn fetch_x509_bundles(
        &self,
        request: Request<X509BundlesRequest>,
    ) -> Result<Response<Self::FetchX509BundlesStream>, Status> {
        self.responses(&request, bundles)
    }

    async fn fetch_jwtsvid(&self, request: Request<JwtsvidRequest>) -> Result<Response<JwtsvidResponse>, Status> {
        let caller = caller(&request)?;
        let JwtsvidRequest { audience, spiffe_id } = request.into_inner();
        if audience.is_empty() {
            return Err(Status::invalid_argument("a JWT-SVID needs an audience"));
        }
        let current = self.identities.subscribe(caller.clone()).next().await?;
        let requested =
            current.svids.iter().map(Svid::id).filter(|id| spiffe_id.is_empty() || id.to_string() == spiffe_id);
        let mut svids = Vec::new();
        for id in requested {
            let svid = self.jwt_svids.issue(id, audience.clone(), &caller).await?;
            svids.push(Jwtsvid { spiffe_id: id.to_string(), svid, hint: String::new() });
        }
        if svids.is_empty() {
            return Err(Status::permission_denied(format!("this workload does not have the identity {spiffe_id}")));
        }
        Ok(Response::new(JwtsvidResponse { svids }))
    }

    async fn fetch_jwt_bundles(
        &self,
        request: Request<JwtBundlesRequest>,
    ) -> Result<Response<Self::FetchJWTBundlesStream>, Status> {
        let current = self.identities.subscribe(caller(&request)?).next().await?;
        let mut keys = self.jwt_svids.keys();
        keys.mark_changed();
        let state = (keys, self.identities.clone(), format!("spiffe://{}", current.bundle.trust_domain()));
        let responses = stream::try_unfold(state, |(mut keys, identities, trust_domain)| async move {
            let known = async {
                loop {
                    keys.changed().await.ok()?;
                    if let Some(keys) = &*keys.borrow_and_update() {
                        return Some(json!(keys).to_string());
                    }
                }
            };
            let keys_now = identities.until_stopping(known).await.ok_or_else(|| Status::unavailable(STOPPING))?;
            let bundles = HashMap::from([(trust_domain.clone(), keys_now.into())]);
            Ok(Some((JwtBundlesResponse { bundles }, (keys, identities, trust_domain))))
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn validate_jwtsvid(
        &self,
        request: Request<ValidateJwtsvidRequest>,
    ) -> Result<Response<ValidateJwtsvidResponse>, Status> {
        let current = self.identities.subscribe(caller(&request)?).next().await?;
        let ValidateJwtsvidRequest { audience, svid } = request.into_inner();
        if audience.is_empty() {
            return Err(Status::invalid_argument("the audience is missing"));
        }
        let (id, claims) = self.jwt_svids.verify(&svid, &audience, current.bundle.trust_domain())?;
        let claims = if let Some(Kind::StructValue(claims)) = value(&claims).kind { Some(claims) } else { None };
        Ok(Response::new(ValidateJwtsvidResponse { spiffe_id: id.to_string(), claims }))
    }
}

/// JSON as a protobuf `Struct`.
fn value(json: &Value) -> prost_types::Value {
    let kind = match json {
        Value::Null => Kind::NullValue(0),
        Value::Bool(value) => Kind::BoolValue(*value),
        Value::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or_default()),
        Value::String(text) => Kind::StringValue(text.clone()),
        Value::Array(list) => Kind::ListValue(ListValue { values: list.iter().map(value).collect() }),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, field)| (name.clone(), value(field))).collect();
            Kind::StructValue(Struct { fields })
        }
    };
    prost_types::Value { kind: Some(kind) }
}

/// The caller, if the request has the SPIFFE security header.
fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    if request.metadata().get(SECURITY_HEADER).is_none_or(|value| value != "true") {
        return Err(Status::invalid_argument(format!("the header {SECURITY_HEADER}: true is missing")));
    }
    super::caller_of(request)
}

fn svids(current: &CurrentIdentities) -> X509svidResponse {
    let roots = concatenated(current.bundle.roots());
    let svids = current.svids.iter().map(|svid| X509svid {
        spiffe_id: svid.id().to_string(),
        x509_svid: concatenated(svid.chain()),
        x509_svid_key: Bytes::copy_from_slice(svid.private_key()),
        bundle: roots.clone(),
        hint: String::new(),
    });
    X509svidResponse { svids: svids.collect(), ..X509svidResponse::default() }
}

fn bundles(current: &CurrentIdentities) -> X509BundlesResponse {
    let trust_domain = format!("spiffe://{}", current.bundle.trust_domain());
    let bundles = HashMap::from([(trust_domain, concatenated(current.bundle.roots()))]);
    X509BundlesResponse { bundles, ..X509BundlesResponse::default() }
}

fn concatenated(certificates: &[impl AsRef<[u8]>]) -> Bytes {
    certificates.iter().flat_map(AsRef::as_ref).copied().collect()
}
