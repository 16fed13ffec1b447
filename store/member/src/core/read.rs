//! Reading what this member has applied.

use std::sync::Arc;

use store::{Access, Failure, Principal, Range, RangeResponse, View};
use tonic::Status;
use types::KeyRange;

use crate::{
    core::Core,
    wire::{
        deadline::Deadline,
        status::{failed, not_confirmed, timed_out},
    },
};

/// Maximum number of keys of a range that is read directly on an async worker thread. Such a read uses only memory, and
/// takes less time than sending the response.
const KEYS_FROM_MEMORY_MAX: usize = 2_000;

impl Core {
    /// Makes the next read linearizable: returns once this member has applied everything that was acknowledged before
    /// the call.
    pub(crate) async fn wait_for_read_index(&self) -> Result<(), Status> {
        self.wait_for_read_index_with_deadline(None).await
    }

    /// Waits for the read index, for a call that is cancelled at its deadline, if it has one.
    pub(crate) async fn wait_for_read_index_with_deadline(&self, deadline: Option<Deadline>) -> Result<(), Status> {
        self.with_request_timeout(deadline, self.raft.read_barrier()).await?.map_err(|error| not_confirmed(&error))
    }

    /// Reads a few keys of the applied state.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&View) -> Result<T, Failure>) -> Result<T, Status> {
        read(&self.view).map_err(|failure| self.failed(&failure))
    }

    /// Runs a read that visits many keys on the blocking pool, within the share of `principal` if that is an
    /// application.
    pub(crate) async fn scan_as<T, F>(&self, principal: &Principal, read: F) -> Result<T, Status>
    where
        T: Send + 'static,
        F: FnOnce(&View) -> Result<T, Failure> + Send + 'static,
    {
        let share = match principal.service_account() {
            Some(account) => Some(self.application(account)?.begin_scan().await),
            None => None,
        };
        let slot = Arc::clone(&self.range_scans).acquire_owned().await.map_err(|_closed| timed_out())?;
        let view = self.view.clone();
        let scan = move || {
            // The scan goes on if its call is cancelled, so the scan holds the permits.
            let _permits = (share, slot);
            read(&view)
        };
        let outcome = self.space.execution_mode().run_blocking(scan).await;
        outcome.map_err(|error| Status::unknown(error.to_string()))?.map_err(|failure| self.failed(&failure))
    }

    /// The status of a read that failed. Stops the member if the reason is a corrupt disk.
    pub(crate) fn failed(&self, failure: &Failure) -> Status {
        self.corruption.check(failure);
        failed(failure)
    }

    /// Reads a range as `principal`. Returns `None` if the response would need more than `bytes_max` bytes of new
    /// memory.
    ///
    /// Reads inline if all of it is in memory, else on the blocking pool.
    pub(crate) async fn read_range(
        &self,
        principal: &Principal,
        range: &Range,
        bytes_max: usize,
    ) -> Result<Option<RangeResponse>, Status> {
        let authorize_read = |access: &Access<'_>| Ok(access.read(&range.keys)?);
        if matches!(range.keys, KeyRange::One(_)) {
            return self
                .read(|view| view.read_as(principal, authorize_read, |view| view.range_within(range, bytes_max)));
        }
        let from_memory =
            self.view.read_as(principal, authorize_read, |view| view.range_from_memory(range, KEYS_FROM_MEMORY_MAX));
        if let Some(response) = from_memory.map_err(|failure| failed(&failure))? {
            return Ok(Some(response));
        }
        let reader = principal.clone();
        let range = range.clone();
        self.scan_as(principal, move |view| {
            let authorize_read = |access: &Access<'_>| Ok(access.read(&range.keys)?);
            view.read_as(&reader, authorize_read, |view| view.range_within(&range, bytes_max))
        })
        .await
    }
}
