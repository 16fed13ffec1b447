//! Power losses: unsynced writes are lost, and no acknowledged write may be among them.

use std::time::Duration;

use harness::quick_or_long;
use rand::RngExt;

use crate::{
    run::{Run, random_pause},
    volume::Volume,
};

const LOSSES_QUICK: u64 = 5;
const LOSSES_LONG: u64 = 20;
const UP_MAX: Duration = Duration::from_millis(800);
const DOWN_MAX: Duration = Duration::from_millis(200);

#[tokio::test(flavor = "multi_thread")]
async fn power_losses_lose_nothing_acknowledged() {
    let volumes: Option<Vec<_>> = (0..3).map(|_| Volume::ext4()).collect();
    let Some(volumes) = volumes else { return };
    let dirs: Vec<_> = volumes.iter().map(Volume::path).collect();
    let mut run = Run::start_on("power_losses_lose_nothing_acknowledged", &dirs).await;
    let losses = quick_or_long(LOSSES_QUICK, LOSSES_LONG);
    for _ in 0..losses {
        random_pause(&mut run.rng, UP_MAX).await;
        // Half of the power losses hit all members: then no other member has what one of them lost.
        let victims: Vec<_> = if run.rng.random() { run.members() } else { vec![run.rng.random_range(0..3)] };
        for &at in &victims {
            volumes[at].cut_power();
        }
        for &at in &victims {
            run.kill(at);
        }
        random_pause(&mut run.rng, DOWN_MAX).await;
        for &at in &victims {
            volumes[at].power_on();
            run.spawn(at);
        }
        run.wait_for_writes("after power is restored").await;
        run.assert_no_member_exited();
    }
    eprintln!("{losses} power losses");
    run.finish().await;
}
