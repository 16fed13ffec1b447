//! Rebuilds a disk that a power loss can leave, from the operations before it.
//!
//! - A file keeps what was written before its last sync. Its later writes survive in one of the ways of [`Survival`].
//! - A directory keeps the changes before its own last sync, and a prefix of the later ones. The sync of a file makes
//!   neither its name nor its directory's name durable.
//! - Each file and each directory is decided separately.
//! - A sector is written atomically. So is a rename, which survives if one of its two directories keeps it.
//! - [`Model::Ordered`] promises more than that.

use std::{
    collections::{BTreeMap, HashMap},
    ffi::OsString,
    fs::{self, File, Permissions},
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
};

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

const SECTOR_BYTES: usize = 512;

/// A file or a directory. No number is used twice in a recording.
pub(crate) type Inode = u64;
/// The root directory, by its number in FUSE.
pub(crate) const ROOT: Inode = 1;

/// A change of a file system, or a sync.
pub(crate) enum Operation {
    /// Creates an inode or changes its mode, which includes the file type. A mode is never lost.
    Mode(Inode, u32),
    /// Changes entries of directories atomically. A rename has two.
    Entries(Vec<Entry>),
    Change(Inode, Change),
    Sync(Inode),
}

/// The new meaning of a name. Without an inode, the name is removed.
pub(crate) struct Entry {
    pub(crate) directory: Inode,
    pub(crate) name: OsString,
    pub(crate) inode: Option<Inode>,
}

/// A change of a file's content.
pub(crate) enum Change {
    Write { offset: usize, data: Vec<u8> },
    Truncate { length: u64 },
}

/// What a file system promises about unsynced operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Model {
    /// Nothing.
    Posix,
    /// As ext4 usually behaves: any sync makes all earlier changes of directories durable, and a file keeps a prefix of
    /// its writes. Such a disk looks intact, so a silent loss is not hidden behind a refusal to start.
    Ordered,
}

/// What remains of the unsynced changes of a file.
#[derive(Clone, Copy)]
enum Survival {
    Nothing,
    Everything,
    /// The earlier changes, and the first sectors of the next one.
    Prefix,
    /// The file has its last length, but this share of its sectors has an earlier content, or zeros.
    StaleSectors(f64),
}

#[derive(Default)]
struct Node<'a> {
    mode: u32,
    synced: Vec<&'a Change>,
    unsynced: Vec<&'a Change>,
    /// The position of the last sync.
    synced_at: usize,
}

/// Writes a disk into the new directory `path`, as a power loss after these operations can leave it.
pub(crate) fn rebuild(operations: &[Operation], model: Model, path: &Path, random: &mut StdRng) {
    let mut nodes = BTreeMap::from([(ROOT, Node { mode: nix::libc::S_IFDIR | 0o755, ..Node::default() })]);
    for (position, operation) in operations.iter().enumerate() {
        match operation {
            Operation::Mode(inode, mode) => nodes.entry(*inode).or_default().mode = *mode,
            Operation::Entries(_) => {}
            Operation::Change(inode, change) => nodes.get_mut(inode).unwrap().unsynced.push(change),
            Operation::Sync(inode) => {
                let node = nodes.get_mut(inode).unwrap();
                node.synced.append(&mut node.unsynced);
                node.synced_at = position;
            }
        }
    }
    let entries = surviving_entries(operations, &nodes, model, random);
    let mut written = HashMap::<Inode, PathBuf>::new();
    let mut open = vec![(ROOT, path.to_owned())];
    while let Some((inode, path)) = open.pop() {
        let node = &nodes[&inode];
        if node.mode & nix::libc::S_IFMT == nix::libc::S_IFDIR {
            fs::create_dir(&path).unwrap();
            let children = entries.iter().filter(|((directory, _), _)| *directory == inode);
            open.extend(children.filter_map(|((_, name), child)| Some(((*child)?, path.join(name)))));
        } else if let Some(first) = written.get(&inode) {
            fs::hard_link(first, &path).unwrap();
        } else {
            write_file(node, &File::create_new(&path).unwrap(), model, random);
            written.insert(inode, path.clone());
        }
        fs::set_permissions(&path, Permissions::from_mode(node.mode)).unwrap();
    }
}

fn surviving_entries<'a>(
    operations: &'a [Operation],
    nodes: &BTreeMap<Inode, Node>,
    model: Model,
    random: &mut StdRng,
) -> BTreeMap<(Inode, &'a OsString), Option<Inode>> {
    let end = operations.len();
    let last_sync = nodes.values().map(|node| node.synced_at).max().unwrap();
    let ordered = (model == Model::Ordered).then(|| random.random_range(last_sync..=end));
    let mut kept_until = HashMap::new();
    for (inode, node) in nodes {
        let choices = [node.synced_at, random.random_range(node.synced_at..=end), end];
        kept_until.insert(*inode, ordered.unwrap_or(*choices.choose(random).unwrap()));
    }
    let mut surviving = BTreeMap::new();
    for (position, operation) in operations.iter().enumerate() {
        if let Operation::Entries(entries) = operation
            && entries.iter().any(|entry| position < kept_until[&entry.directory])
        {
            surviving.extend(entries.iter().map(|entry| ((entry.directory, &entry.name), entry.inode)));
        }
    }
    surviving
}

