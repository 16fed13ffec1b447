//! Sends the same random requests to meshstore and etcd, and compares the responses.
//!
//! - A seed always gives the same sequence of requests. A failure prints the seed, the operation, both responses, the
//!   shortest failing sequence that was found, and the command that repeats it.
//! - Responses are compared field by field, except for IDs, terms and remaining TTLs; errors by code and message.
//! - Deliberate differences are in `docs/migration/etcd-differences.md`. This test knows them by name and counts them.
//!
//! Variables:
//! - `MESHSTORE_TEST_LONG=1` sends twenty times as many requests.
//! - `MESHSTORE_DIFFERENTIAL_SEED=7` starts with another seed; `MESHSTORE_DIFFERENTIAL_OPERATIONS` sets the length.
//! - `MESHSTORE_ETCD=/usr/bin/etcd` compares with another etcd.
//! - `MESHSTORE_DIFFERENTIAL_USERS=1` enables auth with any etcd. Otherwise one in three sequences enables it,
//!   and only if etcd is at least 3.5.30: earlier releases do not check all permissions.

mod difference;
mod operation;
mod order;
mod server;
mod shrink;
mod users;
mod watches;

use std::{collections::BTreeMap, env, path::PathBuf, process::Command};

use harness::{quick_or_long, tools};
use proto::etcdserverpb as pb;
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};

use self::{
    difference::Difference,
    operation::{Operation, StoreState},
    server::{Reply, TestServer},
    users::{AuthOp, Caller},
};

/// Operations in a quick run: three sequences, one of them with auth enabled.
const OPERATIONS_QUICK: usize = 3_000;
const OPERATIONS_LONG: usize = 180_000;
/// The most operations in a sequence. Each sequence has its own pair of servers.
const SEQUENCE: usize = 3_000;
/// Number of concurrent sequences: while one pair of servers waits, another one works.
const CONCURRENCY: usize = 2;
/// One in this many sequences has auth enabled.
const USERS_EVERY: u64 = 3;

/// The first patch release of etcd 3.5 whose permission checks equal ours.
const FIRST_COMPARABLE_PATCH: u32 = 30;

/// Lines shown before the first difference.
const CONTEXT: usize = 6;

/// How often each deliberate difference occurred.
type KnownDifferences = BTreeMap<Difference, usize>;

/// The first operation with different responses.
struct Mismatch {
    /// All operations up to this one.
    operations: Vec<String>,
    what: String,
}

#[tokio::test(flavor = "multi_thread")]
async fn random_requests_get_the_same_responses_from_etcd() {
    let operations = variable("OPERATIONS").unwrap_or_else(|| quick_or_long(OPERATIONS_QUICK, OPERATIONS_LONG));
    let first_seed = variable("SEED").unwrap_or(1);
    // A run with a given seed repeats exactly that sequence.
    let sequences_min = if variable::<u64>("SEED").is_some() { 1 } else { 3 };
    let seeds: Vec<_> = (first_seed..).take(operations.div_ceil(SEQUENCE).max(sequences_min)).collect();
    let length = operations.div_ceil(seeds.len());
    let mut known_differences = KnownDifferences::new();
    for seeds in seeds.chunks(CONCURRENCY) {
        let running: Vec<_> = seeds.iter().map(|&seed| tokio::spawn(sequence(seed, length))).collect();
        for sequence in running {
            let outcome = sequence.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            for (difference, count) in outcome {
                *known_differences.entry(difference).or_default() += count;
            }
        }
    }
    for (difference, count) in known_differences {
        eprintln!("known difference, {count} times: {}", difference.heading());
    }
}

#[test]
fn every_deliberate_difference_is_documented() {
    let document = include_str!("../../docs/migration/etcd-differences.md");
    let headings: Vec<_> = document.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    for difference in Difference::ALL {
        assert!(headings.contains(&difference.heading()), "{}", difference.heading());
    }
}

/// A number from the environment.
fn variable<T: std::str::FromStr>(name: &str) -> Option<T> {
    let value = env::var(format!("MESHSTORE_DIFFERENTIAL_{name}")).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("MESHSTORE_DIFFERENTIAL_{name}={value} is not a number")))
}

/// The etcd that `scripts/setup.sh test` installed, or the one that `MESHSTORE_ETCD` names.
fn etcd() -> PathBuf {
    env::var("MESHSTORE_ETCD").map_or_else(|_| tools().join("etcd"), PathBuf::from)
}

