//! Adds and removes members during a run.

use std::time::Duration;

use client::{Client, MemberInfo};
use raft::{ClusterId, MemberId};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::time::sleep;

use crate::{clients::TaskResult, context::RunContext, machine::peer_urls};

/// Maximum number of members that are added in one run.
const ADDED_MAX: usize = 2;

/// Adds and removes members until the faults end.
pub(crate) async fn churn(context: RunContext, client_id: u32) -> TaskResult {
    let mut rng = StdRng::seed_from_u64(context.plan().seed.rotate_left(32) ^ u64::from(client_id));
    let client = context.client(client_id as usize);
    let mut number = context.plan().members;
    while !context.are_faults_over() {
        sleep(Duration::from_millis(rng.random_range(300..=2_000))).await;
        if context.are_faults_over() {
            break;
        }
        if rng.random_bool(0.6) && number < context.plan().members + ADDED_MAX {
            number += 1;
            if let Some(ids) = add(&client, number).await {
                context.add(number, ids);
            }
        } else {
            remove(&client, &mut rng).await;
        }
    }
    Ok(())
}

/// Adds a member, and returns its ids if it was certainly added.
async fn add(client: &Client, number: usize) -> Option<(ClusterId, MemberId)> {
    let urls = peer_urls(number);
    if let Ok(added) = client.member_add(urls.clone(), false).await {
        return Some((ClusterId(added.all.header.cluster_id), MemberId(added.member.id)));
    }
    let list = client.member_list().await.ok()?;
    let added = list.members.iter().find(|member| member.peer_urls == urls)?;
    Some((ClusterId(list.header.cluster_id), MemberId(added.id)))
}

/// Removes a random member, unless it is the only one.
async fn remove(client: &Client, rng: &mut StdRng) {
    let Ok(list) = client.member_list().await else { return };
    let members: Vec<&MemberInfo> = list.members.iter().collect();
    if let Some(member) = members.choose(rng).filter(|_| members.len() > 1) {
        // If the response is lost, the member may or may not be removed. The member detects its removal itself.
        drop(client.member_remove(member.id).await);
    }
}
