//! Saves the traffic history and the last uses of ports, and replicates both between members.
//!
//! - Each member pulls the segments that it lacks from all others, those of its own and of lost origins too. So a new
//!   member gets the whole history, and a corrupt file is restored.
//! - A failure is logged when it begins, and the work is retried. It never stops the member.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use bytes::Bytes;
use net::call_error;
use proto::mesh::{
    GetSegmentRequest, GetSegmentResponse, ListSegmentsRequest, ListSegmentsResponse, ObserveRequest,
    observe_client::ObserveClient,
};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tonic::{Code, Status};
use tracing::{info, warn};

use crate::{
    Observer,
    cluster::MemberQueryError,
    history::{Archive, Inventory, LAST_USES_FILE, SegmentName, file},
    last_uses::UseTable,
    report::unix_time,
};

/// The shortest interval between two saves, so that a limit of 0 causes no busy loop.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The whole table of last uses is copied and written, so that happens less often than for the traffic.
const LAST_USES_INTERVAL: Duration = Duration::from_mins(1);

/// Why a segment was not copied.
#[derive(Debug, thiserror::Error)]
enum ReplicationError {
    #[error("the member {0}")]
    Member(#[from] MemberQueryError),
    #[error("cannot get {0}: {problem}", problem = call_error(.1))]
    Rejected(SegmentName, Box<Status>),
    #[error("cannot store {0}: {1}")]
    Disk(SegmentName, #[source] io::Error),
}

/// Saves the closed buckets, rolls them up, and deletes what has expired. Runs until dropped.
pub(crate) async fn save(observe: Arc<Observer>) {
    let mut was_failing = false;
    loop {
        sleep(observe.limits.history_save_interval.max(INTERVAL_MIN)).await;
        let now = unix_time().as_secs();
        let (buckets, until) = observe.history.lock().closed_buckets(now);
        let saved = observe.on_disk(move |archive| {
            let written = archive.save(&buckets).and_then(|()| archive.roll_up(until));
            written.and(archive.prune(now))
        });
        let saved = saved.await;
        match &saved {
            Err(error) if !was_failing => warn!(%error, "cannot save the traffic history, will retry"),
            Ok(()) if was_failing => info!("saving the traffic history again"),
            _ => {}
        }
        was_failing = saved.is_err();
    }
}

/// Copies the segments of the other members. Runs until dropped.
pub(crate) async fn replicate(observe: Arc<Observer>) {
    let mut failing = BTreeSet::new();
    loop {
        sleep(observe.limits.history_save_interval.max(INTERVAL_MIN)).await;
        let send = |mut client: ObserveClient<_>, _| async move { client.list_segments(ListSegmentsRequest {}).await };
        let lists = observe.others.fan_out(observe.other_members(), &ObserveRequest::default(), send).await;
        let failed_before = std::mem::take(&mut failing);
        for (member, list) in lists {
            let Some(list) = list else { continue };
            if let Err(error) = Box::pin(observe.pull(&member.address, list)).await {
                if !failed_before.contains(&member.name) {
                    warn!(member = %member.name, %error, "cannot replicate the traffic history, will retry");
                }
                failing.insert(member.name);
            }
        }
    }
}

/// The last uses that this member has saved. If the file is lost, the other members restore them.
pub(crate) fn load_last_uses(archive: &Archive) -> UseTable {
    archive.read_last_uses().and_then(|content| file::decode(&content)).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            warn!(file = LAST_USES_FILE, %error, "cannot read a file of the traffic history");
        }
        UseTable::default()
    })
}

/// Merges the last uses of all members, and saves them. Runs until dropped.
pub(crate) async fn keep_last_uses(observe: Arc<Observer>) {
    let mut was_failing = false;
    loop {
        sleep(LAST_USES_INTERVAL).await;
        observe.merge_last_uses().await;
        let saved = observe.save_last_uses().await;
        if let (Err(error), false) = (&saved, was_failing) {
            warn!(file = LAST_USES_FILE, %error, "cannot save a file of the traffic history, will retry");
        }
        was_failing = saved.is_err();
    }
}