/// Whether the permission checks of this etcd can be compared with ours.
fn has_comparable_permissions() -> bool {
    let version = Command::new(etcd()).arg("--version").output().unwrap().stdout;
    let version = String::from_utf8_lossy(&version).into_owned();
    let patch = version.lines().find_map(|line| line.strip_prefix("etcd Version: 3.5."));
    patch.and_then(|patch| patch.trim().parse().ok()).is_some_and(|patch: u32| patch >= FIRST_COMPARABLE_PATCH)
}

async fn sequence(seed: u64, length: usize) -> KnownDifferences {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let numbers: Vec<u64> = (0..length).map(|_| rng.random()).collect();
    let mut known_differences = KnownDifferences::new();
    let with_auth =
        seed.is_multiple_of(USERS_EVERY) && (variable::<u8>("USERS").is_some() || has_comparable_permissions());
    let Err(mismatch) = run(&numbers, with_auth, &mut known_differences).await else { return known_differences };
    let index = mismatch.operations.len() - 1;
    eprintln!("seed {seed}, operation {index}: {}\n{}", mismatch.operations[index], mismatch.what);
    let Mismatch { operations, what } = shrink::shortest(numbers[..=index].to_vec(), with_auth, mismatch).await;
    panic!(
        "seed {seed}, operation {index} of {length} has different responses. The shortest failing sequence found:\n\
         {}\n{what}\nrun it again: MESHSTORE_DIFFERENTIAL_SEED={seed} MESHSTORE_DIFFERENTIAL_OPERATIONS={length} \
         cargo test --test end_to_end random_requests",
        operations.join("\n")
    );
}

/// Sends a sequence to a new pair of servers.
async fn run(numbers: &[u64], with_auth: bool, known_differences: &mut KnownDifferences) -> Result<(), Mismatch> {
    let mut pair = ServerPair::start().await;
    let mut operations = Vec::new();
    if with_auth {
        pair.with_auth = true;
        for auth_op in users::setup() {
            let outcome = pair.step(&Operation::AuthOp(auth_op), Caller::Root, known_differences).await;
            outcome.unwrap_or_else(|what| panic!("creating the users: {what}"));
        }
    }
    for &number in numbers {
        let (operation, caller) = pair.operation(number);
        operations.push(format!("{caller:?}: {operation:?}"));
        if let Err(what) = pair.step(&operation, caller, known_differences).await {
            return Err(Mismatch { operations, what });
        }
    }
    Ok(())
}

/// Both servers, after the same requests.
struct ServerPair {
    etcd: TestServer,
    ours: TestServer,
    revision: i64,
    compacted: i64,
    alarm: Option<i32>,
    with_auth: bool,
}

impl ServerPair {
    async fn start() -> Self {
        let program = etcd();
        let (etcd, ours) = tokio::join!(TestServer::etcd(program.to_str().unwrap()), TestServer::meshstore());
        Self { etcd, ours, revision: 1, compacted: -1, alarm: None, with_auth: false }
    }

    fn state(&self) -> StoreState {
        StoreState {
            revision: self.revision,
            compacted: self.compacted,
            watches: self.etcd.watches.active(),
            alarm: self.alarm,
            with_auth: self.with_auth,
        }
    }

    fn operation(&self, number: u64) -> (Operation, Caller) {
        Operation::new(number, &self.state())
    }

    /// Sends an operation to both servers and compares the responses.
    async fn step(
        &mut self,
        operation: &Operation,
        caller: Caller,
        known_differences: &mut KnownDifferences,
    ) -> Result<(), String> {
        if operation.needs_synced_watches() {
            if self.etcd.watches.has_future_watch(self.revision) {
                return Ok(());
            }
            self.compare_synced_watches().await?;
        }
        if let Operation::AuthOp(AuthOp::Enable(_)) = operation {
            *known_differences.entry(Difference::ForbiddenWatch).or_default() += self.cancel_watches().await?;
        }
        let state = self.state();
        // Some invalid transactions must not reach etcd: it would accept them or crash.
        let (theirs, ours) = if operation.may_crash_etcd() {
            let ours = self.ours.call(operation, caller, &state).await?;
            if let Some(difference) = Difference::before_etcd(operation, &ours) {
                *known_differences.entry(difference).or_default() += 1;
                return Ok(());
            }
            (self.etcd.call(operation, caller, &state).await, Ok(ours))
        } else {
            tokio::join!(self.etcd.call(operation, caller, &state), self.ours.call(operation, caller, &state))
        };
        let mut theirs = theirs.map_err(|violation| format!("etcd: {violation}"))?;
        let ours = ours.map_err(|violation| format!("meshstore: {violation}"))?;
        for difference in order::align(operation, &mut theirs, &ours) {
            *known_differences.entry(difference).or_default() += 1;
        }
        if !theirs.agrees(&ours) {
            let difference = Difference::between(operation, &theirs, &ours);
            let difference = difference.ok_or_else(|| different(&theirs, &ours))?;
            *known_differences.entry(difference).or_default() += 1;
        }
        self.update_state(operation, &theirs);
        match operation {
            Operation::WatchCreate(_) => {
                let canceled = self.ours.watches.received.last().is_some_and(|received| received.canceled.is_some());
                *known_differences.entry(Difference::CompactedWatch).or_default() += usize::from(canceled);
                self.same_watches(false)?;
            }
            Operation::WatchCancel(_) => self.same_watches(false)?,
            _ => {}
        }
        Ok(())
    }

