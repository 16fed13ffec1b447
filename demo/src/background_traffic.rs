//! Background traffic, so that the dashboard has something to show.

use std::{net::SocketAddr, time::Duration};

use http::{HeaderMap, HeaderValue, header::COOKIE};
use tokio::time::{MissedTickBehavior, interval};

use super::http::{Call, Client};

/// Time between two requests.
const INTERVAL: Duration = Duration::from_millis(300);
/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// One request in this many is from jason, whom some of the example routes treat in another way.
const JASON: usize = 3;

/// Opens the page repeatedly. Failures are ignored: the dashboard shows them.
pub(super) async fn run(page: SocketAddr) -> anyhow::Result<()> {
    let client = Client::new();
    let host = page.to_string();
    let mut next = interval(INTERVAL);
    next.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for user in (0..JASON).cycle() {
        next.tick().await;
        let cookie = (user == 0).then(|| (COOKIE, HeaderValue::from_static("session=jason")));
        let headers = HeaderMap::from_iter(cookie);
        drop(client.get(Call { to: page, host: &host, path: "/productpage", headers, timeout: TIMEOUT }).await);
    }
    Ok(())
}
