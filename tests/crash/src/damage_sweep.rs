//! Damages one file or directory of a member that is not running, and starts the member up to two times.
//!
//! The member must have all acknowledged data, or refuse to start and change nothing. The second start is the one that
//! a service manager would make.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use crate::{
    files,
    member::Member,
    sweep::Sweep,
    workload::{LARGE_BYTES, SHORT_LOG, SMALL_BYTES, Workload},
};

/// RocksDB's MANIFEST consists of blocks of this size.
const MANIFEST_BLOCK_BYTES: usize = 32 << 10;
/// The header of a record in such a block: four bytes of checksum, two of length, and one for the type.
const RECORD_HEADER_BYTES: usize = 7;

#[test]
fn a_stopped_member_has_all_data_or_changes_nothing() {
    sweep_damage(SHORT_LOG, 80, Member::stop);
}

#[test]
fn a_killed_member_has_all_data_or_changes_nothing() {
    sweep_damage(SHORT_LOG, 80, drop);
}

/// With the default flags this log is never purged, so the member can rebuild its state from it.
#[test]
fn a_killed_member_with_its_whole_log_has_all_data_or_changes_nothing() {
    sweep_damage("", 2, drop);
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    Delete,
    Truncate { length: usize },
    Flip { offset: usize, bit: u8 },
}

struct Case {
    /// Relative to the data directory.
    path: PathBuf,
    damage: Damage,
    /// Whether every sample has this case, because the file that is left looks intact, or like that of a new member.
    is_essential: bool,
}

fn sweep_damage(flags: &str, large_values: usize, end: fn(Member)) {
    let Some(mut sweep) = Sweep::begin() else { return };
    let intact = sweep.path("intact");
    fs::create_dir(&intact).unwrap();
    let mut workload = Workload::new(sweep.seed);
    let mut member = Member::start(&intact, "127.0.0.1", flags);
    workload.write(&mut member, None, 220, SMALL_BYTES);
    workload.write(&mut member, None, large_values, LARGE_BYTES);
    workload.write(&mut member, None, 20, SMALL_BYTES);
    workload.put_zeros(&mut member);
    let ids = member_ids(&member).unwrap();
    end(member);

    let verify = |member: &mut Member| {
        workload.verify(member, usize::MAX)?;
        let found = member.retry(member_ids)?;
        ensure!(found == ids, "the member serves as {found}, but was {ids}");
        Ok(())
    };
    // Otherwise a member that always refuses would pass.
    let undamaged = |disk: &Path| verify(&mut Member::start(disk, "127.0.0.1", flags));
    sweep.check("no damage", flags, |disk, _| files::copy(&intact, disk), undamaged);

    let mut random = StdRng::seed_from_u64(sweep.seed);
    let mut cases = cases(&intact.join("data"), &mut random);
    cases.shuffle(&mut random);
    // A MANIFEST has far more cases than other files, so the sample takes one case from each file in turn.
    let mut turns = BTreeMap::new();
    cases.sort_by_cached_key(|case| {
        (!case.is_essential, *turns.entry(case.path.clone()).and_modify(|turn| *turn += 1).or_insert(0))
    });
    println!("the sample is from {} cases", cases.len());
    for Case { path, damage, .. } in cases.iter().take(sweep.count) {
        let build = |disk: &Path, _: &mut StdRng| {
            files::copy(&intact, disk);
            damage.apply(&disk.join("data").join(path));
        };
        let check = |disk: &Path| serves_or_changes_nothing(disk, flags, verify);
        sweep.check(&format!("{}: {damage:?}", path.display()), flags, build, check);
    }
    sweep.finish();
}

