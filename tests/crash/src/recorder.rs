//! A passthrough FUSE file system that records each change and each sync, in their order.
//!
//! - The kernel passes each write on before the system call returns, because the mount has no writeback cache.
//! - Each inode stays open until the end, so the backing file system never uses its number again.
//! - An operation that is not implemented fails. So no change can bypass the recording.

use std::{
    collections::HashMap,
    ffi::OsStr,
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use nix::fcntl::{AT_FDCWD, AtFlags};

use crate::disk::{Change, Entry, Inode, Operation, ROOT};

/// How long the kernel may cache names and attributes. All changes pass through it, so its cache is never stale.
const TTL: Duration = Duration::from_secs(60);

/// A mounted file system, which starts empty.
pub(crate) struct Recorder {
    state: Arc<Mutex<State>>,
    _session: BackgroundSession,
}

impl Recorder {
    /// Creates the directory `path` and mounts the file system on it. The files are stored beside it.
    pub(crate) fn mount(path: &Path) -> Self {
        let backing = path.with_extension("backing");
        fs::create_dir(path).unwrap();
        fs::create_dir(&backing).unwrap();
        let files = HashMap::from([(ROOT, File::open(backing).unwrap())]);
        let state = Arc::new(Mutex::new(State { files, listings: Vec::new(), operations: Vec::new() }));
        let session = fuser::spawn_mount(Passthrough(state.clone()), path, &Config::default()).unwrap();
        Self { state, _session: session }
    }

    /// Looks at the operations so far. The file system waits meanwhile.
    pub(crate) fn inspect<T>(&self, look: impl FnOnce(&[Operation]) -> T) -> T {
        look(&self.state.lock().unwrap().operations)
    }

    /// The number of operations so far.
    pub(crate) fn position(&self) -> usize {
        self.inspect(<[_]>::len)
    }

    /// Unmounts the file system, and returns all operations.
    pub(crate) fn finish(self) -> Vec<Operation> {
        std::mem::take(&mut self.state.lock().unwrap().operations)
    }
}

struct State {
    files: HashMap<Inode, File>,
    /// The entries of each directory handle, as they were when it was opened.
    listings: Vec<Vec<(FileAttr, PathBuf)>>,
    operations: Vec<Operation>,
}

impl State {
    /// A path of an inode that stays valid after a rename.
    fn path(&self, inode: INodeNo) -> PathBuf {
        format!("/proc/self/fd/{}", self.files[&inode.0].as_raw_fd()).into()
    }

    fn attributes(&self, inode: INodeNo) -> FileAttr {
        FileAttr { ino: inode, ..FileAttr::try_from(&self.files[&inode.0].metadata().unwrap()).unwrap() }
    }

    fn look_up(&mut self, directory: INodeNo, name: &OsStr) -> io::Result<FileAttr> {
        let path = self.path(directory).join(name);
        let metadata = path.metadata()?;
        let file = File::options().read(true).write(metadata.is_file()).open(path)?;
        self.files.entry(metadata.ino()).or_insert(file);
        Ok(self.attributes(INodeNo(metadata.ino())))
    }

    /// Records a file or directory that has just been created.
    fn created(&mut self, directory: INodeNo, name: &OsStr, mode: Mode) -> io::Result<FileAttr> {
        let inode = self.look_up(directory, name)?.ino;
        self.set_mode(inode, mode);
        self.operations.push(Operation::Entries(vec![entry(directory, name, Some(inode))]));
        Ok(self.attributes(inode))
    }

    fn set_mode(&mut self, inode: INodeNo, mode: Mode) {
        let file = &self.files[&inode.0];
        file.set_permissions(Permissions::from_mode(mode.bits().into())).unwrap();
        self.operations.push(Operation::Mode(inode.0, file.metadata().unwrap().mode()));
    }

    fn change(&mut self, inode: INodeNo, change: Change) {
        change.apply(&self.files[&inode.0]);
        self.operations.push(Operation::Change(inode.0, change));
    }

    /// Records the entries if the operation that changes them has succeeded.
    fn changed_entries(&mut self, outcome: io::Result<()>, entries: Vec<Entry>, reply: ReplyEmpty) {
        if let Err(error) = outcome {
            return reply.error(error.into());
        }
        self.operations.push(Operation::Entries(entries));
        reply.ok();
    }
}

fn entry(directory: INodeNo, name: &OsStr, inode: Option<INodeNo>) -> Entry {
    Entry { directory: directory.0, name: name.to_owned(), inode: inode.map(u64::from) }
}

fn reply_entry(outcome: io::Result<FileAttr>, reply: ReplyEntry) {
    match outcome {
        Ok(attributes) => reply.entry(&TTL, &attributes, Generation(0)),
        Err(error) => reply.error(error.into()),
    }
}

struct Passthrough(Arc<Mutex<State>>);

impl Passthrough {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl Filesystem for Passthrough {
    fn lookup(&self, _: &Request, directory: INodeNo, name: &OsStr, reply: ReplyEntry) {
        reply_entry(self.state().look_up(directory, name), reply);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &self.state().attributes(inode));
    }

    fn setattr(&self, _: &Request, inode: INodeNo, new: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let mut state = self.state();
        if let Some(mode) = new.mode {
            state.set_mode(inode, mode);
        }
        if let Some(length) = new.size {
            state.change(inode, Change::Truncate { length });
        }
        reply.attr(&TTL, &state.attributes(inode));
    }

    fn mkdir(
        &self,
        _: &Request,
        directory: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let mut state = self.state();
        let outcome = fs::create_dir(state.path(directory).join(name));
        reply_entry(outcome.and_then(|()| state.created(directory, name, mode)), reply);
    }

    fn create(
        &self,
        _: &Request,
        directory: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mut state = self.state();
        match File::create_new(state.path(directory).join(name)).and_then(|_| state.created(directory, name, mode)) {
            Ok(attributes) => reply.created(&TTL, &attributes, Generation(0), FileHandle(0), FopenFlags::empty()),
            Err(error) => reply.error(error.into()),
        }
    }

    fn link(&self, _: &Request, inode: INodeNo, directory: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut state = self.state();
        let path = state.path(directory).join(name);
        let linked = nix::unistd::linkat(AT_FDCWD, &state.path(inode), AT_FDCWD, &path, AtFlags::AT_SYMLINK_FOLLOW);
        if linked.is_ok() {
            state.operations.push(Operation::Entries(vec![entry(directory, name, Some(inode))]));
        }
        reply_entry(linked.map(|()| state.attributes(inode)).map_err(io::Error::from), reply);
    }

    fn unlink(&self, _: &Request, directory: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut state = self.state();
        let removed = fs::remove_file(state.path(directory).join(name));
        state.changed_entries(removed, vec![entry(directory, name, None)], reply);
    }

    fn rmdir(&self, _: &Request, directory: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut state = self.state();
        let removed = fs::remove_dir(state.path(directory).join(name));
        state.changed_entries(removed, vec![entry(directory, name, None)], reply);
    }

    fn rename(
        &self,
        _: &Request,
        directory: INodeNo,
        name: &OsStr,
        new_directory: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        // The kernel has already enforced `RENAME_NOREPLACE`.
        if !RenameFlags::RENAME_NOREPLACE.contains(flags) {
            return reply.error(Errno::EINVAL);
        }
        let mut state = self.state();
        let inode = state.look_up(directory, name).ok().map(|attributes| attributes.ino);
        let renamed = fs::rename(state.path(directory).join(name), state.path(new_directory).join(new_name));
        let entries = vec![entry(directory, name, None), entry(new_directory, new_name, inode)];
        state.changed_entries(renamed, entries, reply);
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut data = vec![0; size as usize];
        let length = self.state().files[&inode.0].read_at(&mut data, offset).unwrap();
        reply.data(&data[..length]);
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.state().change(inode, Change::Write { offset: offset.try_into().unwrap(), data: data.to_vec() });
        reply.written(data.len().try_into().unwrap());
    }

    fn fsync(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.state().operations.push(Operation::Sync(inode.0));
        reply.ok();
    }

    fn fsyncdir(&self, request: &Request, inode: INodeNo, handle: FileHandle, only_data: bool, reply: ReplyEmpty) {
        self.fsync(request, inode, handle, only_data, reply);
    }

    fn opendir(&self, _: &Request, directory: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let mut state = self.state();
        let names = fs::read_dir(state.path(directory)).into_iter().flatten().map(|one| one.unwrap().file_name());
        let listing = names.map(|name| (state.look_up(directory, &name).unwrap(), name.into())).collect();
        reply.opened(FileHandle(state.listings.len() as u64), FopenFlags::empty());
        state.listings.push(listing);
    }

    fn readdir(&self, _: &Request, _: INodeNo, handle: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let state = self.state();
        let listing = &state.listings[usize::try_from(handle.0).unwrap()];
        for (next, (attributes, name)) in (1..).zip(listing).skip(offset.try_into().unwrap()) {
            if reply.add(attributes.ino, next, attributes.kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        // A member checks its free space. This is an empty disk of 64 GiB.
        let blocks = 16 << 20;
        reply.statfs(blocks, blocks, blocks, blocks, blocks, 4096, 255, 4096);
    }
}
