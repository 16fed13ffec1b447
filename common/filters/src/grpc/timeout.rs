//! The header `grpc-timeout`, by which a client propagates its deadline. Source: gRPC's `PROTOCOL-HTTP2.md`.

use std::time::Duration;

use message::{Headers, known::GRPC_TIMEOUT};

const DIGITS_MAX: usize = 8;
/// `grpc-timeout` is reduced only if a call has spent at least this long in the proxy. A shorter delay is not worth
/// rewriting the header.
const DELAY_MIN: Duration = Duration::from_millis(10);

/// The client's timeout. `None` without a valid header.
pub fn parse(headers: &Headers) -> Option<Duration> {
    let (unit, digits) = headers.get(GRPC_TIMEOUT)?.split_last()?;
    let number: u64 = str::from_utf8(digits).ok().filter(|_| digits.len() <= DIGITS_MAX)?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_hours(number),
        b'M' => Duration::from_mins(number),
        b'S' => Duration::from_secs(number),
        b'm' => Duration::from_millis(number),
        b'u' => Duration::from_micros(number),
        b'n' => Duration::from_nanos(number),
        _ => return None,
    })
}

/// Subtracts the time that a call has spent in the proxy.
pub fn subtract(headers: &mut Headers, spent: Duration) {
    let Some(allowed) = (spent >= DELAY_MIN).then(|| parse(headers)).flatten() else { return };
    let left = format!("{}m", allowed.saturating_sub(spent).as_millis());
    // A deadline that is more than a day away is not changed.
    if left.len() <= DIGITS_MAX + 1 {
        headers.insert(GRPC_TIMEOUT, left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_gets_the_remaining_timeout() {
        for (sent, forwarded) in
            [("30S", "25000m"), ("300m", "0m"), ("99999999H", "99999999H"), ("123456789S", "123456789S"), ("S", "S")]
        {
            let mut headers = Headers::from_iter([(GRPC_TIMEOUT, sent)]);
            subtract(&mut headers, Duration::from_secs(5));
            assert_eq!(headers.get_str(GRPC_TIMEOUT), Some(forwarded));
        }
    }
}