impl Observer {
    /// Saves all traffic, that of the current bucket too. For a member that stops.
    pub(crate) async fn save_history(&self) {
        let buckets = self.history.lock().close();
        let saved = self.on_disk(move |archive| archive.save(&buckets)).await;
        if let Err(error) = saved.and(self.save_last_uses().await) {
            warn!(%error, "cannot save the last traffic");
        }
    }

    async fn save_last_uses(&self) -> io::Result<()> {
        let table = self.last_uses.lock().table().clone();
        self.on_disk(move |archive| archive.write_last_uses(&file::encode(&table)?)).await
    }

    /// Brings the last uses up to date with those of the other members. Returns why some may be missing.
    pub(crate) async fn merge_last_uses(&self) -> Vec<String> {
        let send = |mut client: ObserveClient<_>, _| async move {
            client.get_segment(GetSegmentRequest { name: LAST_USES_FILE.to_owned() }).await
        };
        let limit = self.limits.history_query_timeout;
        let request = ObserveRequest::default();
        let mut problems = Vec::new();
        for (member, response) in
            Box::pin(self.others.fan_out_within(limit, self.other_members(), &request, send)).await
        {
            let Some(GetSegmentResponse { content }) = response else {
                problems.push(format!("the member {} {}", member.name, member.problem));
                continue;
            };
            match self.on_disk(move |_| file::decode(&content)).await {
                Ok(table) => self.last_uses.lock().merge(table),
                Err(error) => problems.push(format!("the member {} sends a corrupt file: {error}", member.name)),
            }
        }
        let now = unix_time().as_secs();
        // An Envoy sends nothing while it is idle, so any connected proxy counts as reporting.
        if !self.connected.verified().is_empty() {
            self.last_uses.lock().record_reporting(now);
        }
        self.last_uses.lock().expire(now);
        problems
    }

    /// The files of this member's traffic history, for the members that replicate them.
    pub fn list_segments(&self) -> ListSegmentsResponse {
        let sizes = self.archive.inventory().0.into_iter().map(|(name, bytes)| (name.to_string(), bytes));
        ListSegmentsResponse { sizes: sizes.collect() }
    }

    /// The content of a file that [`Self::list_segments`] has named, or the current table of last uses.
    pub async fn get_segment(&self, text: &str) -> Result<GetSegmentResponse, Status> {
        let not_found = || Status::not_found("this member has no such segment of the traffic history");
        let content = if text == LAST_USES_FILE {
            let table = self.last_uses.lock().table().clone();
            self.on_disk(move |_| file::encode(&table).map(Some)).await
        } else {
            let name = SegmentName::parse(text).ok_or_else(not_found)?;
            self.on_disk(move |archive| archive.export(name)).await
        };
        let content = content.map_err(|error| Status::data_loss(format!("cannot read the file: {error}")))?;
        Ok(GetSegmentResponse { content: Bytes::from(content.ok_or_else(not_found)?) })
    }

    /// Copies the segments of one member that this one lacks.
    async fn pull(&self, address: &str, list: ListSegmentsResponse) -> Result<(), ReplicationError> {
        let offered = list.sizes.into_iter().filter_map(|(name, bytes)| Some((SegmentName::parse(&name)?, bytes)));
        let mut client = self.others.client(address)?;
        let limit = self.limits.history_query_timeout;
        let mut result = Ok(());
        for name in self.archive.missing(Inventory(offered.collect()), unix_time().as_secs()) {
            let response = timeout(limit, client.get_segment(GetSegmentRequest { name: name.to_string() })).await;
            match response.map_err(|_| MemberQueryError::Timeout(limit))? {
                Ok(response) => {
                    let stored = self.on_disk(move |archive| archive.import(name, &response.get_ref().content)).await;
                    stored.map_err(|error| ReplicationError::Disk(name, error))?;
                }
                // The other member has deleted the segment since it listed it.
                Err(status) if status.code() == Code::NotFound => {}
                // One unreadable or oversized file must not block the others.
                Err(status) if matches!(status.code(), Code::DataLoss | Code::OutOfRange) => {
                    result = Err(ReplicationError::Rejected(name, Box::new(status)));
                }
                Err(status) => return Err(MemberQueryError::Status(Box::new(status)).into()),
            }
        }
        result
    }

    /// Runs work that blocks on the disk.
    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Archive) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let archive = Arc::clone(&self.archive);
        spawn_blocking(move || work(&archive)).await?
    }
}