fn write_file(node: &Node, file: &File, model: Model, random: &mut StdRng) {
    use Survival::{Everything, Nothing, Prefix, StaleSectors};

    node.synced.iter().for_each(|change| change.apply(file));
    let count = node.unsynced.len();
    if count == 0 {
        return;
    }
    let stale_share = *[0.01, 0.5, 1.0].choose(random).unwrap();
    let worst = if model == Model::Posix { StaleSectors(stale_share) } else { Everything };
    match *[Nothing, Everything, Prefix, worst].choose(random).unwrap() {
        Nothing => {}
        Everything => node.unsynced.iter().for_each(|change| change.apply(file)),
        Prefix => {
            let whole = random.random_range(0..count);
            node.unsynced[..whole].iter().for_each(|change| change.apply(file));
            let sectors: Vec<_> = node.unsynced[whole].sectors().collect();
            for (offset, data) in &sectors[..random.random_range(0..=sectors.len())] {
                file.write_all_at(data, *offset as u64).unwrap();
            }
        }
        StaleSectors(share) => write_with_stale_sectors(&node.unsynced, file, share, random),
    }
}

fn write_with_stale_sectors(changes: &[&Change], file: &File, share: f64, random: &mut StdRng) {
    // For each sector, how many of the changes had happened when it was last written back.
    let mut written_back = HashMap::new();
    for (number, change) in changes.iter().enumerate() {
        let Change::Write { offset, data } = change else {
            change.apply(file);
            continue;
        };
        file.set_len(file.metadata().unwrap().len().max((offset + data.len()) as u64)).unwrap();
        for (offset, data) in change.sectors() {
            let choose = || if random.random_bool(share) { random.random_range(0..changes.len()) } else { usize::MAX };
            if number < *written_back.entry(offset / SECTOR_BYTES).or_insert_with(choose) {
                file.write_all_at(data, offset as u64).unwrap();
            }
        }
    }
}

impl Change {
    pub(crate) fn apply(&self, file: &File) {
        match self {
            Self::Write { offset, data } => file.write_all_at(data, *offset as u64).unwrap(),
            Self::Truncate { length } => file.set_len(*length).unwrap(),
        }
    }

    /// The parts of a write that lie in one sector each, with their offsets.
    fn sectors(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let (offset, data) = match self {
            Self::Write { offset, data } => (*offset, &data[..]),
            Self::Truncate { .. } => (0, &[][..]),
        };
        let (head, rest) = data.split_at(data.len().min(SECTOR_BYTES - offset % SECTOR_BYTES));
        let offsets = (offset + head.len()..).step_by(SECTOR_BYTES);
        std::iter::once((offset, head)).chain(offsets.zip(rest.chunks(SECTOR_BYTES)))
    }
}

mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    fn entry(name: &str, inode: Option<Inode>) -> Entry {
        Entry { directory: ROOT, name: name.into(), inode }
    }

    fn create(name: &str, inode: Inode) -> [Operation; 2] {
        [Operation::Mode(inode, nix::libc::S_IFREG | 0o600), Operation::Entries(vec![entry(name, Some(inode))])]
    }

    fn write(inode: Inode, first_sector: usize, sectors: &str) -> Operation {
        let data = sectors.bytes().flat_map(|byte| [byte; SECTOR_BYTES]).collect();
        Operation::Change(inode, Change::Write { offset: first_sector * SECTOR_BYTES, data })
    }

    /// The different disks that many seeds give. A file is shown with one character for each sector, `_` for zeros.
    fn disks(operations: &[Operation]) -> Vec<String> {
        let show = |seed| {
            let work = tempfile::tempdir().unwrap();
            let root = work.path().join("disk");
            rebuild(operations, Model::Posix, &root, &mut StdRng::seed_from_u64(seed));
            let files = crate::files::below(&root).into_iter().map(|name| {
                let content = fs::read(root.join(&name)).unwrap();
                let sectors: String = content.iter().step_by(SECTOR_BYTES).map(|byte| char::from(*byte)).collect();
                format!("{}={}", name.display(), sectors.replace('\0', "_"))
            });
            files.collect::<Vec<_>>().join(" ")
        };
        (0..300).map(show).collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn only_unsynced_sectors_are_lost() {
        let mut operations = Vec::from(create("f", 2));
        operations.extend([Operation::Sync(ROOT), write(2, 0, "a"), Operation::Sync(2), write(2, 1, "bc")]);
        assert_eq!(disks(&operations), ["f=a", "f=a__", "f=a_c", "f=ab", "f=ab_", "f=abc"]);
    }

    #[test]
    fn a_later_write_to_another_file_can_survive_alone() {
        let mut operations: Vec<_> = create("f", 2).into_iter().chain(create("g", 3)).collect();
        operations.extend([Operation::Sync(ROOT), write(2, 0, "a"), write(3, 0, "b")]);
        assert!(disks(&operations).contains(&"f= g=b".to_owned()));
    }

    #[test]
    fn a_name_is_durable_only_after_the_sync_of_its_directory() {
        let mut operations = Vec::from(create("f", 2));
        let rename = Operation::Entries(vec![entry("f", None), entry("g", Some(2))]);
        operations.extend([write(2, 0, "a"), Operation::Sync(2), rename]);
        assert_eq!(disks(&operations), ["", "f=a", "g=a"]);
        operations.push(Operation::Sync(ROOT));
        assert_eq!(disks(&operations), ["g=a"]);
    }
}