fn serves_or_changes_nothing(disk: &Path, flags: &str, verify: impl Fn(&mut Member) -> Result<()>) -> Result<()> {
    let before = contents(disk);
    for start in 1..=2 {
        let mut member = Member::start(disk, "127.0.0.1", flags);
        let Err(error) = verify(&mut member) else { return Ok(()) };
        ensure!(member.has_exited(), "at start {start}, {error:#}");
        let after = contents(disk);
        let added = after.keys().filter(|path| !before.contains_key(*path));
        let changed: Vec<_> = before.keys().filter(|path| before.get(*path) != after.get(*path)).chain(added).collect();
        ensure!(changed.is_empty(), "start {start} changes {changed:?}, and {error:#}");
    }
    Ok(())
}

/// The files of a disk with their content, without empty lock files.
fn contents(disk: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = files::below(disk).into_iter().filter(|path| disk.join(path).is_file());
    let files = files.map(|path| (path.clone(), fs::read(disk.join(path)).unwrap()));
    files.filter(|(path, content)| !(content.is_empty() && path.ends_with("lock"))).collect()
}

fn member_ids(member: &Member) -> Result<String> {
    let header = &member.post("/v3/maintenance/status", "{}")?["header"];
    Ok(format!("member {} of cluster {}", header["member_id"], header["cluster_id"]))
}

fn cases(data: &Path, random: &mut StdRng) -> Vec<Case> {
    let paths = files::below(data);
    let last_segment = paths.iter().rfind(|path| path.extension().is_some_and(|extension| extension == "journal"));
    let mut cases = Vec::new();
    for path in &paths {
        let mut add = |damage, is_essential| cases.push(Case { path: path.clone(), damage, is_essential });
        let is_last_segment = Some(path) == last_segment;
        add(Damage::Delete, is_last_segment || path.ends_with("CURRENT") || path.ends_with("state"));
        let content = if data.join(path).is_dir() { Vec::new() } else { fs::read(data.join(path)).unwrap() };
        // A segment ends with preallocated zeros, in which damage is harmless.
        let Some(last) = content.iter().rposition(|byte| *byte != 0) else { continue };
        add(Damage::Truncate { length: 0 }, false);
        add(Damage::Truncate { length: random.random_range(0..=last) }, is_last_segment);
        add(Damage::Truncate { length: last }, false);
        for offset in [0, random.random_range(0..=last), random.random_range(0..=last), last] {
            add(Damage::Flip { offset, bit: random.random_range(0..8) }, is_last_segment && offset == last);
        }
        if path.file_name().unwrap().to_string_lossy().starts_with("MANIFEST") {
            for (from_end, record) in manifest_records(&content).into_iter().rev().enumerate() {
                // A record that is longer than the rest of the file looks like a torn end.
                add(Damage::Flip { offset: record + 5, bit: 6 }, from_end == 1);
                let offset = record + random.random_range(0..RECORD_HEADER_BYTES);
                add(Damage::Flip { offset, bit: random.random_range(0..8) }, false);
                add(Damage::Truncate { length: record }, false);
            }
        }
    }
    cases
}

/// The offsets of the records of a MANIFEST.
fn manifest_records(content: &[u8]) -> Vec<usize> {
    let mut records = Vec::new();
    for (number, block) in content.chunks(MANIFEST_BLOCK_BYTES).enumerate() {
        let mut offset = 0;
        while let Some(header) = block.get(offset..offset + RECORD_HEADER_BYTES) {
            records.push(number * MANIFEST_BLOCK_BYTES + offset);
            offset += RECORD_HEADER_BYTES + usize::from(u16::from_le_bytes([header[4], header[5]]));
        }
    }
    records
}

impl Damage {
    fn apply(self, path: &Path) {
        let open = || File::options().read(true).write(true).open(path).unwrap();
        match self {
            Self::Delete if path.is_dir() => fs::remove_dir_all(path).unwrap(),
            Self::Delete => fs::remove_file(path).unwrap(),
            Self::Truncate { length } => open().set_len(length as u64).unwrap(),
            Self::Flip { offset, bit } => {
                let mut byte = [0];
                open().read_exact_at(&mut byte, offset as u64).unwrap();
                open().write_all_at(&[byte[0] ^ (1 << bit)], offset as u64).unwrap();
            }
        }
    }
}
