//! Records a run of a member, and starts the binary on disks that a power loss during that run can leave.
//!
//! On each disk the member must start, and have every write that was acknowledged before the power loss.

use std::{fs, ops::Range, path::Path};

use anyhow::ensure;
use rand::{SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::{
    disk::{self, Entry, Model, Operation},
    files,
    member::{Member, cli},
    recorder::Recorder,
    sweep::Sweep,
    workload::{LARGE_BYTES, SHORT_LOG, SMALL_BYTES, Workload},
};

/// The run fails if this many batches of large values have not made the member delete a segment.
const LARGE_BATCHES_MAX: usize = 40;
/// The disks take their models from this list in turn.
const MODELS: [Model; 3] = [Model::Posix, Model::Ordered, Model::Posix];

#[test]
fn a_single_member_keeps_all_acknowledged_writes() {
    let Some(mut sweep) = Sweep::begin() else { return };
    let mount = sweep.path("recorded");
    let recorder = Recorder::mount(&mount);
    let mut workload = Workload::new(sweep.seed);
    let start = || Member::start(&mount, "127.0.0.1", SHORT_LOG);

    let mut member = start();
    workload.write(&mut member, Some(&recorder), 1, SMALL_BYTES);
    let first_start_end = recorder.position();
    workload.write(&mut member, Some(&recorder), 200, SMALL_BYTES);
    let large_start = recorder.position();
    for _ in 0..LARGE_BATCHES_MAX {
        workload.write(&mut member, Some(&recorder), 20, LARGE_BYTES);
        if recorder.inspect(|all| removes(all, ".journal")) {
            break;
        }
    }
    // A start flushes too, so the thresholds must be crossed before the next one.
    recorder.inspect(|all| {
        assert!(creates(&all[large_start..], ".sst"), "the run has crossed no flush");
        assert!(creates(&all[large_start..], ".journal"), "the run has begun no new segment");
        assert!(removes(all, ".journal"), "the run has crossed no snapshot and purge that delete a segment");
    });
    workload.write(&mut member, Some(&recorder), 20, SMALL_BYTES);
    // After `kill -9`, the next start reads data that is in the page cache, but not on the disk.
    drop(member);
    let mut member = start();
    workload.write(&mut member, Some(&recorder), 20, SMALL_BYTES);
    member.stop();

    let operations = recorder.finish();
    let mut random = StdRng::seed_from_u64(sweep.seed);
    let mut points = crash_points(&operations, 0..first_start_end, &workload, sweep.count / 4, &mut random);
    let later = first_start_end..operations.len();
    points.extend(crash_points(&operations, later, &workload, sweep.count - points.len(), &mut random));
    for (point, model) in points.into_iter().zip(MODELS.into_iter().cycle()) {
        let build = |disk: &Path, random: &mut StdRng| disk::rebuild(&operations[..point], model, disk, random);
        let check = |disk: &Path| workload.verify(&mut Member::start(disk, "127.0.0.1", SHORT_LOG), point);
        sweep.check(&describe(&operations, point, model), SHORT_LOG, build, check);
    }
    sweep.finish();
}

/// The follower misses writes, installs a snapshot, and then forms the quorum with the leader while the third member is
/// stopped. The leader never returns. So the follower's disk has the only copy of the last writes.
#[test]
fn a_follower_that_installs_a_snapshot_keeps_all_acknowledged_writes() {
    let Some(mut sweep) = Sweep::begin() else { return };
    let [leader_dir, third_dir, mount] = ["leader", "third", "recorded"].map(|name| sweep.path(name));
    let credentials = leader_dir.join("credentials");
    let recorder = Recorder::mount(&mount);
    let mut workload = Workload::new(sweep.seed);
    fs::create_dir(&leader_dir).unwrap();
    fs::create_dir(&third_dir).unwrap();

    cli(&leader_dir, &format!("cluster bootstrap --data-dir data {}", identity_flags(1))).unwrap();
    let mut leader = start_in_cluster(&leader_dir, 1);
    let third = join(&mut leader, &third_dir, 2);
    drop(join(&mut leader, &mount, 3));
    workload.write(&mut leader, Some(&recorder), 10, LARGE_BYTES);
    workload.write(&mut leader, Some(&recorder), 450, SMALL_BYTES);
    third.stop();

    let returned = recorder.position();
    let follower = start_in_cluster(&mount, 3);
    workload.write(&mut leader, Some(&recorder), 30, SMALL_BYTES);
    workload.write(&mut leader, Some(&recorder), 5, LARGE_BYTES);
    let has_installed = |all: &[Operation]| entries(&all[returned..]).any(|entry| entry.name == "db-2");
    let installed = leader.retry(|_| {
        ensure!(recorder.inspect(has_installed), "the follower has installed no snapshot");
        Ok(())
    });
    installed.unwrap();
    follower.stop();
    drop(leader);

    let operations = recorder.finish();
    let mut random = StdRng::seed_from_u64(sweep.seed);
    let points = crash_points(&operations, returned..operations.len(), &workload, sweep.count / 4, &mut random);
    for (point, model) in points.into_iter().zip(MODELS.into_iter().cycle()) {
        let build = |disk: &Path, random: &mut StdRng| {
            disk::rebuild(&operations[..point], model, disk, random);
            files::copy(&credentials, &disk.join("credentials"));
        };
        let check = |disk: &Path| {
            let third_copy = disk.with_file_name("third");
            files::copy(&third_dir, &third_copy);
            let _third = start_in_cluster(&third_copy, 2);
            workload.verify(&mut start_in_cluster(disk, 3), point)
        };
        sweep.check(&describe(&operations, point, model), &cluster_flags(3), build, check);
    }
    sweep.finish();
}

/// Picks positions in `range`. Most operations are plain writes, so it picks in turn from the positions after a change
/// of a directory, before a sync, after an acknowledgement, and from all.
fn crash_points(
    operations: &[Operation],
    range: Range<usize>,
    workload: &Workload,
    count: usize,
    random: &mut StdRng,
) -> Vec<usize> {
    let positions = |is_kind: fn(&Operation) -> bool| range.clone().filter(move |at| is_kind(&operations[*at]));
    let after_entries: Vec<_> = positions(|one| matches!(one, Operation::Entries(_))).map(|at| at + 1).collect();
    let before_syncs = positions(|one| matches!(one, Operation::Sync(_))).collect();
    let acknowledged = workload.positions().into_iter().filter(|at| range.contains(at)).collect();
    let kinds = [after_entries.clone(), before_syncs, after_entries, acknowledged, range.collect()];
    kinds.iter().cycle().filter_map(|kind| kind.choose(random).copied()).take(count).collect()
}

fn describe(operations: &[Operation], point: usize, model: Model) -> String {
    let last = entries(&operations[..point]).last().map(|entry| entry.name.display().to_string());
    format!("{model:?} disk at operation {point} of {}, after {:?}", operations.len(), last.unwrap_or_default())
}

fn entries(operations: &[Operation]) -> impl Iterator<Item = &Entry> {
    operations.iter().flat_map(|operation| match operation {
        Operation::Entries(entries) => &entries[..],
        _ => &[],
    })
}

fn creates(operations: &[Operation], suffix: &str) -> bool {
    entries(operations).any(|entry| entry.inode.is_some() && entry.name.to_string_lossy().ends_with(suffix))
}

fn removes(operations: &[Operation], suffix: &str) -> bool {
    entries(operations).any(|entry| entry.inode.is_none() && entry.name.to_string_lossy().ends_with(suffix))
}

/// Adds the member with this number to the cluster, and waits until it is a voter.
fn join(leader: &mut Member, directory: &Path, number: u8) -> Member {
    let printed = leader.retry(|leader| leader.cli(&format!("cluster add m{number}"))).unwrap();
    let token: Vec<_> = printed.split_whitespace().skip_while(|word| *word != "--token").take(4).collect();
    let flags = format!("--data-dir data {} {}", identity_flags(number), token.join(" "));
    cli(directory, &format!("cluster join 127.0.0.1:15012 {flags}")).unwrap();
    let member = start_in_cluster(directory, number);
    let promoted = leader.retry(|leader| {
        let members = leader.cli("cluster members")?;
        ensure!(members.contains(&format!("{number} of {number} voters")), "{members}");
        Ok(())
    });
    promoted.unwrap();
    member
}

fn start_in_cluster(directory: &Path, number: u8) -> Member {
    Member::start(directory, &format!("127.0.0.{number}"), &cluster_flags(number))
}

fn identity_flags(number: u8) -> String {
    format!("--name m{number} --initial-advertise-peer-urls https://127.0.0.{number}:2380")
}

fn cluster_flags(number: u8) -> String {
    let host = format!("127.0.0.{number}");
    let ports = format!("--listen-client-urls http://{host}:2379 --listen-mesh-addr {host}:15012");
    format!("{SHORT_LOG} {} {ports} --initial-cluster-state existing", identity_flags(number))
}
