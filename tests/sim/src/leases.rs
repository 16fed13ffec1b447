//! Checks that leases expire when no client renews them.

use std::time::Duration;

use client::{Client, Get};
use tokio::time::{Instant, sleep};
use types::LeaseId;

use crate::context::RunContext;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Prefix of all keys with a lease.
pub(crate) const KEYS: &str = "l";

/// Waits until no lease is left. Called after all clients have stopped renewing. Each lease must expire within its
/// limit, counted from now or from the last leader change, and its keys must disappear with it.
///
/// # Errors
/// Describes the lease or key that did not disappear, or why no member could be reached by `deadline`.
pub(crate) async fn wait_until_all_expire(context: &RunContext, deadline: Instant) -> Result<(), String> {
    let client = context.client(0);
    let mut term = 0;
    let mut since = Instant::now();
    loop {
        match left(&client).await {
            Ok(left) if left.leases.is_empty() && left.keys.is_empty() => return Ok(()),
            Ok(left) => {
                if left.term > term {
                    (term, since) = (left.term, Instant::now());
                }
                overdue(context, &left, since.elapsed())?;
            }
            Err(error) if Instant::now() > deadline => return Err(format!("no member lists leases: {error}")),
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The remaining leases and their keys.
struct RemainingLeases {
    /// The leader's term.
    term: u64,
    leases: Vec<LeaseId>,
    /// Each key with its lease, read after `leases`.
    keys: Vec<(String, Option<LeaseId>)>,
}

async fn left(client: &Client) -> Result<RemainingLeases, client::ClientError> {
    let leases = client.leases().await?;
    let keys = client.get(Get::prefix(KEYS)).await?;
    let key = |kv: &client::KeyValue| (String::from_utf8_lossy(&kv.key).into_owned(), kv.lease);
    let term = leases.header.raft_term.max(keys.header.raft_term);
    Ok(RemainingLeases { term, leases: leases.leases, keys: keys.kvs.iter().map(key).collect() })
}

/// Fails if a lease is overdue, `elapsed` after the last renewal.
fn overdue(context: &RunContext, left: &RemainingLeases, elapsed: Duration) -> Result<(), String> {
    let election_timeout = context.plan().election_timeout;
    for &lease in &left.leases {
        let lifetime_max = context.leases().borrow().lifetime_max(lease, election_timeout);
        let lifetime_max = lifetime_max.ok_or_else(|| format!("no client requested the lease {lease}"))?;
        if elapsed > lifetime_max {
            return Err(format!(
                "the unused lease {lease} still exists after {elapsed:?}, instead of {lifetime_max:?}"
            ));
        }
    }
    let outlives = |lease: &Option<LeaseId>| lease.is_none_or(|lease| !left.leases.contains(&lease));
    match left.keys.iter().find(|(_, lease)| outlives(lease)) {
        Some((key, lease)) => Err(format!("{key} still exists after {elapsed:?}, but its lease {lease:?} does not")),
        None => Ok(()),
    }
}
