//! The usage of APIs in the store.
//!
//! - A key is `PREFIX/DAY/NAMESPACE/CLIENT/PRODUCT/STATUS/REPORTER/OPERATION`. Its value is the reporter's total, with
//!   leading zeros.
//! - A total is monotonic, so a duplicate or late report changes nothing.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use chrono::{DateTime, NaiveDate, Utc};
use client::{Client, Compare, CompareResult, Delete, Get, Op, Txn};
use limiter::ROWS_PER_CALL_MAX;
use proto::ratelimit::{GetUsageRequest, GetUsageResponse, ReportUsageRequest, Usage};
use resources::kinds::api::OPERATION_NAME_BYTES_MAX;
use tokio::time::sleep;
use tonic::Status;
use types::KeyRange;

use crate::scan;

const PREFIX: &str = "/mesh/api-usage/";
const FIELDS: [&str; 5] = ["day", "client", "product", "operation", "status"];
/// Maximum number of rows in one response.
const ROWS_MAX: usize = 20_000;
/// What a row takes in the store, without its names.
const ROW_BYTES: usize = 100;
const FIRST_EXPIRY: Duration = Duration::from_mins(1);
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);

fn parse_day(field: &str, text: &str) -> Result<NaiveDate, Status> {
    let day = text.parse().ok().filter(|day: &NaiveDate| text.len() == "YYYY-MM-DD".len() && day.to_string() == text);
    day.ok_or_else(|| Status::invalid_argument(format!("{field} is not a date: write it as YYYY-MM-DD")))
}

/// Checks that a gateway's report is small. Drops the rows of future days, which would not expire. Returns about how
/// many bytes the rest takes.
pub(crate) fn validate(report: &mut ReportUsageRequest) -> Result<u64, Status> {
    if report.usage.len() > ROWS_PER_CALL_MAX {
        return Err(Status::invalid_argument(format!("a report has at most {ROWS_PER_CALL_MAX} rows")));
    }
    let today = DateTime::<Utc>::from(SystemTime::now()).date_naive();
    report.usage.retain(|row| parse_day("day", &row.day).is_ok_and(|day| (day - today).num_days() <= 1));
    let mut bytes = 0;
    for row in &report.usage {
        let is_text = |text: &String| text.len() <= OPERATION_NAME_BYTES_MAX && !text.contains(char::is_control);
        let names = [&row.namespace, &row.client, &row.product];
        if !names.iter().all(|name| is_text(name) && !name.contains('/'))
            || !is_text(&row.operation)
            || row.status > 999
        {
            return Err(Status::invalid_argument("a row has an invalid name or status"));
        }
        bytes += ROW_BYTES + row.operation.len() + names.iter().map(|name| name.len()).sum::<usize>();
    }
    Ok(bytes as u64)
}

/// Stores the totals of a report that are higher than the stored ones.
pub(crate) async fn write(store: &Client, report: ReportUsageRequest) -> Result<(), Status> {
    let put = |Usage { day, namespace, client, product, operation, status, requests }| {
        let key = format!("{PREFIX}{day}/{namespace}/{client}/{product}/{status}/{:016x}/{operation}", report.reporter);
        let total = format!("{requests:020}");
        // The write is in the `else` branch, because a comparison with the value of a missing key is false.
        let is_stale = Compare::value(key.clone()).is(CompareResult::Greater, total.clone());
        Op::Txn(Txn::new().when(is_stale).otherwise(Op::put(key, total)))
    };
    let txn = report.usage.into_iter().map(put).fold(Txn::new(), Txn::then);
    store.txn(txn).await.map(drop).map_err(|error| Status::unavailable(error.to_string()))
}

/// Sums the stored usage.
///
/// # Errors
/// `InvalidArgument` for a malformed request, `OutOfRange` for too many rows, and `Unavailable` if the store is.
pub async fn read_usage(
    store: &Client,
    request: &GetUsageRequest,
    visible: &control::Namespaces,
) -> Result<GetUsageResponse, Status> {
    if parse_day("from", &request.from)? > parse_day("to", &request.to)? {
        return Err(Status::invalid_argument("the first day is after the last"));
    }
    if let Some(unknown) = request.by.iter().find(|field| !FIELDS.contains(&field.as_str())) {
        return Err(Status::invalid_argument(format!("usage has no field {unknown:?}: use {}", FIELDS.join(", "))));
    }
    let [by_day, by_client, by_product, by_operation, by_status] =
        FIELDS.map(|field| request.by.iter().any(|by| by == field));
    let mut sums = BTreeMap::<([String; 5], u32), u64>::new();
    let add = |key: &str, value: &[u8]| {
        let parts: Vec<_> = key.strip_prefix(PREFIX).unwrap_or_default().splitn(7, '/').collect();
        let [day, namespace, client, product, status, _reporter, operation] = parts[..] else { return };
        if sums.len() > ROWS_MAX
            || !visible.contains(namespace)
            || !(request.namespace.is_empty() || request.namespace == namespace)
        {
            return;
        }
        let kept = |text: &str, is_kept: bool| if is_kept { text.to_owned() } else { String::new() };
        let names = [
            (day, by_day),
            (namespace, by_client || by_product),
            (client, by_client),
            (product, by_product),
            (operation, by_operation),
        ];
        let status: u32 = kept(status, by_status).parse().unwrap_or_default();
        let sum = sums.entry((names.map(|(text, is_kept)| kept(text, is_kept)), status)).or_default();
        *sum = sum.saturating_add(String::from_utf8_lossy(value).parse().unwrap_or_default());
    };
    // The range ends after all keys of the last day, because `0` is the character after `/`.
    let scanned = scan(store, format!("{PREFIX}{}/", request.from), format!("{PREFIX}{}0", request.to), add).await;
    scanned.map_err(|error| Status::unavailable(error.to_string()))?;
    if sums.len() > ROWS_MAX {
        return Err(Status::out_of_range(format!(
            "more than {ROWS_MAX} rows: choose fewer days or fields, or one namespace"
        )));
    }
    let row = |(([day, namespace, client, product, operation], status), requests): (([String; 5], u32), u64)| Usage {
        day,
        namespace,
        client,
        product,
        operation,
        status,
        requests,
    };
    Ok(GetUsageResponse { usage: sums.into_iter().map(row).collect() })
}

/// Deletes the days before `retention`. Every member does, since that is idempotent. Never returns.
pub(crate) async fn expire(store: &Client, retention: Duration) {
    for delay in [FIRST_EXPIRY].into_iter().chain(std::iter::repeat(EXPIRY_INTERVAL)) {
        sleep(delay).await;
        let oldest = SystemTime::now().checked_sub(retention).unwrap_or(SystemTime::UNIX_EPOCH);
        let end = format!("{PREFIX}{}", DateTime::<Utc>::from(oldest.max(SystemTime::UNIX_EPOCH)).date_naive());
        let range = KeyRange::Between(PREFIX.into(), end.into());
        let deleted = async {
            // A read first, so that an idle mesh causes no write.
            if store.get(Get { count_only: true, ..Get::new(range.clone()) }).await?.count > 0 {
                store.delete(Delete::new(range)).await?;
            }
            Ok::<_, client::ClientError>(())
        };
        if let Err(error) = deleted.await {
            tracing::warn!(%error, "cannot delete the expired usage of APIs, will retry");
        }
    }
}
