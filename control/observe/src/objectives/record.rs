//! The persisted state of an SLO.
//!
//! - `/mesh/objectives/NAMESPACE/NAME/hours/HOUR`: the requests of an hour of Unix time.
//! - `/mesh/objectives/NAMESPACE/NAME/state`: what a [`SloRecord`] has.

use std::{collections::BTreeMap, iter::once};

use client::{Client, ClientError, Comparison, Delete, Get, Op};
use resources::kinds::objective::{Sli, SloSettings};
use serde::{Deserialize, Serialize};
use types::KeyRange;

use super::{sli::SliCounts, sums::RequestSums};

const PREFIX: &str = "/mesh/objectives/";
/// Maximum number of operations in one transaction.
const TXN_OPS_MAX: usize = 100;

/// The state of an SLO, besides its counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SloRecord {
    /// The service and the SLI that the counts are of.
    pub(super) counted: String,
    pub(super) state: String,
}

/// The counts of an hour.
#[derive(Serialize, Deserialize)]
struct HourlyCounts {
    #[serde(flatten)]
    counts: SliCounts,
    /// The first minute of Unix time that is not in it.
    until: u64,
}

/// The identity of the SLI. Counts of another SLI are deleted, so this text must never change.
pub(super) fn sli_identity(settings: &SloSettings) -> String {
    match settings.sli {
        Sli::Availability => format!("{} availability", settings.host),
        Sli::Latency(limit) => format!("{} latency {}us", settings.host, limit.as_micros()),
    }
}

fn prefix((namespace, name): &(String, String)) -> String {
    format!("{PREFIX}{namespace}/{name}/")
}

fn hour_key(id: &(String, String), hour: u64) -> String {
    format!("{}hours/{hour:010}", prefix(id))
}

/// Reads what is stored of an SLO.
pub(super) async fn read(
    store: &Client,
    fence: &Comparison,
    id: &(String, String),
    settings: &SloSettings,
) -> Result<(SloRecord, RequestSums), ClientError> {
    let found = store.get(Get::prefix(prefix(id))).await?;
    let mut record = SloRecord::default();
    let mut hours = BTreeMap::new();
    let mut until = 0;
    for kv in &found.kvs {
        let name = std::str::from_utf8(&kv.key).ok().and_then(|key| key.rsplit('/').next()).unwrap_or_default();
        if let Ok(hour) = name.parse::<u64>() {
            if let Ok(stored) = serde_json::from_slice::<HourlyCounts>(&kv.value) {
                hours.insert(hour, stored.counts);
                until = until.max(stored.until);
            }
        } else if let Ok(stored) = serde_json::from_slice(&kv.value) {
            record = stored;
        }
    }
    let wanted = sli_identity(settings);
    if record.counted == wanted {
        return Ok((record, RequestSums::stored(hours, until)));
    }
    store.write_fenced(fence, vec![Op::Delete(Delete::new(KeyRange::prefix(prefix(id))))]).await?;
    Ok((SloRecord { counted: wanted, ..SloRecord::default() }, RequestSums::default()))
}

/// Writes the state and the changed hours, and removes those that are older than the window.
pub(super) async fn write(
    store: &Client,
    fence: &Comparison,
    id: &(String, String),
    record: &SloRecord,
    sums: &mut RequestSums,
) -> Result<(), ClientError> {
    let text = |value: serde_json::Result<Vec<u8>>| value.expect("numbers and strings are written as JSON");
    let mut ops = vec![Op::put(format!("{}state", prefix(id)), text(serde_json::to_vec(record)))];
    for (hour, counts) in sums.unsaved() {
        ops.push(Op::put(
            hour_key(id, hour),
            text(serde_json::to_vec(&HourlyCounts { counts, until: sums.open_from() })),
        ));
    }
    if let Some(first) = sums.first_hour() {
        let old = KeyRange::Between(hour_key(id, 0).into(), hour_key(id, first).into());
        ops.push(Op::Delete(Delete::new(old)));
    }
    store.write_fenced(fence, ops).await?;
    sums.saved();
    Ok(())
}

/// Deletes what is stored of all SLOs but `kept`.
pub(super) async fn delete_others(
    store: &Client,
    fence: &Comparison,
    kept: &[(String, String)],
) -> Result<(), ClientError> {
    for ranges in ranges_of_others(kept).chunks(TXN_OPS_MAX) {
        store.write_fenced(fence, ranges.iter().cloned().map(Delete::new).map(Op::Delete).collect()).await?;
    }
    Ok(())
}

/// The gaps between the keys of `kept`. Deleting them needs no list of the keys, of which each SLO has hundreds.
fn ranges_of_others(kept: &[(String, String)]) -> Vec<KeyRange> {
    // The end of a prefix's range replaces its final slash by `0`, which is the next character in ASCII.
    let end_of = |prefix: &str| format!("{}0", &prefix[..prefix.len() - 1]);
    let mut prefixes: Vec<_> = kept.iter().map(prefix).collect();
    prefixes.sort();
    let starts = once(PREFIX.to_owned()).chain(prefixes.iter().map(|prefix| end_of(prefix)));
    let ends = prefixes.iter().cloned().chain(once(end_of(PREFIX)));
    starts.zip(ends).map(|(start, end)| KeyRange::Between(start.into(), end.into())).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_stored_identity_is_spelled_out() {
        let identity =
            |sli| sli_identity(&SloSettings { host: "orders".into(), sli, target: 0.99, window: Duration::ZERO });
        assert_eq!(identity(Sli::Availability), "orders availability");
        assert_eq!(identity(Sli::Latency(Duration::from_millis(300))), "orders latency 300000us");
    }

    #[test]
    fn only_the_keys_of_deleted_slos_are_deleted() {
        let ranges = ranges_of_others(&["a", "a-b", "c"].map(|name| ("shop".to_owned(), name.to_owned())));
        for (key, is_deleted) in [
            ("/mesh/objectives/shop/a/state", false),
            ("/mesh/objectives/shop/a-b/hours/0000000001", false),
            ("/mesh/objectives/shop/c/state", false),
            ("/mesh/objectives-member/1", false),
            ("/mesh/objectives/other/a/state", true),
            ("/mesh/objectives/shop/a0/state", true),
            ("/mesh/objectives/shop/b/state", true),
            ("/mesh/objectives/shop/d/state", true),
        ] {
            assert_eq!(ranges.iter().any(|range| range.contains(key.as_bytes())), is_deleted, "{key}");
        }
    }
}
