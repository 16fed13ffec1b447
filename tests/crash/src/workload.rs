//! Writes unique keys and revocations, and checks that a member has those that were acknowledged.
//!
//! No write replaces another one, so no later write can hide the loss of an earlier one.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD as BASE64};
use rand::{Rng, SeedableRng, rngs::StdRng};
use serde_json::{Value, json};

use crate::{member::Member, recorder::Recorder};

/// A small value. Its frame in the journal can span two sectors.
pub(crate) const SMALL_BYTES: usize = 300;
/// A large value. About 80 of them fill a memtable, or a segment of the journal.
pub(crate) const LARGE_BYTES: usize = 210_000;
/// The flags that make a member take a snapshot and purge its log early.
pub(crate) const SHORT_LOG: &str = "--snapshot-count 200 --snapshot-catchup-entries 20";

/// The writes of a run. Each has the position in the recording at which it was acknowledged.
pub(crate) struct Workload {
    /// Random bytes in base64, from which the values are cut. They cannot be compressed.
    noise: String,
    /// The position and the value of each key. Keys and values are in base64.
    puts: BTreeMap<String, (usize, String)>,
    /// The position of each revocation, with the serial number of its certificate.
    revocations: Vec<(usize, String)>,
}

impl Workload {
    pub(crate) fn new(seed: u64) -> Self {
        let mut noise = vec![0; 2 * LARGE_BYTES];
        StdRng::seed_from_u64(seed).fill_bytes(&mut noise);
        Self { noise: BASE64.encode(noise), puts: BTreeMap::new(), revocations: Vec::new() }
    }

    /// Puts `count` values of `bytes`, a multiple of three. Then it issues a certificate, and revokes it.
    pub(crate) fn write(&mut self, member: &mut Member, recorder: Option<&Recorder>, count: usize, bytes: usize) {
        for _ in 0..count {
            let value = self.noise[4 * self.puts.len()..][..bytes / 3 * 4].to_owned();
            self.put(member, recorder, value);
        }
        let identity = format!("crash/number-{}", self.revocations.len());
        member.retry(|member| issue(member, &identity)).unwrap();
        let serial = certificates(member, &identity).unwrap().into_keys().next().unwrap();
        member.retry(|member| member.cli(&format!("identity revoke --serial {serial} --reason test"))).unwrap();
        self.revocations.push((recorder.map_or(0, Recorder::position), serial));
    }

    /// Puts a value whose sectors look as if they had never been written.
    pub(crate) fn put_zeros(&mut self, member: &mut Member) {
        self.put(member, None, BASE64.encode([0; 2048]));
    }

    fn put(&mut self, member: &mut Member, recorder: Option<&Recorder>, value: String) {
        let key = BASE64.encode(format!("k/{:06}", self.puts.len()));
        let request = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        member.retry(|member| member.post("/v3/kv/put", &request)).unwrap();
        self.puts.insert(key, (recorder.map_or(0, Recorder::position), value));
    }

    /// The positions at which a write was acknowledged.
    pub(crate) fn positions(&self) -> Vec<usize> {
        self.puts.values().chain(&self.revocations).map(|(position, _)| *position).collect()
    }

    /// Checks that a member has each write that was acknowledged by `position`, and no value that was never written.
    /// It must also accept a put, and issue a certificate.
    pub(crate) fn verify(&self, member: &mut Member, position: usize) -> Result<()> {
        let found = member.retry(keys)?;
        let acknowledged: Vec<_> = self.puts.iter().filter(|(_, (at, _))| *at <= position).collect();
        let lost = acknowledged.iter().filter(|(key, _)| !found.contains_key(*key)).count();
        ensure!(lost == 0, "the member serves, but has lost {lost} of {} acknowledged keys", acknowledged.len());
        let wrong =
            found.iter().filter(|(key, value)| self.puts.get(*key).is_none_or(|(_, put)| put != *value)).count();
        ensure!(wrong == 0, "the member serves {wrong} values that were never written");

        ensure!(member.directory().join("credentials/admin.crt").exists(), "the member serves, but has no credentials");
        let found = member.retry(|member| certificates(member, "crash"))?;
        let acknowledged = self.revocations.iter().filter(|(at, _)| *at <= position);
        let lost = acknowledged.filter(|(_, serial)| found.get(serial) != Some(&true)).count();
        ensure!(lost == 0, "the member serves, but has lost {lost} acknowledged revocations");

        member.retry(|member| member.post("/v3/kv/put", &json!({ "key": BASE64.encode("after") }).to_string()))?;
        member.retry(|member| issue(member, "crash/after"))
    }
}

/// The keys of the workload that a member has, with their values.
fn keys(member: &Member) -> Result<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    let mut from = b"k/".to_vec();
    loop {
        let request = json!({ "key": BASE64.encode(&from), "range_end": BASE64.encode("k0"), "limit": 100 });
        let page = member.post("/v3/kv/range", &request.to_string())?;
        for pair in page["kvs"].as_array().into_iter().flatten() {
            let key = pair["key"].as_str().context("a pair has no key")?;
            from = [BASE64.decode(key)?, vec![0]].concat();
            found.insert(key.to_owned(), pair["value"].as_str().unwrap_or_default().to_owned());
        }
        if page["more"] != true {
            return Ok(found);
        }
    }
}

fn issue(member: &Member, identity: &str) -> Result<()> {
    let out = tempfile::tempdir()?;
    member.cli(&format!("identity issue {identity} --out {}", out.path().display())).map(drop)
}

/// The serial numbers of the certificates of a namespace or an identity, and whether each is revoked.
fn certificates(member: &Member, holder: &str) -> Result<BTreeMap<String, bool>> {
    let list: Value = serde_json::from_str(&member.cli(&format!("identity list {holder} --all --output json"))?)?;
    let row = |one: &Value| Some((one["serial"].as_str()?.to_owned(), !one["revoked"].is_null()));
    Ok(list["certificates"].as_array().into_iter().flatten().filter_map(row).collect())
}
