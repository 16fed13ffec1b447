//! Counts the requests of API clients, until the control plane has stored the counts.
//!
//! A report has the totals of this process, not increments. So it can be retried on any control plane member, and
//! nothing is counted twice.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use proto::ratelimit::{ReportUsageRequest, Usage};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tonic::Status;
use types::rate::ApiCall;

/// The rows of one report.
pub const ROWS_PER_CALL_MAX: usize = 100;
/// The time between two rounds of reports. Each is a write to the store.
const INTERVAL: Duration = Duration::from_secs(1);
/// The reports of one round.
const CALLS_MAX: usize = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const DAY_SECONDS: u64 = 24 * 3_600;

/// Days of Unix time, the call, and the HTTP status.
type RowKey = (u64, ApiCall, u16);

/// The totals of one process. Their number is bounded by the configured clients and operations.
#[derive(Debug)]
pub struct UsageCounters {
    reporter: u64,
    rows: Mutex<Rows>,
    /// Notified when a row becomes unreported.
    changed: Notify,
}

#[derive(Debug, Default)]
struct Rows {
    totals: HashMap<RowKey, Total>,
    /// The rows whose total is not stored, in FIFO order.
    unreported: VecDeque<RowKey>,
    /// The latest day. A clock that steps backwards across midnight must not restart an evicted total.
    today: u64,
}

#[derive(Debug, Default)]
struct Total {
    requests: u64,
    reported: u64,
}

impl Default for UsageCounters {
    fn default() -> Self {
        Self { reporter: rand::random(), rows: Mutex::default(), changed: Notify::new() }
    }
}

impl UsageCounters {
    /// Counts one request.
    pub fn count(&self, call: ApiCall, status: u16) {
        let day = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / DAY_SECONDS;
        let Rows { totals, unreported, today } = &mut *self.rows.lock();
        if day > *today || day + 1 < *today {
            *today = day;
            totals.retain(|_, total| total.requests > total.reported);
        }
        let key = (*today, call, status);
        match totals.get_mut(&key) {
            Some(total) if total.requests > total.reported => total.requests += 1,
            _ => {
                totals.entry(key.clone()).or_default().requests += 1;
                unreported.push_back(key);
                self.changed.notify_one();
            }
        }
    }

    /// Reports by `call` what has changed. Never returns.
    pub async fn run<Call>(&self, call: impl Fn(ReportUsageRequest) -> Call)
    where
        Call: Future<Output = Result<(), Status>>,
    {
        let mut has_failed = false;
        loop {
            if self.rows.lock().unreported.is_empty() {
                self.changed.notified().await;
            }
            sleep(INTERVAL).await;
            let calls = self.rows.lock().unreported.len().div_ceil(ROWS_PER_CALL_MAX).min(CALLS_MAX);
            let reported = async {
                for _ in 0..calls {
                    self.report(&call).await?;
                }
                Ok::<_, Status>(())
            };
            let reported = reported.await;
            if let (Err(status), false) = (&reported, has_failed) {
                tracing::warn!(error = status.message(), "cannot store the usage of APIs, will try again");
            }
            has_failed = reported.is_err();
        }
    }

    /// Reports everything, before the process exits. It times out after `limit`. Returns the number of requests that
    /// are not stored.
    pub async fn flush<Call>(&self, call: impl Fn(ReportUsageRequest) -> Call, limit: Duration) -> u64
    where
        Call: Future<Output = Result<(), Status>>,
    {
        let flushed = async {
            while !self.rows.lock().unreported.is_empty() {
                if self.report(&call).await.is_err() {
                    sleep(INTERVAL / 10).await;
                }
            }
        };
        let _timed_out = timeout(limit, flushed).await;
        self.rows.lock().totals.values().map(|total| total.requests - total.reported).sum()
    }

    /// All totals that are not stored, for another process to report. They may be more than one call takes.
    pub fn unreported(&self) -> ReportUsageRequest {
        let Rows { totals, unreported, .. } = &*self.rows.lock();
        let usage = unreported.iter().filter_map(|key| Some(row(key, totals.get(key)?.requests))).collect();
        ReportUsageRequest { reporter: self.reporter, usage }
    }

    /// Cancel-safe: rows leave the queue only when they are stored.
    async fn report<Call>(&self, call: impl Fn(ReportUsageRequest) -> Call) -> Result<(), Status>
    where
        Call: Future<Output = Result<(), Status>>,
    {
        let batch: HashMap<_, _> = {
            let Rows { totals, unreported, .. } = &*self.rows.lock();
            let next = unreported.iter().take(ROWS_PER_CALL_MAX);
            next.filter_map(|key| Some((key.clone(), totals.get(key)?.requests))).collect()
        };
        if batch.is_empty() {
            return Ok(());
        }
        let usage = batch.iter().map(|(key, requests)| row(key, *requests)).collect();
        let stored = timeout(CALL_TIMEOUT, call(ReportUsageRequest { reporter: self.reporter, usage })).await;
        stored.map_err(|_| Status::deadline_exceeded("the control plane does not respond"))??;
        let Rows { totals, unreported, .. } = &mut *self.rows.lock();
        for key in unreported.drain(..batch.len().min(unreported.len())).collect::<Vec<_>>() {
            let Some(total) = totals.get_mut(&key) else { continue };
            total.reported = total.reported.max(batch.get(&key).copied().unwrap_or_default());
            if total.requests > total.reported {
                unreported.push_back(key);
            }
        }
        Ok(())
    }
}

fn row((day, call, status): &RowKey, requests: u64) -> Usage {
    let mut day = types::rfc3339(SystemTime::UNIX_EPOCH + Duration::from_secs(day * DAY_SECONDS));
    day.truncate("YYYY-MM-DD".len());
    Usage {
        day,
        namespace: call.namespace.to_string(),
        client: call.client.to_string(),
        product: call.product.to_string(),
        operation: call.operation.to_string(),
        status: (*status).into(),
        requests,
    }
}
