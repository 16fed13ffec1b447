//! Fault injection: delays and aborts.

use proto::envoy::{
    extensions::filters::{
        common::fault::v3::{FaultDelay, fault_delay::FaultDelaySecifier},
        http::fault::v3::{FaultAbort, HttpFault, fault_abort::ErrorType},
    },
    r#type::v3::{FractionalPercent, fractional_percent::DenominatorType},
};
use resources::kinds::virtual_service::grpc_status;

use crate::compile::wire::duration;

/// The configuration of a route for the fault filter.
pub(crate) fn fault_filter(fault: &resources::kinds::virtual_service::HttpFault) -> HttpFault {
    HttpFault { delay: fault.delay.as_ref().map(delay), abort: fault.abort.as_ref().map(abort), ..Default::default() }
}

fn delay(delay: &resources::kinds::virtual_service::FaultDelay) -> FaultDelay {
    let percent = delay.percentage.as_ref().map_or(f64::from(delay.percent), |percentage| percentage.value);
    FaultDelay {
        percentage: Some(fractional_percent(percent)),
        fault_delay_secifier: delay.fixed_delay.map(|value| FaultDelaySecifier::FixedDelay(duration(value.0))),
    }
}

fn abort(abort: &resources::kinds::virtual_service::FaultAbort) -> FaultAbort {
    let percent = abort.percentage.as_ref().map_or(0.0, |percentage| percentage.value);
    let grpc = abort.grpc_status.as_deref().and_then(grpc_status).map(ErrorType::GrpcStatus);
    FaultAbort {
        percentage: Some(fractional_percent(percent)),
        error_type: abort.http_status.map(ErrorType::HttpStatus).or(grpc),
        ..Default::default()
    }
}

/// A percentage with four decimals, the most that Envoy can express.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "percentages are validated to be 0 to 100")]
pub(super) fn fractional_percent(percent: f64) -> FractionalPercent {
    let numerator = (percent.clamp(0.0, 100.0) * 10_000.0).round() as u32;
    FractionalPercent { numerator, denominator: DenominatorType::Million.into() }
}
