//! One run, from its seed to the result.

use std::{
    any::Any,
    collections::BTreeSet,
    fmt,
    hash::{DefaultHasher, Hash, Hasher},
    thread,
    time::Duration,
};

use history::{Event, History, HistoryStats, Notification, check};
use turmoil::{Builder, Sim};

use crate::{
    churn,
    clients::{self, TaskResult},
    context::RunContext,
    fault_injection::FaultInjector,
    final_checks,
    machine::Machine,
    plan::{Fault, Plan},
    randomness, users, wall_clock, watchers,
};

/// The time limit of the recovery after the faults. A run that has not recovered by then never will.
const RECOVERY_MAX: Duration = Duration::from_secs(200);
/// Stack of a run's thread, as large as that of a main thread.
const STACK_BYTES: usize = 16 << 20;

/// A run without violations.
#[derive(Clone, Debug)]
pub(crate) struct PassedRun {
    /// The run's plan.
    pub(crate) plan: Plan,
    /// A hash of everything that the clients saw, and when. Equal runs have equal digests.
    digest: u64,
    /// Statistics of the history.
    report: HistoryStats,
    /// Duration in simulated time.
    pub(crate) took: Duration,
}

impl fmt::Display for PassedRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { seed, members, faults, has_users, .. } = &self.plan;
        let Self { digest, report, took, .. } = self;
        let users = if *has_users { "users, " } else { "" };
        write!(f, "seed {seed}: {digest:016x}: {members} members, {users}{faults:?}, {took:?}: {report}")
    }
}

/// A run with violations.
#[derive(Clone, Debug)]
pub(crate) struct FailedRun {
    /// The run's plan.
    pub(crate) plan: Plan,
    /// The violations.
    pub(crate) violations: Vec<String>,
}

impl fmt::Display for FailedRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:#?}", self.plan)?;
        self.violations.iter().take(10).try_for_each(|violation| writeln!(f, "- {violation}"))?;
        if self.violations.len() > 10 {
            writeln!(f, "- and {} more", self.violations.len() - 10)?;
        }
        f.write_str(&rerun_command(self.plan.seed))
    }
}

/// The command that reproduces one seed.
pub(crate) fn rerun_command(seed: u64) -> String {
    format!("reproduce with: MESHSTORE_SIM_SEED={seed} make test TEST=all_seeds_pass")
}

/// Runs the plan of a seed on a new thread, after calling `prepare` there: random numbers depend on the thread.
///
/// One process runs one seed, because tokio counts the runtimes of a process, and its random numbers depend on the
/// count.
///
/// # Errors
/// The violations.
pub(crate) fn run(seed: u64, prepare: impl FnOnce() + Send + 'static) -> Result<PassedRun, Box<FailedRun>> {
    let plan = Plan::of(seed);
    let theirs = plan.clone();
    let run = thread::Builder::new().name(format!("seed-{seed}")).stack_size(STACK_BYTES).spawn(move || {
        randomness::begin(theirs.seed);
        prepare();
        simulate(&theirs)
    });
    let simulated = match run {
        Ok(run) => run.join().unwrap_or_else(|panicked| Err(vec![format!("panicked: {}", panic_message(&*panicked))])),
        Err(error) => Err(vec![error.to_string()]),
    };
    simulated.map_err(|violations| Box::new(FailedRun { plan, violations }))
}

fn panic_message(panicked: &(dyn Any + Send)) -> String {
    let text = panicked.downcast_ref::<String>().cloned();
    text.or_else(|| panicked.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}

fn simulate(plan: &Plan) -> Result<PassedRun, Vec<String>> {
    let mut simulation = Simulation::new(plan);
    simulation.inject_faults().and_then(|()| simulation.recover()).map_err(|error| vec![error.to_string()])?;
    let Simulation { sim, context, .. } = simulation;
    let mut history = context.recorder().history();
    ignore_compacted_prev(&mut history, &context.compactions());
    let mut all_violations = context.violations();
    all_violations.extend(context.leases().borrow().check(&history));
    all_violations.extend(context.permissions().borrow().check(&history));
    let report = check(&history);
    if let Err(violations) = &report {
        all_violations.extend(violations.iter().map(ToString::to_string));
    }
    match report {
        Ok(report) if all_violations.is_empty() => {
            Ok(PassedRun { plan: plan.clone(), digest: digest(&history), report, took: sim.elapsed() })
        }
        _ => Err(all_violations),
    }
}

/// After a compaction, an event at the compacted revision may lack its previous value, as in etcd. The checks then
/// ignore the previous values of such a watch.
fn ignore_compacted_prev(history: &mut History, compactions: &BTreeSet<i64>) {
    for watch in history.watches.iter_mut().filter(|watch| watch.spec.prev) {
        let lacks_prev = |event: &Event| event.prev.is_none() && compactions.contains(&event.revision);
        if watch.events().any(lacks_prev) {
            watch.spec.prev = false;
            for (_, notification) in &mut watch.notifications {
                if let Notification::Events { events, .. } = notification {
                    for event in events {
                        event.prev = None;
                    }
                }
            }
        }
    }
}

fn digest(history: &History) -> u64 {
    let mut hasher = DefaultHasher::new();
    format!("{history:?}").hash(&mut hasher);
    hasher.finish()
}

/// The simulated cluster and its clients.
struct Simulation<'a> {
    sim: Sim<'a>,
    context: RunContext,
    machines: Vec<Machine>,
}

