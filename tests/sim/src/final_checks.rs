//! Checks after the faults have ended: every member serves, permissions hold, unused leases expire, and all members
//! have the same data and the same membership.

use std::{collections::BTreeMap, time::Duration};

use client::Client;
use history::{Keys, Request};
use tokio::time::{Instant, sleep};
use types::Revision;

use crate::{
    calls::{RETRY_DELAY, call, members},
    clients::TaskResult,
    context::RunContext,
    leases, users,
};

/// How long the cluster may take to recover.
const RECOVERY_MAX: Duration = Duration::from_mins(1);

/// Runs all checks. Retries those that may fail during the recovery.
pub(crate) async fn check_cluster(context: RunContext, client_id: u32) -> TaskResult {
    let deadline = Instant::now() + RECOVERY_MAX;
    let mut puts = 0;
    loop {
        let members = members(&context, deadline).await?;
        match check_all_serve(&context, &members, client_id, &mut puts).await {
            Ok(()) => break,
            Err(why) if Instant::now() > deadline => return Err(why.into()),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
    while context.has_active_clients() {
        if Instant::now() > deadline {
            return Err("clients are still waiting although every member serves".into());
        }
        sleep(RETRY_DELAY).await;
    }
    if context.plan().has_users {
        users::check_permissions(&context, &members(&context, deadline).await?, deadline).await?;
    }
    leases::wait_until_all_expire(&context, deadline).await?;
    let last = loop {
        let members = members(&context, deadline).await?;
        match check_same_data(&context, &members, client_id).await {
            Ok(last) => break last,
            Err(why) if Instant::now() > deadline => return Err(why.into()),
            // The check is retried, because a member may have been removed since it was listed.
            Err(_) => sleep(RETRY_DELAY).await,
        }
    };
    context.finish_at(last);
    let deadline = Instant::now() + RECOVERY_MAX;
    while !context.is_fully_observed() {
        if Instant::now() > deadline {
            return Err(
                format!("permanent watchers received events up to {}, not to {last}", context.observed()).into()
            );
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Writes through every member.
async fn check_all_serve(
    context: &RunContext,
    members: &[String],
    client_id: u32,
    puts: &mut u32,
) -> Result<(), String> {
    for host in members {
        *puts += 1;
        let put = Request::put("v", format!("{client_id}.{puts}"));
        let put = call(context, &context.client_of(vec![host.clone()]), client_id, put).await;
        put.map_err(|error| format!("{host} does not serve: {error}"))?;
    }
    Ok(())
}

/// Checks that all members have the same data at the last revision, and returns that revision.
async fn check_same_data(context: &RunContext, members: &[String], client_id: u32) -> Result<i64, String> {
    let mut hashes = Vec::new();
    let mut last = None;
    for host in members {
        let client = context.client_of(vec![host.clone()]);
        let read = Request::read(Keys::All);
        let response = call(context, &client, client_id, read).await.map_err(|error| format!("{host}: {error}"))?;
        let last = *last.get_or_insert(response.revision);
        hashes.push((host, hash(&client, last).await.map_err(|error| format!("{host}: {error}"))?));
    }
    let last = last.ok_or("the cluster has no members")?;
    same_membership(context, members).await?;
    let first = hashes.first().map(|(_, hash)| *hash);
    if hashes.iter().any(|(_, hash)| Some(hash) != first.as_ref()) {
        return Err(format!("members differ at revision {last}: {hashes:?}"));
    }
    Ok(last)
}

/// Checks that no membership change is unfinished, and that all members list the same members.
async fn same_membership(context: &RunContext, members: &[String]) -> Result<(), String> {
    if context.is_in_joint_consensus(members) {
        return Err("a membership change is unfinished".to_owned());
    }
    let mut first = None;
    for host in members {
        let list = context.client_of(vec![host.clone()]).member_list_serializable().await;
        let list = list.map_err(|error| format!("{host}: {error}"))?.members;
        let listed: BTreeMap<_, _> =
            list.into_iter().map(|member| (member.id, (member.name, member.is_learner))).collect();
        if first.get_or_insert_with(|| listed.clone()) != &listed {
            return Err(format!("members list different members: {host} lists {listed:?}, the first one {first:?}"));
        }
    }
    Ok(())
}

/// The hash of all keys up to a revision, and the compacted revision.
async fn hash(client: &Client, at: i64) -> Result<(u32, Option<Revision>), String> {
    let hash = client.hash_kv(Revision::new(at)).await.map_err(|error| error.to_string())?;
    Ok((hash.hash, hash.compact_revision))
}
