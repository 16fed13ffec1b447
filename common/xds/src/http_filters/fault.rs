//! The fault injection filter: delays or aborts a percentage of the requests. Source: Envoy's
//! `envoy.filters.http.fault`.

use std::{mem, sync::Arc, time::Duration};

use http::StatusCode;
use proto::{
    envoy::extensions::filters::{
        common::fault::v3::{FaultDelay, fault_delay::FaultDelaySecifier},
        http::fault::v3::{FaultAbort, HttpFault, fault_abort::ErrorType},
    },
    google::protobuf::Any,
};

use super::{Decision, FilterRequest, HttpFilter, LocalReply};
use crate::{
    Flags,
    matcher::{HeaderMatch, Share},
    wire::{Invalid, duration, reject_unread_fields, unpack},
};

#[derive(Debug)]
struct Fault {
    delay: Option<(Share, Duration)>,
    abort: Option<(Share, LocalReply)>,
    /// Only requests that match all of them are affected.
    headers: Vec<HeaderMatch>,
}

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, Invalid> {
    let mut wire: HttpFault = unpack(config)?;
    let fault = Fault {
        delay: wire.delay.take().map(delay).transpose()?,
        abort: wire.abort.take().map(abort).transpose()?,
        headers: mem::take(&mut wire.headers).into_iter().map(HeaderMatch::compile).collect::<Result<_, _>>()?,
    };
    reject_unread_fields(&wire)?;
    Ok(Arc::new(fault))
}

fn delay(mut wire: FaultDelay) -> Result<(Share, Duration), Invalid> {
    let share = Share::compile(wire.percentage.take().ok_or(Invalid::Missing("delay.percentage"))?)?;
    match wire.fault_delay_secifier.take() {
        Some(FaultDelaySecifier::FixedDelay(fixed)) => Ok((share, duration("fixed_delay", fixed)?)),
        _ => Err(Invalid::Unsupported("a fault delay that is not fixed".to_owned())),
    }
}

fn abort(mut wire: FaultAbort) -> Result<(Share, LocalReply), Invalid> {
    let share = Share::compile(wire.percentage.take().ok_or(Invalid::Missing("abort.percentage"))?)?;
    let (status, grpc_status) = match wire.error_type.take() {
        Some(ErrorType::HttpStatus(code)) => {
            let code = u16::try_from(code).map_err(|error| Invalid::bad("http_status", error))?;
            (StatusCode::from_u16(code).map_err(|error| Invalid::bad("http_status", error))?, None)
        }
        Some(ErrorType::GrpcStatus(code)) => (StatusCode::OK, Some(code)),
        _ => return Err(Invalid::Unsupported("a fault abort without a status".to_owned())),
    };
    reject_unread_fields(&wire)?;
    Ok((share, LocalReply { grpc_status, flags: Flags::FAULT, ..LocalReply::new(status, "fault filter abort") }))
}

impl HttpFilter for Fault {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let view = request.view();
        if !self.headers.iter().all(|header| header.matches(&view)) {
            return Decision::Continue;
        }
        let abort = self.abort.as_ref().filter(|(share, _)| share.draw());
        let next = abort.map_or(Decision::Continue, |(_, reply)| Decision::LocalReply(reply.clone()));
        match self.delay.filter(|(share, _)| share.draw()) {
            Some((_, delay)) => Decision::Delay(delay, Box::new(next)),
            None => next,
        }
    }
}
