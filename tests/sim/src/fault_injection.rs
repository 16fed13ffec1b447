//! Injects the faults of a run.
//!
//! Owns: the current faults, and when each of them ends.
//!
//! - Faults begin and end between two steps of the simulation, while no host runs.
//! - Every fault ends after a while. When the run recovers, all of them end.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use turmoil::Sim;

use crate::{
    machine::Machine,
    plan::{Fault, Plan},
};

/// The current faults.
pub(crate) struct FaultInjector {
    plan: Plan,
    rng: StdRng,
    next: Duration,
    /// When each stopped member is started again.
    down: BTreeMap<String, Duration>,
    /// When the network is healed.
    heal_at: Option<Duration>,
    /// When each slow disk is fast again.
    slow: Vec<(Duration, Machine)>,
}

impl FaultInjector {
    pub(crate) fn new(plan: &Plan) -> Self {
        let rng = StdRng::seed_from_u64(!plan.seed);
        let down = BTreeMap::new();
        let slow = Vec::new();
        Self { plan: plan.clone(), rng, next: Duration::from_millis(500), down, heal_at: None, slow }
    }

    /// Ends the faults that are due, and may begin a new one.
    pub(crate) fn act(&mut self, sim: &mut Sim<'_>, machines: &[Machine], now: Duration) {
        self.heal_due_faults(sim, machines, now);
        self.start_after_shutdown(sim, machines);
        if now < self.next {
            return;
        }
        self.next = now + self.plan.pause.mul_f64(self.rng.random_range(0.3..2.0));
        let faults: Vec<Fault> = self.plan.faults.iter().copied().collect();
        if let Some(fault) = faults.choose(&mut self.rng) {
            self.inject(*fault, sim, machines, now);
        }
    }

    fn inject(&mut self, fault: Fault, sim: &mut Sim<'_>, machines: &[Machine], now: Duration) {
        let up: Vec<&Machine> = machines.iter().filter(|machine| !self.down.contains_key(machine.name())).collect();
        let Some(&victim) = up.choose(&mut self.rng) else { return };
        match fault {
            Fault::Crash => {
                sim.crash(victim.name());
                // The state is not written ahead, so a crash of the process loses as much of it as a power loss.
                victim.lose_power(|batches| self.rng.random_range(0..=batches));
                self.keep_down(victim, now);
            }
            Fault::PowerLoss => {
                // Half of the power losses hit several machines at once.
                let count = if self.rng.random_bool(0.5) { 1 } else { self.rng.random_range(1..=up.len()) };
                let victims: Vec<&Machine> = up.sample(&mut self.rng, count).copied().collect();
                for victim in victims {
                    sim.crash(victim.name());
                    victim.lose_power(|batches| self.rng.random_range(0..=batches));
                    self.keep_down(victim, now);
                }
            }
            Fault::Restart => {
                victim.request_shutdown();
                self.keep_down(victim, now + Duration::from_secs(1));
            }
            Fault::Partition => {
                let (one, other): (Vec<&Machine>, Vec<&Machine>) =
                    machines.iter().partition(|_| self.rng.random_bool(0.5));
                pairs(&one, &other).for_each(|(one, other)| sim.partition(one.name(), other.name()));
                self.schedule_heal(now);
            }
            Fault::AsymmetricPartition => {
                let others = machines.iter().filter(|machine| machine.name() != victim.name());
                let drops_inbound = self.rng.random_bool(0.5);
                let all = self.rng.random_bool(0.5);
                for other in others.filter(|_| all || self.rng.random_bool(0.5)).collect::<Vec<_>>() {
                    let (from, to) = if drops_inbound { (other, victim) } else { (victim, other) };
                    sim.partition_oneway(from.name(), to.name());
                }
                self.schedule_heal(now);
            }
            Fault::Stall => {
                let others = machines.iter().filter(|machine| machine.name() != victim.name());
                others.for_each(|other| sim.hold(victim.name(), other.name()));
                self.schedule_heal(now);
            }
            Fault::PacketLoss => sim.set_fail_rate(self.plan.loss * self.rng.random_range(0.0..2.0)),
            Fault::SlowDisk => {
                let sync = *[20, 100, 1_000, 4_000].choose(&mut self.rng).expect("there are some");
                victim.slow_disk(Some(Duration::from_millis(sync)));
                let until = now + self.fault_duration();
                self.slow.push((until, victim.clone()));
            }
            Fault::ClockJump => {
                let max = *[2, 10, 3_600].choose(&mut self.rng).expect("there are some");
                for machine in machines {
                    if self.rng.random_bool(0.5) {
                        machine.wall_clock().step_by(self.rng.random_range(-max..=max));
                    }
                }
            }
            // Client tasks inject membership changes and compactions themselves.
            Fault::Churn | Fault::Compaction => {}
        }
    }

    fn fault_duration(&mut self) -> Duration {
        self.plan.election_timeout.mul_f64(self.rng.random_range(0.3..4.0))
    }

    fn keep_down(&mut self, machine: &Machine, from: Duration) {
        let until = from + self.fault_duration();
        self.down.insert(machine.name().to_owned(), until);
    }

    fn schedule_heal(&mut self, now: Duration) {
        let until = now + self.fault_duration();
        self.heal_at = Some(self.heal_at.map_or(until, |before| before.max(until)));
    }

    fn heal_due_faults(&mut self, sim: &mut Sim<'_>, machines: &[Machine], now: Duration) {
        let is_due = |until: Duration| until <= now;
        let mut to_restart: Vec<String> = Vec::new();
        self.down.retain(|name, until| {
            to_restart.extend(is_due(*until).then(|| name.clone()));
            !is_due(*until)
        });
        for name in to_restart {
            start(sim, machines, &name);
        }
        if self.heal_at.is_some_and(is_due) {
            self.heal_at = None;
            heal_network(sim, machines);
        }
        self.slow.retain(|(until, machine)| {
            if is_due(*until) {
                machine.slow_disk(None);
            }
            !is_due(*until)
        });
    }

    /// Heals all faults.
    pub(crate) fn heal_all(mut self, sim: &mut Sim<'_>, machines: &[Machine]) {
        sim.set_fail_rate(0.0);
        self.heal_due_faults(sim, machines, Duration::MAX);
        heal_network(sim, machines);
        self.start_after_shutdown(sim, machines);
    }

    /// Starts the members that have finished a graceful shutdown late. A shutdown may take longer than the planned
    /// pause.
    fn start_after_shutdown(&self, sim: &mut Sim<'_>, machines: &[Machine]) {
        for machine in machines.iter().filter(|machine| !self.down.contains_key(machine.name())) {
            if !sim.is_host_running(machine.name()) {
                start(sim, machines, machine.name());
            }
        }
    }
}

/// Starts a member again, unless it was removed from the cluster.
fn start(sim: &mut Sim<'_>, machines: &[Machine], name: &str) {
    if machines.iter().any(|machine| machine.name() == name && !machine.is_removed()) {
        sim.bounce(name);
    }
}

/// Delivers the delayed messages.
fn heal_network(sim: &Sim<'_>, machines: &[Machine]) {
    for (at, one) in machines.iter().enumerate() {
        for other in &machines[at + 1..] {
            sim.release(one.name(), other.name());
        }
    }
}

fn pairs<'a>(one: &'a [&'a Machine], other: &'a [&'a Machine]) -> impl Iterator<Item = (&'a Machine, &'a Machine)> {
    one.iter().flat_map(move |one| other.iter().map(move |other| (*one, *other)))
}
