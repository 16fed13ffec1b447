//! Clients that read, write and hold leases during the faults.
//!
//! - No two puts of a run have the same value, so an event identifies its put.

use std::{error::Error, time::Duration};

use client::{Client, ClientError, Code};
use history::{Compare, Keys, OpResult, Request, Target};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::sleep;
use types::{LeaseId, Revision};

use crate::{calls::call, context::RunContext, leases};

/// What a client's or member's task returns.
pub(crate) type TaskResult = Result<(), Box<dyn Error>>;

/// Reads and writes until the faults end.
pub(crate) async fn read_and_write(context: RunContext, client_id: u32) -> TaskResult {
    let client = context.client(client_id as usize);
    let mut client_state = ReaderWriter { rng: rng(&context, client_id), client_id, values: 0, seen: Vec::new() };
    while !context.are_faults_over() {
        let request = client_state.request(&context);
        if let Ok(response) = call(&context, &client, client_id, request).await {
            client_state.observe(&response.result);
        }
        let pause = client_state.rng.random_range(Duration::ZERO..=context.plan().client_pause);
        sleep(pause).await;
    }
    Ok(())
}

fn rng(context: &RunContext, client_id: u32) -> StdRng {
    StdRng::seed_from_u64(context.plan().seed.rotate_left(32) ^ u64::from(client_id))
}

struct ReaderWriter {
    rng: StdRng,
    client_id: u32,
    values: u64,
    /// For each key its last known revision and value.
    seen: Vec<(String, i64, String)>,
}

impl ReaderWriter {
    fn key(&mut self, context: &RunContext) -> String {
        format!("k{}", self.rng.random_range(0..context.plan().keys))
    }

    fn value(&mut self) -> String {
        self.values += 1;
        format!("{}.{}", self.client_id, self.values)
    }

    fn request(&mut self, context: &RunContext) -> Request {
        let key = self.key(context);
        match self.rng.random_range(0..20) {
            0..=4 => Request::read(Keys::One(key)),
            5 => Request::read(Keys::Prefix("k".to_owned())),
            6 => Request::read(Keys::All),
            7 => Request::Range { keys: Keys::One(key), revision: 0, serializable: true, limit: 0 },
            8 => {
                let back = self.rng.random_range(0..20);
                let revision = (context.observed() - back).max(1);
                Request::Range { keys: Keys::All, revision, serializable: false, limit: 3 }
            }
            9 => Request::Delete { keys: Keys::One(key), prev: true },
            10 if self.rng.random_bool(0.3) => Request::Delete { keys: Keys::Prefix("k".to_owned()), prev: false },
            10..=14 => self.compare_and_swap(key),
            _ => Request::put(key, self.value()),
        }
    }

    /// A put on the condition that the key is as last seen, or does not exist.
    fn compare_and_swap(&mut self, key: String) -> Request {
        let seen = self.seen.iter().find(|(seen, ..)| *seen == key);
        let target = match seen {
            Some((_, revision, _)) if self.rng.random_bool(0.5) => Target::ModRevision(*revision),
            Some((.., value)) => Target::Value(value.clone()),
            None => Target::Version(0),
        };
        let success = vec![Request::put(key.clone(), self.value()), Request::read(Keys::One(key.clone()))];
        let failure = vec![Request::read(Keys::One(key.clone()))];
        Request::Txn { compares: vec![Compare { key, target }], success, failure }
    }

    fn observe(&mut self, result: &OpResult) {
        match result {
            OpResult::Range { kvs, .. } => {
                for kv in kvs {
                    self.seen.retain(|(key, ..)| *key != kv.key);
                    self.seen.push((kv.key.clone(), kv.mod_revision, kv.value.clone()));
                }
            }
            OpResult::Txn { results, .. } => results.iter().for_each(|result| self.observe(result)),
            OpResult::Put { .. } | OpResult::Delete { .. } => {}
        }
    }
}

/// Holds one lease after another, each with its own keys.
pub(crate) async fn hold_leases(context: RunContext, client_id: u32) -> TaskResult {
    let client = context.client(client_id as usize);
    let mut rng = rng(&context, client_id);
    let mut held = 0;
    while !context.are_faults_over() {
        held += 1;
        let keys =
            (0..rng.random_range(1..=3)).map(|key| format!("{}{client_id}.{held}.{key}", leases::KEYS)).collect();
        hold_lease(&context, &client, client_id, keys, &mut rng).await;
        sleep(Duration::from_millis(rng.random_range(10..=200))).await;
    }
    Ok(())
}

async fn hold_lease(context: &RunContext, client: &Client, client_id: u32, keys: Vec<String>, rng: &mut StdRng) {
    let lease = LeaseId::new(rng.random_range(1..=i64::MAX)).expect("not 0");
    let mut called = context.now();
    let ttl = Duration::from_secs(rng.random_range(1..=3));
    context.leases().borrow_mut().request(lease, ttl);
    let Ok(granted) = client.lease_grant(ttl, Some(lease)).await else { return };
    let mut expires_at = called + granted.ttl;
    let put = |key: &String| Request::Put { key: key.clone(), value: key.clone(), lease: lease.get(), prev: false };
    let puts = Request::Txn { compares: Vec::new(), success: keys.iter().map(put).collect(), failure: Vec::new() };
    match call(context, client, client_id, puts).await {
        Ok(_) => context.leases().borrow_mut().guarantee(&keys, called, granted.ttl),
        Err(error) => return check_lease_expiry(context, &keys, expires_at, &error),
    }
    for _ in 0..rng.random_range(0..=4) {
        sleep(granted.ttl.mul_f64(rng.random_range(0.2..0.9))).await;
        if context.are_faults_over() {
            return;
        }
        called = context.now();
        match client.lease_keep_alive_once(lease).await {
            Ok(renewed) => {
                expires_at = called + renewed.ttl;
                context.leases().borrow_mut().guarantee(&keys, called, renewed.ttl);
            }
            Err(error) => return check_lease_expiry(context, &keys, expires_at, &error),
        }
    }
    if rng.random_bool(0.3) {
        context.leases().borrow_mut().release(&keys);
        // If the response is lost, the lease expires by itself.
        drop(client.lease_revoke(lease).await);
    }
}

/// Reports a violation if a lease expired before its TTL.
fn check_lease_expiry(context: &RunContext, keys: &[String], expires_at: Duration, error: &ClientError) {
    let now = context.now();
    if error.code() == Some(Code::NotFound) && now < expires_at {
        context.report(format!(
            "the lease of {keys:?} expired by {now:?}, but was guaranteed until {expires_at:?}: {error}"
        ));
    }
}

/// Compacts revisions that the permanent watchers have already seen.
pub(crate) async fn compact(context: RunContext, client_id: u32) -> TaskResult {
    let client = context.client(client_id as usize);
    let mut rng = rng(&context, client_id);
    while !context.are_faults_over() {
        sleep(Duration::from_millis(rng.random_range(50..=1_500))).await;
        let revision = context.observed() - rng.random_range(0..=10);
        if let Some(revision) = Revision::new(revision).filter(|revision| revision.get() > 1) {
            context.compact(revision.get());
            // An error is ignored: the revision may be compacted already, or a fault may fail the call.
            drop(client.compact(revision, rng.random_bool(0.2)).await);
        }
    }
    Ok(())
}
