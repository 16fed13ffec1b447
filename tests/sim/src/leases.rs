//! Checks that leases expire when no client renews them.

use std::time::Duration;

use client::{Client, Get};
use tokio::time::{Instant, sleep};
use types::LeaseId;

use crate::context::RunContext;

const PAUSE: Duration = Duration::from_millis(50);
/// Prefix of all keys with a lease.
pub(crate) const KEYS: &str = "l";

/// Waits until no lease is left. Called after all clients have stopped renewing. Each lease must expire within its
/// limit, counted from now or from the last change of leaders, and its keys must disappear with it.
///
/// # Errors
/// Describes the lease or key that did not disappear, or why no member could be reached by `until`.
pub(crate) async fn wait_until_all_expire(context: &RunContext, until: Instant) -> Result<(), String> {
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
            Err(error) if Instant::now() > until => return Err(format!("no member lists leases: {error}")),
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }
}

/// The remaining leases and their keys.
struct Left {
    /// The leader's term.
    term: u64,
    leases: Vec<LeaseId>,
    /// Each key with its lease, read after `leases`.
    keys: Vec<(String, Option<LeaseId>)>,
}

async fn left(client: &Client) -> Result<Left, client::ClientError> {
    let leases = client.leases().await?;
    let keys = client.get(Get::prefix(KEYS)).await?;
    let key = |kv: &client::KeyValue| (String::from_utf8_lossy(&kv.key).into_owned(), kv.lease);
    let term = leases.header.raft_term.max(keys.header.raft_term);
    Ok(Left { term, leases: leases.leases, keys: keys.kvs.iter().map(key).collect() })
}

/// Fails if a lease is overdue, `spent` after the last renewal.
fn overdue(context: &RunContext, left: &Left, spent: Duration) -> Result<(), String> {
    let election_timeout = context.plan().election_timeout;
    for &lease in &left.leases {
        let stays = context.leases().borrow().stays(lease, election_timeout);
        let stays = stays.ok_or_else(|| format!("no client requested the lease {lease}"))?;
        if spent > stays {
            return Err(format!("the unused lease {lease} still exists after {spent:?}, instead of {stays:?}"));
        }
    }
    let outlives = |lease: &Option<LeaseId>| lease.is_none_or(|lease| !left.leases.contains(&lease));
    match left.keys.iter().find(|(_, lease)| outlives(lease)) {
        Some((key, lease)) => Err(format!("{key} still exists after {spent:?}, but its lease {lease:?} does not")),
        None => Ok(()),
    }
}
