//! Connects to whichever of several servers accepts first. Source: Happy Eyeballs, RFC 8305, section 5.

use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;

/// The next server is tried after this time, while the attempts before it continue.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Tries `servers` in their order: the next one after a failure, or after 250 ms. The first success cancels all other
/// attempts.
///
/// # Errors
/// The errors of all attempts, in the order in which they failed.
pub async fn happy_eyeballs<S, T, E, F>(servers: Vec<S>, connect: impl Fn(S) -> F) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut waiting = servers.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        running.extend(waiting.next().map(&connect));
        tokio::select! {
            outcome = running.next() => match outcome {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(failure)) => failures.push(failure),
                None => return Err(failures),
            },
            () = sleep(ATTEMPT_DELAY), if waiting.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    async fn connect(server: &'static str) -> Result<&'static str, &'static str> {
        match server {
            "silent" => std::future::pending().await,
            "up" => Ok(server),
            _ => Err(server),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_unresponsive_server_delays_the_next() {
        let started = Instant::now();
        assert_eq!(happy_eyeballs(vec!["down", "silent", "down", "up"], connect).await, Ok("up"));
        assert_eq!(started.elapsed(), ATTEMPT_DELAY);
        assert_eq!(happy_eyeballs(vec!["down", "gone"], connect).await, Err(vec!["down", "gone"]));
        assert_eq!(happy_eyeballs(Vec::new(), connect).await, Err(Vec::new()));
    }
}
