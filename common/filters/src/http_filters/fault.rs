//! The fault injection filter: delays or aborts a percentage of the requests. Source: Envoy's
//! `envoy.filters.http.fault`.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use proto::{
    envoy::extensions::filters::{
        common::fault::v3::{FaultDelay, fault_delay::FaultDelaySecifier},
        http::fault::v3::{FaultAbort, HttpFault, fault_abort::ErrorType},
    },
    google::protobuf::Any,
    mesh::Outcome,
};

use super::{Decision, FilterRequest, HttpFilter, LocalReply};
use crate::{
    ResponseFlags,
    matcher::{Fraction, HeaderMatch},
    protobuf::{XdsError, duration, reject_unread_fields, status_code, take_all, unpack},
};

#[derive(Debug)]
struct Fault {
    delay: Option<(Fraction, Duration)>,
    abort: Option<(Fraction, LocalReply)>,
    /// Header matchers. Only requests that match all of them get a fault.
    headers: Vec<HeaderMatch>,
}

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let mut wire: HttpFault = unpack(config)?;
    let fault = Fault {
        delay: wire.delay.take().map(delay).transpose()?,
        abort: wire.abort.take().map(abort).transpose()?,
        headers: take_all(&mut wire.headers, HeaderMatch::compile)?,
    };
    reject_unread_fields(&wire)?;
    Ok(Arc::new(fault))
}

fn delay(mut wire: FaultDelay) -> Result<(Fraction, Duration), XdsError> {
    let fraction = Fraction::compile(wire.percentage.take().ok_or(XdsError::Missing("delay.percentage"))?)?;
    match wire.fault_delay_secifier.take() {
        Some(FaultDelaySecifier::FixedDelay(fixed)) => Ok((fraction, duration("fixed_delay", fixed)?)),
        _ => Err(XdsError::Unsupported("a fault delay that is not fixed".to_owned())),
    }
}

fn abort(mut wire: FaultAbort) -> Result<(Fraction, LocalReply), XdsError> {
    let fraction = Fraction::compile(wire.percentage.take().ok_or(XdsError::Missing("abort.percentage"))?)?;
    let (status, grpc_status) = match wire.error_type.take() {
        Some(ErrorType::HttpStatus(code)) => (status_code("http_status", code)?, None),
        Some(ErrorType::GrpcStatus(code)) => (StatusCode::OK, Some(code)),
        _ => return Err(XdsError::Unsupported("a fault abort without a status".to_owned())),
    };
    reject_unread_fields(&wire)?;
    Ok((
        fraction,
        LocalReply {
            grpc_status,
            flags: ResponseFlags::FAULT_INJECTED,
            ..LocalReply::new(Outcome::Aborted, status, "fault filter abort")
        },
    ))
}

impl HttpFilter for Fault {
    fn injected_abort(&self) -> Option<&(Fraction, LocalReply)> {
        self.abort.as_ref().filter(|(fraction, _)| fraction.as_percent() > 0.0)
    }

    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        if !self.headers.iter().all(|header| header.matches(&request.view())) {
            return Decision::Continue;
        }
        let abort = self.abort.as_ref().filter(|(fraction, _)| fraction.sample());
        let next = abort.map_or(Decision::Continue, |(_, reply)| Decision::LocalReply(reply.clone()));
        match self.delay.filter(|(fraction, _)| fraction.sample()) {
            Some((_, delay)) => Decision::Delay(delay, Box::new(next)),
            None => next,
        }
    }
}
