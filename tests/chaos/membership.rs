//! Members are added and removed while others are killed, paused or partitioned, or lose their power or their disk.

use std::time::Duration;

use harness::{eventually, quick_or_long};
use rand::RngExt;

use harness::strace::SyncFault;

use crate::{
    network::block,
    run::{Run, random_pause},
    volume::Volume,
};

/// An initial member that is never removed: some clients know only the initial members.
const PERMANENT_MEMBER: usize = 2;
/// Longest time between a fault and the membership change. The others may have detected the fault by then or not.
const CHANGE_DELAY_MAX: Duration = Duration::from_millis(400);
/// How long a sync hangs. It is longer than an election takes.
const STALL: Duration = Duration::from_secs(2);

/// A fault of one member during a change. The others are a quorum and must complete the change without it.
enum Fault {
    Killed,
    Paused,
    Partitioned,
    /// The member receives messages, but nothing that it sends arrives.
    OutboundDropped,
    /// The member sends messages, but receives nothing.
    InboundDropped,
    /// The member's disk loses power, and with it the unsynced writes.
    PowerLoss,
    /// The member's syncs fail, so it stops.
    SyncsFail(SyncFault),
    /// The member's syncs take very long.
    SyncsHang(SyncFault),
}

#[tokio::test(flavor = "multi_thread")]
async fn members_change_under_faults_and_nothing_is_lost() {
    let volumes: Vec<_> = (0..3).map_while(|_| Volume::ext4()).collect();
    let dirs: Vec<_> = volumes.iter().map(Volume::path).collect();
    let mut run = Run::start_on("members_change_under_faults_and_nothing_is_lost", &dirs).await;
    for round in 0..quick_or_long(2, 4) {
        let new = add(&mut run, &volumes, &format!("n{round}")).await;
        // The rounds alternate between removing the oldest member and the leader.
        let leader = run.leader().await;
        let oldest = *run.members().iter().find(|at| **at != PERMANENT_MEMBER).unwrap();
        let leaving = if round % 2 == 1 && leader != PERMANENT_MEMBER { leader } else { oldest };
        remove(&mut run, &volumes, leaving).await;
        run.wait_for_writes("after a membership change").await;
        assert!(run.members().contains(&new) || leaving == new);
    }
    run.finish().await;
}

/// Adds a learner and promotes it, each during a fault of another member.
async fn add(run: &mut Run, volumes: &[Volume], name: &str) -> usize {
    let client = run.client();
    let at = run.join(name).await;
    let url = run.cluster.member(at).peer_url();
    let fault = inject(run, volumes, at).await;
    let added = || async {
        let listed = client.member_list().await.ok()?;
        let known = listed.members.into_iter().find(|member| member.peer_urls == [url.clone()]);
        if known.is_none() {
            // The result is ignored, because the next read of the member list shows whether the member was added.
            let _ = client.member_add(vec![url.clone()], true).await;
        }
        known.map(|member| member.id)
    };
    let id = eventually("a learner is added", added).await;
    run.spawn(at);
    recover(run, volumes, fault).await;
    let fault = inject(run, volumes, at).await;
    let promoted = || async {
        let listed = client.member_list().await.ok()?;
        if listed.members.iter().any(|member| member.id == id && !member.is_learner) {
            return Some(());
        }
        let _ = client.member_promote(id).await;
        None
    };
    eventually("the learner is promoted", promoted).await;
    recover(run, volumes, fault).await;
    run.add_clients(at);
    run.wait_for_writes("with the new member").await;
    at
}

/// Removes a member during a fault of another one. The removed process must stop.
async fn remove(run: &mut Run, volumes: &[Volume], at: usize) {
    let client = run.client();
    let url = run.cluster.member(at).peer_url();
    let fault = inject(run, volumes, at).await;
    let removed = || async {
        let listed = client.member_list().await.ok()?;
        match listed.members.into_iter().find(|member| member.peer_urls == [url.clone()]) {
            None => Some(()),
            Some(member) => {
                let _ = client.member_remove(member.id).await;
                None
            }
        }
    };
    eventually("a member is removed", removed).await;
    recover(run, volumes, fault).await;
    let (code, log) = run.wait_for_exit(at).await;
    assert!(code != Some(0) && log.contains("removed"), "{code:?} {log}");
    run.removed(at);
}

/// Injects a fault into a random member other than `except`.
async fn inject(run: &mut Run, volumes: &[Volume], except: usize) -> (usize, Fault) {
    let others: Vec<_> = run.members().into_iter().filter(|at| *at != except).collect();
    let victim = others[run.rng.random_range(0..others.len())];
    let pid = run.pid(victim);
    let fault = match run.rng.random_range(0..8) {
        0 => Some(Fault::Paused),
        1 => Some(Fault::Partitioned),
        2 => Some(Fault::OutboundDropped),
        3 => Some(Fault::InboundDropped),
        4 => SyncFault::fail(pid, "EIO").await.map(Fault::SyncsFail),
        5 => SyncFault::stall(pid, STALL).await.map(Fault::SyncsHang),
        6 if victim < volumes.len() => Some(Fault::PowerLoss),
        _ => None,
    };
    let fault = fault.unwrap_or(Fault::Killed);
    match &fault {
        Fault::Killed => run.kill(victim),
        Fault::Paused => run.pause(victim),
        Fault::Partitioned => run.net.around(victim, &run.members(), block),
        Fault::OutboundDropped => run.net.from(victim, &run.members(), block),
        Fault::InboundDropped => run.net.to(victim, &run.members(), block),
        Fault::PowerLoss => {
            volumes[victim].cut_power();
            run.kill(victim);
        }
        Fault::SyncsFail(_) | Fault::SyncsHang(_) => {}
    }
    random_pause(&mut run.rng, CHANGE_DELAY_MAX).await;
    (victim, fault)
}

async fn recover(run: &mut Run, volumes: &[Volume], (victim, fault): (usize, Fault)) {
    match fault {
        Fault::Killed => run.spawn(victim),
        Fault::Paused => run.resume(victim),
        Fault::Partitioned | Fault::OutboundDropped | Fault::InboundDropped => run.net.heal(),
        Fault::PowerLoss => {
            volumes[victim].power_on();
            run.spawn(victim);
        }
        Fault::SyncsFail(sync_fault) => {
            let (code, log) = run.wait_for_exit(victim).await;
            assert!(code != Some(0) && log.contains("Input/output error"), "{code:?} {log}");
            drop(sync_fault);
            run.spawn(victim);
        }
        Fault::SyncsHang(sync_fault) => drop(sync_fault),
    }
}
