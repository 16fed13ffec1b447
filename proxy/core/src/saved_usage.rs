//! The usage of APIs that a gateway could not report before it exited.
//!
//! Owns: the files `usage-REPORTER.pb` of the state directory.
//!
//! - A file has totals under the ID of the process that counted them. So any process may report it, any number of
//!   times.
//! - A file is deleted only after the control plane has stored all of it.
//! - In a hot restart the old process exits after the new one has started. So a gateway keeps looking for files.

use std::{cmp::Reverse, fs, io, time::Duration};

use agent::StateDir;
use limiter::ROWS_PER_CALL_MAX;
use prost::Message;
use proto::ratelimit::ReportUsageRequest;
use tokio::time::sleep;
use tonic::{Code, Status};

const PREFIX: &str = "usage-";
const SUFFIX: &str = ".pb";
/// The files that wait to be reported. Beyond that, a stopping gateway loses its usage.
const FILES_MAX: usize = 64;
/// The rows of one file, each of about 100 bytes. Beyond that, those with the fewest requests are lost.
const ROWS_MAX: usize = 100_000;
/// The time between two scans of the directory, and between two attempts of a report.
const INTERVAL: Duration = Duration::from_secs(2);

/// Writes the totals to their reporter's file. Without any, it removes that file.
pub(crate) async fn save(dir: &StateDir, mut totals: ReportUsageRequest) {
    if totals.usage.is_empty() {
        // A file that stays is reported again, which changes nothing.
        let _removed = blocking(dir, move |dir| dir.remove(&file_name(totals.reporter))).await;
        return;
    }
    if totals.usage.len() > ROWS_MAX {
        let rows = totals.usage.len() - ROWS_MAX;
        tracing::error!(rows, "too much usage of APIs to save: the smallest rows are missing from the reports");
        totals.usage.sort_unstable_by_key(|row| Reverse(row.requests));
        totals.usage.truncate(ROWS_MAX);
    }
    let written = blocking(dir, move |dir| {
        let own = file_name(totals.reporter);
        if file_names(dir)?.iter().filter(|name| **name != own).count() >= FILES_MAX {
            return Err(io::Error::other(format!("{FILES_MAX} earlier files are not reported yet")));
        }
        dir.write(&own, &totals.encode_to_vec())
    });
    let path = dir.path();
    match written.await {
        Ok(()) => {
            tracing::info!(?path, "saved the unreported usage of APIs for the next gateway with this state directory");
        }
        Err(error) => tracing::error!(?path, %error, "cannot save the usage of APIs: it is missing from the reports"),
    }
}

/// Reports by `call` the files that other processes have left, or leave later. Never returns.
pub(crate) async fn run<Call>(dir: &StateDir, call: impl Fn(ReportUsageRequest) -> Call)
where
    Call: Future<Output = Result<(), Status>>,
{
    let mut has_failed = false;
    loop {
        let reported = report_all(dir, &call).await;
        if let (Err(error), false) = (&reported, has_failed) {
            tracing::warn!(path = ?dir.path(), %error, "cannot report the saved usage of APIs, will try again");
        }
        has_failed = reported.is_err();
        sleep(INTERVAL).await;
    }
}

/// Reports all saved usage files. One file that fails does not block the others.
async fn report_all<Call>(dir: &StateDir, call: &impl Fn(ReportUsageRequest) -> Call) -> io::Result<()>
where
    Call: Future<Output = Result<(), Status>>,
{
    let mut outcome = Ok(());
    let names = blocking(dir, file_names).await?;
    for name in names {
        let handled = match report_file(dir, name.clone(), call).await {
            Ok(()) => blocking(dir, move |dir| dir.remove(&name)).await,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let renamed = dir.path().join(format!("{name}.corrupt"));
                tracing::error!(?renamed, %error, "a file with the usage of APIs is corrupt, renaming it");
                blocking(dir, move |dir| fs::rename(dir.path().join(name), renamed)).await
            }
            Err(error) => Err(error),
        };
        outcome = outcome.and(handled);
    }
    outcome
}

