//! Members that are paused and resume without detecting the pause.

use harness::quick_or_long;

use crate::run::Run;

/// A leader that was paused for longer than an election must not serve a linearizable read with stale data. Clients
/// have reads waiting at it while a new leader acknowledges writes.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_leader_serves_no_stale_read() {
    let mut run = Run::start("a_paused_leader_serves_no_stale_read").await;
    for _ in 0..quick_or_long(1, 4) {
        let paused = run.leader().await;
        run.pause(paused);
        let next = run.leader_except(&[paused]).await;
        assert_ne!(next, paused);
        run.wait_for_writes("under the next leader").await;
        // These reads start now, so their responses must contain everything that is acknowledged by now.
        let reads = run.start_reads(paused).await;
        run.resume(paused);
        reads.await.unwrap();
        run.wait_for_writes("after the old leader has resumed").await;
    }
    run.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_serves_while_one_member_after_another_is_paused() {
    let mut run = Run::start("the_cluster_serves_while_one_member_after_another_is_paused").await;
    for _ in 0..quick_or_long(1, 2) {
        for at in run.members() {
            run.pause(at);
            run.wait_for_writes("while one member is paused").await;
            run.resume(at);
        }
    }
    run.finish().await;
}
