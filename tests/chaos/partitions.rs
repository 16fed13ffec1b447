//! Network faults: partitions, latency and connection resets.

use std::{
    process,
    time::{Duration, Instant},
};

use harness::{Namespaces, commands::run, quick_or_long};
use rand::{RngExt, rngs::Xoshiro256PlusPlus};

use crate::{
    network::{block, reset_connections},
    run::{Run, random_pause},
};

/// Longest duration of a fault after the others have acknowledged writes.
const FAULT_MAX: Duration = Duration::from_millis(500);
/// Duration of a fault that must not cause a leader change. Several elections would fit into it.
const FAULT_DURATION: Duration = Duration::from_secs(3);
/// Elections that are accepted during all of these faults.
const TERMS_MAX: u64 = 2;

/// A fault that leaves a majority connected.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// One member is partitioned.
    Isolated,
    /// Nothing that one member sends arrives.
    OutboundDropped,
    /// One member receives nothing.
    InboundDropped,
    /// Two members cannot reach each other, but both reach the third.
    PartialPartition,
    /// All messages have latency and jitter.
    Slow,
    /// Connections are reset repeatedly, after some bytes.
    Resets,
    /// All connections of a member are reset at once, several times.
    Flapping,
}

const FAULTS: [Fault; 7] = [
    Fault::Isolated,
    Fault::OutboundDropped,
    Fault::InboundDropped,
    Fault::PartialPartition,
    Fault::Slow,
    Fault::Flapping,
    Fault::Resets,
];

#[tokio::test(flavor = "multi_thread")]
async fn partitions_lose_nothing() {
    run_faults(Run::start("partitions_lose_nothing").await, &FAULTS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_by_the_kernel_lose_nothing() {
    let Some(namespaces) = Namespaces::build(3) else { return };
    // The last fault, which resets connections, is left out, because the kernel only drops packets.
    let (_resets, faults) = FAULTS.split_last().unwrap();
    run_faults(Run::start_in("partitions_by_the_kernel_lose_nothing", namespaces).await, faults).await;
}

/// A follower that misses heartbeats runs a pre-vote before it starts an election.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_bad_network_triggers_no_elections() {
    let mut run = Run::start("a_follower_with_a_bad_network_triggers_no_elections").await;
    let leader = run.leader().await;
    let client = run.client_of(leader);
    let before = client.status().await.unwrap().raft_term;
    for fault in [Fault::Isolated, Fault::OutboundDropped, Fault::InboundDropped, Fault::Slow, Fault::Flapping] {
        let started = Instant::now();
        while started.elapsed() < FAULT_DURATION {
            inject(&mut run, fault, (leader + 1) % 3).await;
            random_pause(&mut run.rng, FAULT_MAX).await;
        }
        run.wait_for_writes(&format!("during {fault:?}")).await;
        run.heal();
    }
    let elections = client.status().await.unwrap().raft_term - before;
    assert!(elections <= TERMS_MAX, "{elections} elections");
    run.finish().await;
}

async fn run_faults(mut run: Run, faults: &[Fault]) {
    for round in 0..quick_or_long(1, 3) {
        for (number, &fault) in faults.iter().enumerate() {
            // The fault hits the leader and another member in turn.
            let leader = run.leader().await;
            let other = (leader + 1 + usize::from(run.rng.random::<bool>())) % 3;
            let victim = if (round + number) % 2 == 0 { leader } else { other };
            match &run.namespaces {
                Some(namespaces) => inject_in(namespaces, &mut run.rng, fault, victim).await,
                None => inject(&mut run, fault, victim).await,
            }
            run.wait_for_writes(&format!("during {fault:?} of member {victim}")).await;
            random_pause(&mut run.rng, FAULT_MAX).await;
            run.heal();
            run.assert_no_member_exited();
        }
    }
    run.finish().await;
}

async fn inject(run: &mut Run, fault: Fault, victim: usize) {
    let members = run.members();
    let net = &run.net;
    match fault {
        Fault::Isolated => net.around(victim, &members, block),
        Fault::OutboundDropped => net.from(victim, &members, block),
        Fault::InboundDropped => net.to(victim, &members, block),
        Fault::PartialPartition => net.around(victim, &[(victim + 1) % 3], block),
        Fault::Slow => {
            for at in &members {
                net.from(*at, &members, |link| {
                    (link.delay, link.jitter) = (Duration::from_millis(10), Duration::from_millis(15));
                });
            }
        }
        Fault::Resets => {
            let bytes = run.rng.random_range(5_000..50_000);
            run.net.around(victim, &members, |link| link.reset_after_bytes = Some(bytes));
        }
        Fault::Flapping => {
            for _ in 0..5 {
                run.net.around(victim, &members, reset_connections);
                random_pause(&mut run.rng, FAULT_MAX / 5).await;
            }
        }
    }
}

/// Like [`inject`], but the kernel causes the fault in network namespaces.
async fn inject_in(namespaces: &Namespaces, rng: &mut Xoshiro256PlusPlus, fault: Fault, victim: usize) {
    let others = [(victim + 1) % 3, (victim + 2) % 3];
    match fault {
        Fault::Isolated => namespaces.set_link_down(victim),
        Fault::OutboundDropped => others.iter().for_each(|other| namespaces.drop_packets(victim, *other)),
        Fault::InboundDropped => others.iter().for_each(|other| namespaces.drop_packets(*other, victim)),
        Fault::PartialPartition => {
            namespaces.drop_packets(victim, others[0]);
            namespaces.drop_packets(others[0], victim);
        }
        Fault::Slow => (0..3).for_each(|at| namespaces.limit_bandwidth(at)),
        Fault::Flapping => {
            for _ in 0..5 {
                namespaces.set_link_down(victim);
                random_pause(rng, FAULT_MAX / 5).await;
                namespaces.heal();
                random_pause(rng, FAULT_MAX / 5).await;
            }
        }
        Fault::Resets => unreachable!("not among the faults in namespaces"),
    }
}

#[test]
fn packets_are_dropped_until_the_network_is_healed() {
    const LISTEN: &str = "import socket, sys; listener = socket.create_server((sys.argv[1], 7000))\n\
        while True: listener.accept()";
    const CONNECT: &str = "import socket, sys; socket.create_connection((sys.argv[1], 7000), 1)";
    let Some(namespaces) = Namespaces::build(2) else { return };
    let listening = namespaces.address(0).to_string();
    let python =
        |at, script| [&namespaces.within(at)[..], &["python3", "-c", script, &listening].map(str::to_owned)].concat();
    let listener = python(0, LISTEN);
    let mut listener = process::Command::new(&listener[0]).args(&listener[1..]).spawn().unwrap();
    let connect = python(1, CONNECT);
    let connect: Vec<_> = connect.iter().map(String::as_str).collect();
    let connects = || run(connect[0], &connect[1..]).is_ok();
    let healed = || (0..50).any(|_| connects());

    assert!(healed(), "the listener accepts connections");
    namespaces.drop_packets(1, 0);
    assert!(!connects(), "connected although requests are dropped");
    namespaces.heal();
    assert!(healed());
    namespaces.drop_packets(0, 1);
    assert!(!connects(), "connected although responses are dropped");
    namespaces.heal();
    assert!(healed());
    namespaces.set_link_down(0);
    assert!(!connects(), "connected although the member is partitioned");
    namespaces.heal();
    assert!(healed());
    listener.kill().unwrap();
    listener.wait().unwrap();
}
