//! The public keys of issuers that `RequestAuthentication`s name by URL.
//!
//! Owns: the keys in the store under [`KEY_PREFIX`], each named by its URL.
//! In:   the configuration, and the issuers' answers.
//! Out:  a key set of each issuer, which all members read together with the configuration.
//!
//! - Only the leader asks issuers, once for the whole mesh.
//! - A URL cannot reach the server's own host, or the service by which a cloud gives credentials to its machines.
//! - If an issuer does not answer, its last keys stay in use.

mod fetch;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use client::{Client, ClientError, Delete, Put};
use config::{Compiled, Snapshot, key_urls};
use futures_util::{StreamExt, stream};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::Limits;
use fetch::Fetcher;

/// The prefix of all fetched keys in the store. It begins as that of the configuration, so that one watch has both.
const KEY_PREFIX: &str = "/mesh/config-issuer-keys/";

/// How often new URLs are looked for.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after the first failure. Each further failure doubles it.
const RETRY: Duration = Duration::from_secs(2);
/// The most issuers that are asked at the same time.
const PARALLEL: usize = 8;

/// When an issuer is asked next, and how often it has failed since it last answered.
#[derive(Clone, Copy, Debug)]
struct Due {
    at: Instant,
    failures: u32,
}

/// The URL in the key of an entry.
pub(crate) fn url_of_key(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key).ok()?.strip_prefix(KEY_PREFIX)
}

/// Keeps the keys of all issuers in the store up to date until `stop`.
pub(crate) async fn follow(
    client: Client,
    compiled: watch::Receiver<Option<Arc<Compiled>>>,
    limits: Limits,
    stop: CancellationToken,
) {
    stop.run_until_cancelled(run(client, compiled, limits)).await;
}

async fn run(client: Client, compiled: watch::Receiver<Option<Arc<Compiled>>>, limits: Limits) {
    let refresh = limits.issuer_keys_refresh;
    let fetcher = &Fetcher::new(&limits);
    let mut known: BTreeMap<String, Due> = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        let Some(snapshot) = compiled.borrow().as_ref().map(|compiled| compiled.snapshot.clone()) else { continue };
        let urls = key_urls(&snapshot);
        known.retain(|url, _| urls.contains(url));
        let now = Instant::now();
        let due = urls.iter().filter(|url| known.get(*url).is_none_or(|due| due.at <= now)).cloned();
        let due: Vec<_> = due.collect();
        let unused: Vec<_> = snapshot.issuer_keys.keys().filter(|url| !urls.contains(*url)).collect();
        if (due.is_empty() && unused.is_empty()) || !leads(&client).await {
            continue;
        }
        for url in unused {
            if let Err(error) = client.delete(Delete::key(format!("{KEY_PREFIX}{url}"))).await {
                warn!(%url, %error, "cannot remove the keys of an issuer that no policy names");
            }
        }
        let fetch = |url: String| async move { (fetcher.keys(&url).await, url) };
        let mut answers = stream::iter(due).map(fetch).buffer_unordered(PARALLEL);
        while let Some((answer, url)) = answers.next().await {
            let failures = match answer {
                Ok(keys) => match store(&client, &snapshot, &url, keys).await {
                    Ok(()) => 0,
                    Err(error) => {
                        warn!(%url, %error, "cannot store the keys of an issuer, will try again");
                        1
                    }
                },
                Err(error) => {
                    let has_keys = snapshot.issuer_keys.contains_key(&url);
                    let effect = if has_keys { "its last keys stay in use" } else { "its tokens are refused" };
                    warn!(%url, %error, "cannot get the keys of an issuer, {effect}");
                    known.get(&url).map_or(0, |due| due.failures).saturating_add(1)
                }
            };
            let pause = if failures == 0 { refresh } else { RETRY.saturating_mul(1 << failures.min(16)).min(refresh) };
            known.insert(url, Due { at: Instant::now() + pause, failures });
        }
    }
}

/// Whether the client's member leads the cluster.
async fn leads(client: &Client) -> bool {
    client.status().await.is_ok_and(|status| status.leader == status.header.member_id)
}

/// Writes keys to the store if they are new.
async fn store(client: &Client, snapshot: &Snapshot, url: &str, keys: String) -> Result<(), ClientError> {
    if snapshot.issuer_keys.get(url).is_some_and(|stored| **stored == *keys) {
        return Ok(());
    }
    client.put(Put::new(format!("{KEY_PREFIX}{url}"), keys)).await?;
    info!(%url, "the issuer has new keys");
    Ok(())
}
