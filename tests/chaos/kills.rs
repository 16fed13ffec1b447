//! Kills members with SIGKILL at random times, and during a sync.
//!
//! A cycle kills one member or several at once, and starts them again.

use std::time::Duration;

use harness::{eventually, quick_or_long};
use rand::RngExt;

use harness::strace::{self, has_strace};

use crate::run::{Run, random_pause};

const CYCLES_QUICK: u64 = 10;
const CYCLES_LONG: u64 = 100;
/// Maximum uptime before a kill, and maximum downtime after it.
const UP_MAX: Duration = Duration::from_millis(400);
const DOWN_MAX: Duration = Duration::from_millis(150);
/// A member that is killed during a sync is killed within this many syncs after its startup.
const SYNCS_MAX: u32 = 60;
/// After this many cycles all members run, and writes must succeed.
const RECOVER_EVERY: u64 = 5;

#[tokio::test(flavor = "multi_thread")]
async fn kills_lose_nothing() {
    let mut run = Run::start("kills_lose_nothing").await;
    let strace = has_strace();
    let mut kills = 0;
    let mut during_a_sync = 0;
    let cycles = quick_or_long(CYCLES_QUICK, CYCLES_LONG);
    for cycle in 1..=cycles {
        random_pause(&mut run.rng, UP_MAX).await;
        let victims = victims(&mut run).await;
        for &at in &victims {
            run.kill(at);
            kills += 1;
        }
        random_pause(&mut run.rng, DOWN_MAX).await;
        for &at in &victims {
            // Only a single victim is killed during a sync, because it would have nothing to sync without the other
            // members.
            if strace && victims.len() == 1 && run.rng.random_range(0..4) == 0 {
                start_and_kill_during_a_sync(&mut run, at).await;
                kills += 1;
                during_a_sync += 1;
            }
            run.spawn(at);
        }
        if cycle % RECOVER_EVERY == 0 {
            run.wait_for_writes("between kills").await;
        }
        run.assert_no_member_exited();
    }
    eprintln!("{cycles} cycles: {kills} kills, {during_a_sync} of them during a sync");
    run.finish().await;
}

/// Chooses the members to kill: usually one, most often the leader; sometimes two or all.
async fn victims(run: &mut Run) -> Vec<usize> {
    let members = run.members();
    let any = run.rng.random_range(0..members.len());
    match run.rng.random_range(0..10) {
        0 => members,
        1 => vec![members[any], members[(any + 1) % members.len()]],
        2..6 => vec![run.leader().await],
        _ => vec![members[any]],
    }
}

/// Starts a member that strace kills at its `n`th sync, and waits until it has exited. The load makes it sync.
async fn start_and_kill_during_a_sync(run: &mut Run, at: usize) {
    let sync = run.rng.random_range(1..SYNCS_MAX);
    let command = strace::killed_at_sync(sync);
    let prefix: Vec<_> = command.iter().map(String::as_str).collect();
    run.spawn_with(at, &prefix);
    let cell = tokio::sync::Mutex::new(run);
    let exited = || async { cell.lock().await.has_exited(at).then_some(()) };
    eventually(&format!("strace kills a member at its sync {sync}"), exited).await;
    // The process has already exited; this only updates the cluster's state.
    cell.into_inner().kill(at);
}
