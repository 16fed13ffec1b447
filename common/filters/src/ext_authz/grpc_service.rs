//! The protocol of a gRPC authorization service: `envoy.service.auth.v3.Authorization`.

use std::{mem, time::Duration};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Version,
    header::{CONTENT_TYPE, HOST, TE},
};
use proto::envoy::{
    config::core::v3::{
        GrpcService as WireService, grpc_service::TargetSpecifier, header_value_option::HeaderAppendAction,
    },
    service::auth::v3::{
        AttributeContext, CheckRequest, CheckResponse, DeniedHttpResponse, OkHttpResponse, check_response::HttpResponse,
    },
};

use super::{
    AuthzCluster, AuthzError, AuthzResponse,
    check_result::{self, CheckMutations, CheckResult, Header},
};
use crate::{
    grpc,
    protobuf::{XdsError, optional_duration, reject_unread_fields},
};

const CHECK: &str = "/envoy.service.auth.v3.Authorization/Check";
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The largest value of the `grpc-timeout` header, in milliseconds.
const TIMEOUT_MAX: u128 = 99_999_999;

#[derive(Debug)]
pub(super) struct GrpcService {
    authority: HeaderValue,
}

impl GrpcService {
    pub(super) fn compile(mut wire: WireService) -> Result<(Self, AuthzCluster), XdsError> {
        let timeout = optional_duration("timeout", wire.timeout.take())?;
        let Some(TargetSpecifier::EnvoyGrpc(mut target)) = wire.target_specifier.take() else {
            return Err(XdsError::Unsupported("a GrpcService other than envoy_grpc".to_owned()));
        };
        reject_unread_fields(&wire)?;
        let cluster = mem::take(&mut target.cluster_name);
        let authority = mem::take(&mut target.authority);
        reject_unread_fields(&target)?;
        let authority = if authority.is_empty() { &cluster } else { &authority };
        let authority = HeaderValue::try_from(authority).map_err(|error| XdsError::invalid("authority", error))?;
        Ok((Self { authority }, AuthzCluster { name: cluster.into(), timeout }))
    }

    pub(super) fn check_request(&self, attributes: AttributeContext, timeout: Option<Duration>) -> Request<Bytes> {
        let mut request = Request::new(grpc::frame(&CheckRequest { attributes: Some(attributes) }));
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = http::Uri::from_static(CHECK);
        *request.version_mut() = Version::HTTP_2;
        let headers = request.headers_mut();
        headers.insert(HOST, self.authority.clone());
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        if let Some(timeout) = timeout
            && let Ok(timeout) = HeaderValue::try_from(format!("{}m", timeout.as_millis().min(TIMEOUT_MAX)))
        {
            headers.insert(GRPC_TIMEOUT, timeout);
        }
        request
    }
}

/// Parses a check response.
pub(super) fn check_result(check_response: &AuthzResponse) -> Result<CheckResult, AuthzError> {
    let status = check_response.trailers.get("grpc-status").or_else(|| check_response.headers.get("grpc-status"));
    if check_response.status != StatusCode::OK || status.is_none_or(|status| status != "0") {
        let status =
            status.map_or(check_response.status.as_str().into(), |status| String::from_utf8_lossy(status.as_bytes()));
        return Err(AuthzError::Unavailable(format!("the authorization service responded with status {status}")));
    }
    let response: CheckResponse =
        grpc::message(&check_response.body).ok_or_else(|| AuthzError::Unavailable("malformed".to_owned()))?;
    let code = response.status.map_or(0, |status| status.code);
    match response.http_response {
        Some(HttpResponse::OkResponse(ok)) if code == 0 => Ok(CheckResult::Allowed(Box::new(allowed(ok)?))),
        _ if code == 0 => Ok(CheckResult::Allowed(Box::default())),
        Some(HttpResponse::ErrorResponse(_)) => {
            Err(AuthzError::Unavailable("the authorization service reported an error".to_owned()))
        }
        Some(HttpResponse::DeniedResponse(denied)) => Ok(self::denied(denied)?),
        _ => Ok(denied(DeniedHttpResponse::default())?),
    }
}

fn allowed(response: OkHttpResponse) -> Result<CheckMutations, XdsError> {
    let mut mutations = CheckMutations::default();
    for option in response.headers {
        let Header { name, value, append, action } = check_result::header(option)?;
        match (append, action) {
            (Some(true), _) => mutations.join(&name, &value)?,
            // As in Envoy, the client's own value is replaced unless the service requests otherwise.
            (Some(false), _) | (None, HeaderAppendAction::AppendIfExistsOrAdd) => {
                mutations.set(&name, &value, HeaderAppendAction::OverwriteIfExistsOrAdd)?;
            }
            (None, action) => mutations.set(&name, &value, action)?,
        }
    }
    for option in response.response_headers_to_add {
        let Header { name, value, append, action } = check_result::header(option)?;
        let action = match append {
            Some(true) => HeaderAppendAction::AppendIfExistsOrAdd,
            Some(false) => HeaderAppendAction::OverwriteIfExistsOrAdd,
            None => action,
        };
        mutations.response.add(&name, &value, action)?;
    }
    response.headers_to_remove.iter().try_for_each(|name| mutations.remove(name))?;
    for parameter in response.query_parameters_to_set {
        mutations.set_parameter(parameter.key, &parameter.value);
    }
    response.query_parameters_to_remove.into_iter().for_each(|name| mutations.remove_parameter(name));
    Ok(mutations)
}

fn denied(response: DeniedHttpResponse) -> Result<CheckResult, XdsError> {
    let code = response.status.map_or(0, |status| status.code);
    let code = u16::try_from(code).ok().filter(|code| *code != 0).unwrap_or(StatusCode::FORBIDDEN.as_u16());
    let status = StatusCode::from_u16(code).ok().filter(|status| !status.is_informational());
    let mut headers = HeaderMap::new();
    for option in response.headers {
        let Header { name, value, .. } = check_result::header(option)?;
        check_result::append(&mut headers, &name, &value)?;
    }
    let status = status.ok_or_else(|| XdsError::invalid("status", code))?;
    Ok(CheckResult::Denied { status, headers, body: response.body.into_bytes() })
}
