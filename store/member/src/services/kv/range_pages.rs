//! Paginated range reads.
//!
//! - A page has about as many bytes as the longest request. The revision stays readable between pages even if it is
//!   compacted, unless the client takes several minutes.
//! - Permissions are checked at the beginning only, as in etcd.

use store::{Access, KeyValue, PagedRange, Principal, Range};
use tonic::Status;

use crate::core::Core;

/// Runs the sending of pages. An application gets a time limit, because no history is deleted while a read pins its
/// revision.
pub(crate) async fn within_time_limit(
    core: &Core,
    principal: &Principal,
    sending: impl Future<Output = Result<(), Status>>,
) -> Result<(), Status> {
    match principal.service_account() {
        Some(account) => core.application(account)?.deliver_in_time(sending).await?,
        None => sending.await,
    }
}

/// Starts to read a range as `principal`.
pub(crate) fn begin(core: &Core, principal: &Principal, range: Range) -> Result<PagedRange, Status> {
    let begin = move |view: &store::View| {
        let keys = range.keys.clone();
        let authorize_read = |access: &Access<'_>| Ok(access.read(&keys)?);
        view.read_as(principal, authorize_read, |view| Ok(view.paged_range(range)?))
    };
    core.read(begin)
}

/// The next page with at most `keys_max` keys; empty at the end.
pub(crate) async fn next(
    core: &Core,
    principal: &Principal,
    mut pages: PagedRange,
    keys_max: usize,
) -> Result<(PagedRange, Vec<KeyValue>), Status> {
    let bytes_max = core.config.store.request_bytes_max;
    let read = core.scan_as(principal, move |_| {
        let kvs = pages.next_page(keys_max, bytes_max)?;
        Ok((pages, kvs))
    });
    read.await
}

/// The number of keys in the whole range.
pub(crate) async fn count(core: &Core, principal: &Principal, pages: PagedRange) -> Result<i64, Status> {
    core.scan_as(principal, move |_| Ok(pages.count()?.cast_signed())).await
}
