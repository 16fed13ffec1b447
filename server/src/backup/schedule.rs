//! Takes backups into a bucket, and deletes old ones.
//!
//! - A member takes a backup when it gets the job, and then at each interval.
//! - A revocation or a step of a CA rotation causes one soon. Otherwise a restore would revive the certificate, or lack
//!   the CA that all proxies trust.
//! - A store that has lost its keys takes none. It would be the newest, which a restore chooses, and would in time
//!   delete those that have the keys.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context, ensure};
use ca::Issuer;
use client::{Client, Get, Put, membership::IssuingCa};
use member::wire_ca;
use tokio::{sync::watch, task::spawn_blocking};
use tracing::{info, warn};
use types::store_grant::{DATA_LOST_KEY, NO_BACKUP_ERROR};

use super::{Bucket, BucketUrl, Header, new_name, older_than, parse_name, read_passphrase, save};
use crate::job::Job;

/// The shortest time between two backups, unless the interval is shorter.
const PAUSE: Duration = Duration::from_mins(1);
/// The cost of scrypt. It takes 32 MiB of a server's memory, in place of the usual 256 MiB. A long passphrase makes up
/// for that.
const LOG_N: u8 = 15;
const PASSPHRASE_BYTES_MIN: usize = 20;
/// This many of the newest backups are kept at any age, so that the first backup after a long outage does not delete
/// all earlier ones.
const KEPT_MIN: usize = 3;
/// The key in the store with the time from which the next backup is awaited, in seconds of Unix time. It is in the
/// store because a failing job moves from member to member, and none of them may be able to list the bucket.
const NEWEST_KEY: &str = "/mesh/jobs/newest-backup";

/// The flags of scheduled backups.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// The prefix of the backups.
    pub url: BucketUrl,
    /// The file with the passphrase. It is read again for each backup.
    pub passphrase_file: PathBuf,
    /// The longest time between two backups.
    pub interval: Duration,
    /// After each backup, those of this mesh that are older than this are deleted.
    pub retention: Duration,
}

#[derive(Clone)]
pub(crate) struct Backups {
    schedule: Schedule,
    store: Client,
    issuer: Arc<Issuer>,
    member: member::Config,
    /// Reports changes of CAs and revocations. A pending change means that the last backup lacks it.
    trust_bundle: watch::Receiver<()>,
    /// When this member has taken its last backup, and that backup's name.
    last: Option<(SystemTime, String)>,
    /// Whether the expired backups from before the last one are still to be deleted.
    needs_pruning: bool,
    /// The time of the newest backup that is known. Without one, the time of the first attempt.
    newest: Option<SystemTime>,
}

impl Job for Backups {
    const NAME: &str = "backups";

    async fn run_if_due(&mut self) -> anyhow::Result<()> {
        let interval = self.schedule.interval;
        let interval = if self.trust_bundle.has_changed()? { interval.min(PAUSE) } else { interval };
        if self.last.as_ref().is_none_or(|(time, _)| !time.elapsed().is_ok_and(|age| age < interval)) {
            self.take().await?;
        }
        // Pruning is retried apart from the backup, so that a bucket which refuses deletions does not get a new backup
        // at each attempt.
        if self.needs_pruning {
            self.prune().await?;
        }
        Ok(())
    }

    fn overdue_at(&self) -> u64 {
        let newest = self.newest.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        newest.map_or(0, |time| time.saturating_add(self.schedule.interval.saturating_mul(2)).as_secs())
    }
}

impl Backups {
    pub(crate) fn new(schedule: Schedule, store: Client, issuer: Arc<Issuer>, member: member::Config) -> Self {
        let trust_bundle = issuer.ca_log().trust_bundle_changes();
        Self { schedule, store, issuer, member, trust_bundle, last: None, needs_pruning: false, newest: None }
    }

    async fn take(&mut self) -> anyhow::Result<()> {
        let Schedule { url, passphrase_file, .. } = &self.schedule.clone();
        let started = SystemTime::now();
        if self.newest.is_none() {
            match self.stored_newest().await? {
                Some(stored) => self.newest = Some(stored),
                None => self.store_newest(started).await,
            }
        }
        let bucket = Bucket::open(url)?;
        let trust_domain = self.issuer.trust_domain()?;
        let name = new_name(&trust_domain, &self.ca_keys().await?);
        // Listing the bucket also detects that it is down, before a snapshot is made for it.
        if let Some((_, time)) = older_than(&name, bucket.list().await?).first().and_then(|name| parse_name(name)) {
            self.newest = Some(time);
        }
        let passphrase = read_passphrase(passphrase_file, PASSPHRASE_BYTES_MIN);
        let passphrase =
            passphrase.with_context(|| format!("cannot use the passphrase in {}", passphrase_file.display()))?;
        let later_changes = self.issuer.ca_log().trust_bundle_changes();
        // Without this linearizable read, a member that is cut off would save stale state.
        ensure!(self.store.get(Get::key(DATA_LOST_KEY)).await?.count == 0, NO_BACKUP_ERROR);
        // The CA's keys are read before the snapshot. If a rotation replaces them meanwhile, the snapshot has the later
        // ones.
        let header = Header::new(&trust_domain, &self.ca_keys().await?);
        let file = tempfile::tempfile_in(&self.member.data_dir)?;
        // The store goes on writing meanwhile, and would raise the alarm NOSPACE once only the reserve is left.
        let bytes_max = member::free_bytes(&self.member.data_dir)? / 4 * 3;
        save(&file, header, self.store.snapshot().await?, passphrase, LOG_N, bytes_max).await?;
        bucket.upload(&name, file).await?;
        info!(url = %format_args!("{url}/{name}"), "saved a backup");
        self.trust_bundle = later_changes;
        self.store_newest(started).await;
        self.last = Some((started, name));
        self.needs_pruning = true;
        Ok(())
    }

    async fn stored_newest(&self) -> anyhow::Result<Option<SystemTime>> {
        let stored = self.store.get(Get::key(NEWEST_KEY)).await?.kvs.pop();
        let seconds = stored.and_then(|kv| std::str::from_utf8(&kv.value).ok()?.parse().ok());
        Ok(seconds.and_then(|seconds| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))))
    }

    /// Records the time of the newest backup in the store. A failed write is only logged, because a store that is full
    /// needs its backups, too.
    async fn store_newest(&mut self, time: SystemTime) {
        self.newest = Some(time);
        let seconds = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        if let Err(error) = self.store.put(Put::new(NEWEST_KEY, seconds.to_string())).await {
            warn!(%error, "cannot store the time of the newest backup");
        }
    }

    async fn ca_keys(&self) -> anyhow::Result<IssuingCa> {
        let key_store = self.member.workload_ca_keys();
        Ok(wire_ca(&spawn_blocking(move || key_store.export()).await??))
    }

    async fn prune(&mut self) -> anyhow::Result<()> {
        let Some((_, newest)) = &self.last else { return Ok(()) };
        let bucket = Bucket::open(&self.schedule.url)?;
        for name in older_than(newest, bucket.list().await?).into_iter().skip(KEPT_MIN - 1) {
            if parse_name(&name).is_some_and(|(_, time)| time.elapsed().is_ok_and(|age| age > self.schedule.retention))
            {
                bucket.delete(&name).await?;
            }
        }
        self.needs_pruning = false;
        Ok(())
    }
}