impl Simulation<'_> {
    fn new(plan: &Plan) -> Self {
        let mut sim = Builder::new()
            .rng_seed(plan.seed)
            .simulation_duration(plan.faults_for + RECOVERY_MAX)
            .min_message_latency(Duration::from_micros(100))
            .max_message_latency(plan.latency_max)
            .tcp_capacity(4_096)
            .build();
        let machines: Vec<Machine> = (1..=plan.members).map(|number| Machine::initial_member(number, plan)).collect();
        let context = RunContext::new(plan, &machines);
        for machine in &machines {
            host(&mut sim, machine);
        }
        let mut simulation = Self { sim, context, machines };
        simulation.clients();
        simulation
    }

    fn clients(&mut self) {
        let plan = self.context.plan().clone();
        for client_id in 1..=plan.clients {
            self.during_faults(client_id, clients::read_and_write);
        }
        for client_id in 101..=102 {
            self.client(client_id, watchers::watch_everything);
        }
        self.during_faults(201, watchers::watch_briefly);
        self.during_faults(301, clients::hold_leases);
        if plan.has(Fault::Compaction) {
            self.during_faults(401, clients::compact);
        }
        if plan.has(Fault::Churn) {
            self.during_faults(501, churn::churn);
        }
        if plan.has_users {
            self.during_faults(601, users::administer);
            for client_id in users::PERMISSION_USERS {
                self.during_faults(client_id, users::use_permissions);
            }
            for client_id in (users::REVOKED_WRITERS..).take(plan.members) {
                self.during_faults(client_id, users::write_revoked);
            }
        }
    }

    /// Starts a client that acts until the faults end.
    fn during_faults<F: Future<Output = TaskResult> + 'static>(
        &mut self,
        client_id: u32,
        act: impl FnOnce(RunContext, u32) -> F + 'static,
    ) {
        self.client(client_id, move |context, client_id| context.clone().during_faults(act(context, client_id)));
    }

    fn client<F: Future<Output = TaskResult> + 'static>(
        &mut self,
        client_id: u32,
        act: impl FnOnce(RunContext, u32) -> F,
    ) {
        self.sim.client(format!("c{client_id}"), act(self.context.clone(), client_id));
    }

    fn step(&mut self) -> Result<bool, Box<dyn std::error::Error>> {
        let now = self.sim.elapsed();
        self.context.set_now(now);
        wall_clock::set_elapsed(now);
        let ended = self.sim.step()?;
        for (number, cluster, member) in self.context.take_added() {
            let machine = Machine::joiner(number, (cluster, member), self.context.plan());
            host(&mut self.sim, &machine);
            self.machines.push(machine);
            self.context.set_machines(&self.machines);
        }
        Ok(ended)
    }

    fn inject_faults(&mut self) -> Result<(), Box<dyn std::error::Error>> {
        let mut injector = FaultInjector::new(self.context.plan());
        while self.sim.elapsed() < self.context.plan().faults_for {
            injector.act(&mut self.sim, &self.machines, self.context.now());
            self.step()?;
        }
        injector.heal_all(&mut self.sim, &self.machines);
        Ok(())
    }

    fn recover(&mut self) -> Result<(), Box<dyn std::error::Error>> {
        self.context.end_faults();
        self.client(901, final_checks::check_cluster);
        while !self.step()? {}
        Ok(())
    }
}

fn host(sim: &mut Sim<'_>, machine: &Machine) {
    let theirs = machine.clone();
    sim.host(machine.name(), move || theirs.clone().run());
}