    fn update_state(&mut self, operation: &Operation, reply: &Reply) {
        self.revision = reply.revision().unwrap_or(self.revision).max(self.revision);
        match (operation, reply) {
            (Operation::Compact(compact), Reply::Compact(_)) => self.compacted = compact.revision,
            (Operation::Alarm(request), Reply::Alarm(_)) => {
                use pb::{AlarmType, alarm_request::AlarmAction};
                let kind = Some(request.alarm).filter(|kind| *kind != i32::from(AlarmType::None));
                match AlarmAction::try_from(request.action) {
                    Ok(AlarmAction::Activate) => self.alarm = kind.or(self.alarm),
                    Ok(AlarmAction::Deactivate) => self.alarm = self.alarm.filter(|raised| Some(*raised) != kind),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    /// Cancels all watches. They have no user, so ours would be canceled when authentication is enabled, and etcd's
    /// continue. Returns their number.
    async fn cancel_watches(&mut self) -> Result<usize, String> {
        let active = self.etcd.watches.active();
        for &watch_id in &active {
            let request = pb::WatchCancelRequest { watch_id };
            let (theirs, ours) = tokio::join!(self.etcd.watches.cancel(request), self.ours.watches.cancel(request));
            theirs.map_err(|violation| format!("etcd: {violation}"))?;
            ours.map_err(|violation| format!("meshstore: {violation}"))?;
        }
        self.same_watches(false)?;
        Ok(active.len())
    }

    /// Waits until all watches have received all events, and compares them.
    async fn compare_synced_watches(&mut self) -> Result<(), String> {
        let revision = self.revision;
        let (theirs, ours) = tokio::join!(self.etcd.watches.progress(revision), self.ours.watches.progress(revision));
        theirs.map_err(|violation| format!("etcd: {violation}"))?;
        ours.map_err(|violation| format!("meshstore: {violation}"))?;
        self.same_watches(true)
    }

    /// Compares the creation and cancellation of all watches. Compares their events too if they are `synced`, that is,
    /// complete.
    fn same_watches(&mut self, synced: bool) -> Result<(), String> {
        let theirs = &mut self.etcd.watches.received;
        let ours = &mut self.ours.watches.received;
        for (theirs, ours) in theirs.iter_mut().zip(ours) {
            let same_lifecycle = theirs.created == ours.created && theirs.canceled == ours.canceled;
            if !same_lifecycle || (synced && theirs.events != ours.events) {
                return Err(different(theirs, ours));
            }
            if synced {
                theirs.events.clear();
                ours.events.clear();
            }
        }
        Ok(())
    }
}

/// The lines in which two responses differ, with some context.
fn different(theirs: &impl std::fmt::Debug, ours: &impl std::fmt::Debug) -> String {
    let theirs = format!("{theirs:#?}");
    let ours = format!("{ours:#?}");
    let (theirs, ours): (Vec<_>, Vec<_>) = (theirs.lines().collect(), ours.lines().collect());
    let same = |pairs: &mut dyn Iterator<Item = (&&str, &&str)>| pairs.take_while(|(one, other)| one == other).count();
    let head = same(&mut theirs.iter().zip(&ours));
    let tail = same(&mut theirs.iter().rev().zip(ours.iter().rev())).min(theirs.len().min(ours.len()) - head);
    let part = |lines: &[&str]| lines[head.saturating_sub(CONTEXT)..lines.len() - tail].join("\n");
    format!("etcd, from line {head}:\n{}\nmeshstore:\n{}", part(&theirs), part(&ours))
}
