//! Deadlines of gRPC calls, from the header `grpc-timeout`.
//!
//! - [`GrpcService`](crate::GrpcService) reads the header once for every call, and cancels the call at its deadline.
//!   That includes streams.
//! - A call that exceeds its deadline is cancelled, as if its client had disconnected. A command that is not in the log
//!   by then is never written. One that is in the log may be applied, so `DeadlineExceeded` means that the write may
//!   have happened.
//! - A call with a deadline has one timer, started when the call first waits. Other waits in the server need no timer
//!   of their own if they would time out later.
//!
//! Source of the header: gRPC over HTTP/2, `PROTOCOL-HTTP2.md`, "Timeout".

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use http::{HeaderMap, HeaderName};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

use crate::wire::status::malformed_timeout;

/// The header.
pub(crate) const HEADER: HeaderName = HeaderName::from_static("grpc-timeout");
const DIGITS_MAX: usize = 8;

/// The deadline of a call. If it is among a request's extensions, the call is cancelled then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline(pub(crate) Instant);

impl Deadline {
    /// Parses the header; `None` if there is none.
    ///
    /// # Errors
    /// If the header is malformed.
    pub(crate) fn of(fields: &HeaderMap) -> Result<Option<Self>, Status> {
        let Some(field) = fields.get(HEADER) else { return Ok(None) };
        let timeout = timeout(field.as_bytes()).ok_or_else(|| malformed_timeout(field.as_bytes()))?;
        Ok(Instant::now().checked_add(timeout).map(Self))
    }
}

/// Parses one to eight digits and a unit.
fn timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if digits.is_empty() || digits.len() > DIGITS_MAX || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let amount = digits.iter().fold(0, |amount, digit| 10 * amount + u64::from(digit - b'0'));
    Some(match unit {
        b'H' => Duration::from_secs(60 * 60 * amount),
        b'M' => Duration::from_secs(60 * amount),
        b'S' => Duration::from_secs(amount),
        b'm' => Duration::from_millis(amount),
        b'u' => Duration::from_micros(amount),
        b'n' => Duration::from_nanos(amount),
        _ => return None,
    })
}

/// The timer of a call.
#[derive(Debug)]
pub(crate) struct Timer {
    deadline: Deadline,
    /// The timer, created when the call first waits. It is boxed, because most calls never need it.
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Timer {
    pub(crate) fn new(deadline: Deadline) -> Self {
        Self { deadline, sleep: None }
    }

    /// Whether the deadline has passed.
    pub(crate) fn has_passed(&self) -> bool {
        self.deadline.0 <= Instant::now()
    }

    /// Ready at the deadline. Poll it when the call has nothing else to do.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let deadline = self.deadline.0;
        self.sleep.get_or_insert_with(|| Box::pin(sleep_until(deadline))).as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use proptest::{collection::vec, prelude::*};
    use tonic::Code;

    use super::*;

    #[test]
    fn a_timeout_has_up_to_eight_digits_and_a_unit() {
        let valid = [
            ("1H", Some(Duration::from_hours(1))),
            ("2M", Some(Duration::from_mins(2))),
            ("3S", Some(Duration::from_secs(3))),
            ("300m", Some(Duration::from_millis(300))),
            ("4999966u", Some(Duration::from_micros(4_999_966))),
            ("0n", Some(Duration::ZERO)),
            ("00000007n", Some(Duration::from_nanos(7))),
            ("99999999H", Some(Duration::from_hours(99_999_999))),
        ];
        let malformed =
            ["", "m", "1", "123", "1s", "1h", "+1S", "-1S", "1.5S", " 1S", "1S ", "1mS", "123456789n", "९S"];
        let malformed = malformed.into_iter().map(|text| (text, None));
        for (text, expected) in valid.into_iter().chain(malformed) {
            assert_eq!(timeout(text.as_bytes()), expected, "{text:?}");
        }
    }

    #[test]
    fn a_malformed_timeout_is_rejected_and_a_missing_one_means_no_deadline() {
        let valid =
            |text: &'static str| Deadline::of(&HeaderMap::from_iter([(HEADER, HeaderValue::from_static(text))]));
        assert_eq!(Deadline::of(&HeaderMap::new()).unwrap(), None);
        let now = Instant::now();
        let soon = valid("3S").unwrap().unwrap().0;
        assert!(now + Duration::from_secs(3) <= soon && soon <= Instant::now() + Duration::from_secs(3));
        let rejected = valid("soon").unwrap_err();
        assert_eq!((rejected.code(), rejected.message()), (Code::Internal, r#"malformed grpc-timeout: "soon""#));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_timeout_or_rejected(text in vec(any::<u8>(), 0..12)) {
            if let Some(timeout) = timeout(&text) {
                prop_assert!(timeout <= Duration::from_hours(99_999_999));
            }
            if let Ok(field) = HeaderValue::from_bytes(&text) {
                let deadline = Deadline::of(&HeaderMap::from_iter([(HEADER, field)]));
                prop_assert_eq!(deadline.is_ok(), timeout(&text).is_some());
            }
        }

        #[test]
        fn the_timeouts_of_clients_are_parsed(amount in 0..100_000_000_u32, unit in 0..6_usize) {
            let seconds = [3600.0, 60.0, 1.0, 1e-3, 1e-6, 1e-9][unit];
            let text = format!("{amount}{}", ["H", "M", "S", "m", "u", "n"][unit]);
            let read = timeout(text.as_bytes()).map(|timeout| timeout.as_secs_f64());
            let expected = f64::from(amount) * seconds;
            prop_assert!(read.is_some_and(|read| (read - expected).abs() <= expected * 1e-9), "{text}");
        }
    }
}