/// Tries until the control plane has stored the file. [`io::ErrorKind::InvalidData`] if it never will.
async fn report_file<Call>(dir: &StateDir, name: String, call: &impl Fn(ReportUsageRequest) -> Call) -> io::Result<()>
where
    Call: Future<Output = Result<(), Status>>,
{
    let ReportUsageRequest { reporter, usage } = blocking(dir, move |dir| load(dir, &name)).await?;
    for rows in usage.chunks(ROWS_PER_CALL_MAX) {
        loop {
            match call(ReportUsageRequest { reporter, usage: rows.to_vec() }).await {
                Ok(()) => break,
                Err(status) if status.code() == Code::InvalidArgument => return Err(corrupt(status.message())),
                Err(status) => tracing::debug!(error = status.message(), "cannot store the saved usage of APIs"),
            }
            sleep(INTERVAL).await;
        }
    }
    Ok(())
}

/// A file that another process has deleted meanwhile has no rows.
fn load(dir: &StateDir, name: &str) -> io::Result<ReportUsageRequest> {
    let Some(bytes) = dir.read(name)? else { return Ok(ReportUsageRequest::default()) };
    let totals = ReportUsageRequest::decode(bytes.as_slice()).map_err(|error| corrupt(&error.to_string()))?;
    // Under another ID, the requests that are stored already would count twice.
    if file_name(totals.reporter) == name { Ok(totals) } else { Err(corrupt("its reporter is not that of its name")) }
}

fn corrupt(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn file_name(reporter: u64) -> String {
    format!("{PREFIX}{reporter:016x}{SUFFIX}")
}

fn file_names(dir: &StateDir) -> io::Result<Vec<String>> {
    let mut names = dir.names()?;
    names.retain(|name| name.starts_with(PREFIX) && name.ends_with(SUFFIX));
    Ok(names)
}

/// Works on the state directory, on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    dir: &StateDir,
    work: impl FnOnce(&StateDir) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let dir = dir.clone();
    tokio::task::spawn_blocking(move || work(&dir)).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use agent::HotRestart;
    use limiter::UsageCounters;
    use parking_lot::Mutex;
    use proto::ratelimit::Usage;
    use types::rate::ApiCall;

    use super::*;

    #[tokio::test]
    async fn saved_usage_is_reported_under_its_old_id_and_a_corrupt_file_is_renamed() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = StateDir::open(root.path(), &HotRestart::default()).expect("opened");
        let counters = UsageCounters::default();
        let call = ApiCall {
            namespace: "shop".into(),
            client: "acme".into(),
            product: "free".into(),
            operation: "list".into(),
        };
        for status in 200..350 {
            counters.count(call.clone(), status);
        }
        let totals = counters.unreported();
        save(&dir, totals.clone()).await;
        dir.write(&file_name(1), b"\xff").expect("written");

        let reports = Mutex::new(Vec::new());
        let control_plane = |report: ReportUsageRequest| {
            assert_eq!(report.reporter, totals.reporter);
            reports.lock().push(report.usage);
            ready(Ok(()))
        };
        report_all(&dir, &control_plane).await.expect("reported");
        assert_eq!(*reports.lock(), [totals.usage[..100].to_vec(), totals.usage[100..].to_vec()]);
        assert!(file_names(&dir).expect("listed").is_empty());
        assert!(root.path().join(file_name(1) + ".corrupt").exists());
    }

    #[tokio::test]
    async fn the_number_of_files_is_bounded() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = StateDir::open(root.path(), &HotRestart::default()).expect("opened");
        for reporter in (0..).take(FILES_MAX + 1) {
            save(&dir, ReportUsageRequest { reporter, usage: vec![Usage::default()] }).await;
        }
        assert_eq!(file_names(&dir).expect("listed").len(), FILES_MAX);
    }
}
