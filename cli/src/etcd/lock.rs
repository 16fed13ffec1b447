//! `lock`: holds a lock until Ctrl-C, or while a command runs.

use super::{Context, exec, key_range};
use crate::{
    failure::Failure,
    output::{GetOutput, Response},
    signals,
};
use bytes::Bytes;
use client::{ClientError, Get, Lock};
use std::{ffi::OsStr, os::unix::ffi::OsStrExt, time::Duration};
use tokio_util::sync::CancellationToken;

/// Acquires a lock, and holds it until Ctrl-C or while a command runs
///
/// The command gets `ETCD_LOCK_KEY` and `ETCD_LOCK_REV`. Its exit code is that of 'meshstore store lock'. If the
/// connection is lost, the lock expires after the TTL while the command still runs. To be safe, make your writes in
/// transactions that compare the create revision of `ETCD_LOCK_KEY` with `ETCD_LOCK_REV`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore store lock nightly
  meshstore store lock nightly ./backup.sh --full
  meshstore store lock nightly --ttl 60 -- sh -c 'echo $ETCD_LOCK_KEY'")]
pub(crate) struct LockArgs {
    /// Name of the lock
    #[arg(value_parser = key_range::bytes())]
    name: Bytes,
    /// Command to run while holding the lock, with its arguments
    #[arg(trailing_var_arg = true)]
    command: Vec<String>,
    /// Seconds until the lock is released if this process dies
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    ttl: u64,
}

impl LockArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        signals::until_stopped(|stop| async move { self.work(&context, stop).await }).await
    }

    async fn work(&self, context: &Context, stop: CancellationToken) -> Result<(), Failure> {
        let mut session = context.client()?.session(Duration::from_secs(self.ttl)).await?;
        let acquired = stop.run_until_cancelled(session.lock(&self.name)).await;
        let outcome = match acquired {
            None => Err(Failure::error("interrupted while waiting for the lock")),
            Some(Err(error)) => Err(error.into()),
            Some(Ok(lock)) if self.command.is_empty() => self.hold(context, &mut session, lock, stop).await,
            Some(Ok(lock)) => self.run_command(lock).await,
        };
        // If the session cannot be closed, its lease expires. The error was printed already.
        let _ = session.close().await;
        outcome
    }

    async fn hold(
        &self,
        context: &Context,
        session: &mut client::Session,
        lock: Lock,
        stop: CancellationToken,
    ) -> Result<(), Failure> {
        let held = context.client()?.get(Get::key(lock.key().clone())).await?;
        if held.kvs.is_empty() {
            return Err(Failure::error("lock lost on init"));
        }
        context.print(&Response::Get(&held, GetOutput::KeyAndValue))?;
        tokio::select! {
            () = stop.cancelled() => Ok(lock.unlock().await?),
            lost = session.lost() => Err(Failure::error(format!("session expired: {lost}"))),
        }
    }

    async fn run_command(&self, lock: Lock) -> Result<(), Failure> {
        let key = OsStr::from_bytes(lock.key()).to_owned();
        let variables = [("ETCD_LOCK_KEY", key), ("ETCD_LOCK_REV", lock.revision().to_string().into())];
        let status = exec::run(&self.command, &variables).await;
        let unlocked: Result<(), ClientError> = lock.unlock().await;
        let status = status?;
        unlocked?;
        if status.success() { Ok(()) } else { Err(Failure::new(exec::exit(status), exec::describe(status))) }
    }
}
