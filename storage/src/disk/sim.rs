//! [`SimDisk`]: a disk in memory that loses, tears, damages, fails and fills up, deterministically
//! for a seed.
//!
//! Invariants:
//!
//! - It keeps exactly the contract of [`Disk`]: anything unsynced may be lost.
//! - Every call on any handle is counted, and a fault can be injected at any count.
//! - After a crash, calls on older handles fail and change nothing.
//! - A failed sync loses everything written since the last one, although reads still show it (as
//!   with ext4's page cache): a later sync succeeds and saves none of it.
//!
//! Clones are handles to the same disk; [`SimDisk::fork`] creates another disk.

mod inode;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;

use super::{Disk, DiskFile, DiskLock, OpenFile, Traffic, Work};
use inode::{Inode, below, index};

/// What goes wrong at a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Power loss: this call and all later ones fail, until [`SimDisk::restart`].
    Crash,
    /// `EIO`. A write may be partly done; a sync loses what it covers.
    Io,
    /// `ENOSPC`. A write may be partly done; calls that need no space succeed.
    Full,
}

/// What a crash leaves of unsynced work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// Nothing.
    LoseUnsynced,
    /// A random prefix of the calls on each file and directory.
    KeepPrefix,
    /// As `KeepPrefix`, plus some sectors of the first lost write.
    Torn,
    /// Everything, still unsynced: only the process died.
    KeepAll,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    File(u64),
    Directory,
}

#[derive(Clone, Debug)]
enum NameOperation {
    Set { path: String, entry: Entry },
    Unset { path: String },
    Rename { from: String, to: String, entry: Entry },
}

#[derive(Clone, Debug)]
struct State {
    inodes: BTreeMap<u64, Inode>,
    inode_next: u64,
    /// How many copies led to this disk.
    copies: u64,
    current: BTreeMap<String, Entry>,
    durable: BTreeMap<String, Entry>,
    unsynced: Vec<NameOperation>,
    locks: BTreeSet<String>,
    faults: BTreeMap<u64, Fault>,
    calls: u64,
    syncs: u64,
    traffic: [Traffic; Work::ALL.len()],
    capacity: Option<u64>,
    crashed: bool,
    /// Number of restarts; older handles are dead.
    life: u64,
    random: ChaCha8Rng,
}

/// A simulated disk.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

/// An open file of a [`SimDisk`].
#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    inode: u64,
    life: u64,
}

/// A held lock of a [`SimDisk`].
#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    path: String,
    life: u64,
}

impl SimDisk {
    /// An empty disk whose random choices are seeded with `seed`.
    pub fn new(seed: u64) -> Self {
        let state = State {
            inodes: BTreeMap::new(),
            inode_next: 0,
            copies: 0,
            current: BTreeMap::new(),
            durable: BTreeMap::new(),
            unsynced: Vec::new(),
            locks: BTreeSet::new(),
            faults: BTreeMap::new(),
            calls: 0,
            syncs: 0,
            traffic: Default::default(),
            capacity: None,
            crashed: false,
            life: 0,
            random: ChaCha8Rng::seed_from_u64(seed),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Another disk in the same state, without locks and pending faults.
    #[must_use]
    pub fn fork(&self) -> Self {
        let mut state = self.state().clone();
        state.locks.clear();
        state.faults.clear();
        state.life += 1;
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// As [`Self::fork`], but file by file, as backups are made: the files are new, with the same
    /// contents.
    #[must_use]
    pub fn copy(&self) -> Self {
        let copy = self.fork();
        copy.state().copies += 1;
        copy
    }

    /// Number of calls so far.
    pub fn calls(&self) -> u64 {
        self.state().calls
    }

    /// Number of calls that synced a file or a directory.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// The bytes that a kind of work has read from files and written to them.
    pub fn traffic(&self, work: Work) -> Traffic {
        self.state().traffic[work as usize]
    }

    /// The bytes that all kinds of work have written to files.
    pub fn bytes_written(&self) -> u64 {
        self.state().traffic.iter().map(|traffic| traffic.written).sum()
    }

    /// Injects `fault` at the call with this number; the first call is number 0.
    pub fn inject(&self, call: u64, fault: Fault) {
        self.state().faults.insert(call, fault);
    }

    /// Removes pending faults.
    pub fn clear_faults(&self) {
        self.state().faults.clear();
    }

    /// Limits the total size of files, in bytes; `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity = bytes;
    }

    /// Total size of files, in bytes.
    pub fn used(&self) -> u64 {
        self.state().used()
    }

    /// Whether the power is off.
    pub fn is_crashed(&self) -> bool {
        self.state().crashed
    }

    /// Turns the power off.
    pub fn crash(&self) {
        self.state().crashed = true;
    }

    /// Restores power, or restarts the process: keeps what `mode` says, releases all locks, removes
    /// pending faults, and invalidates older handles.
    pub fn restart(&self, mode: CrashMode) {
        self.state().restart(mode);
    }

    /// Flips one bit on the disk itself.
    ///
    /// # Panics
    /// If the file does not exist or is too short.
    pub fn flip_bit(&self, path: &str, offset: u64, bit: u32) {
        let mut state = self.state();
        let inode = state.inode_mut(path).expect("the file is there");
        inode.flip_bit(index(offset), bit);
    }

    /// The contents of a file; `None` if it does not exist.
    pub fn contents(&self, path: &str) -> Option<Vec<u8>> {
        self.state().inode_mut(path).map(|inode| inode.bytes().to_vec())
    }

    /// Replaces or creates a file with `bytes`, durably.
    pub fn replace(&self, path: &str, bytes: &[u8]) {
        let mut state = self.state();
        let number = state.inode_next;
        state.inode_next += 1;
        state.inodes.insert(number, Inode::new(bytes.to_vec()));
        state.current.insert(path.to_owned(), Entry::File(number));
        state.durable.insert(path.to_owned(), Entry::File(number));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn handle(&self, inode: u64, life: u64) -> OpenFile {
        Box::new(SimFile { disk: self.clone(), inode, life })
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

fn not_found(path: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{path} is not there"))
}

fn failed(fault: Fault) -> io::Error {
    match fault {
        Fault::Crash => io::Error::other("the simulated power is gone"),
        Fault::Io => io::Error::other("simulated EIO"),
        Fault::Full => io::Error::from(io::ErrorKind::StorageFull),
    }
}

impl NameOperation {
    fn directory(&self) -> &str {
        match self {
            Self::Set { path, .. } | Self::Unset { path } => parent(path),
            Self::Rename { to, .. } => parent(to),
        }
    }

    fn apply(&self, names: &mut BTreeMap<String, Entry>) {
        match self {
            Self::Set { path, entry } => {
                names.insert(path.clone(), *entry);
            }
            Self::Unset { path } => {
                names.remove(path);
            }
            Self::Rename { from, to, entry } => {
                names.remove(from);
                names.insert(to.clone(), *entry);
            }
        }
    }
}

impl State {
    /// Counts a call and returns the fault injected there.
    fn call(&mut self, life: u64) -> io::Result<Option<Fault>> {
        if self.crashed || life != self.life {
            return Err(failed(Fault::Crash));
        }
        let fault = self.faults.remove(&self.calls);
        self.calls += 1;
        self.crashed = fault == Some(Fault::Crash);
        Ok(fault)
    }

    /// As [`Self::call`], for calls that do nothing if they fail.
    fn call_whole(&mut self, life: u64, needs_room: bool) -> io::Result<()> {
        match self.call(life)? {
            Some(Fault::Full) if !needs_room => Ok(()),
            Some(fault) => Err(failed(fault)),
            None => Ok(()),
        }
    }

    fn name(&mut self, operation: NameOperation) {
        operation.apply(&mut self.current);
        self.unsynced.push(operation);
    }

    fn inode_mut(&mut self, path: &str) -> Option<&mut Inode> {
        match self.current.get(path) {
            Some(Entry::File(inode)) => self.inodes.get_mut(inode),
            _ => None,
        }
    }

    fn used(&self) -> u64 {
        let named: BTreeSet<u64> = self.current.values().filter_map(Entry::inode).collect();
        named.iter().map(|inode| self.inodes[inode].bytes().len() as u64).sum()
    }

    fn check_parent(&self, path: &str) -> io::Result<()> {
        let dir = parent(path);
        if dir.is_empty() || self.current.get(dir) == Some(&Entry::Directory) {
            return Ok(());
        }
        Err(not_found(dir))
    }

    fn restart(&mut self, mode: CrashMode) {
        self.crashed = false;
        self.life += 1;
        self.locks.clear();
        self.faults.clear();
        if mode == CrashMode::KeepAll {
            return;
        }
        let total = self.unsynced.len();
        let kept =
            if mode == CrashMode::LoseUnsynced { 0 } else { below(&mut self.random, total + 1) };
        for operation in &self.unsynced[..kept] {
            operation.apply(&mut self.durable);
        }
        self.unsynced.clear();
        let durable = self.durable.clone();
        // A file is lost with its directory.
        self.durable.retain(|path, _| {
            let mut dir = parent(path);
            while !dir.is_empty() && durable.contains_key(dir) {
                dir = parent(dir);
            }
            dir.is_empty()
        });
        self.current = self.durable.clone();
        for inode in self.inodes.values_mut() {
            inode.crash(mode, &mut self.random);
        }
        let named: BTreeSet<u64> = self.current.values().filter_map(Entry::inode).collect();
        self.inodes.retain(|number, _| named.contains(number));
    }
}

impl Entry {
    fn inode(&self) -> Option<u64> {
        match self {
            Self::File(inode) => Some(*inode),
            Self::Directory => None,
        }
    }
}

impl Disk for SimDisk {
    fn create(&self, path: &str) -> io::Result<OpenFile> {
        let mut state = self.state();
        let life = state.life;
        state.call_whole(life, true)?;
        state.check_parent(path)?;
        if state.current.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let inode = state.inode_next;
        state.inode_next += 1;
        state.inodes.insert(inode, Inode::default());
        state.name(NameOperation::Set { path: path.to_owned(), entry: Entry::File(inode) });
        Ok(self.handle(inode, life))
    }

    fn open(&self, path: &str) -> io::Result<OpenFile> {
        let mut state = self.state();
        let life = state.life;
        state.call_whole(life, false)?;
        match state.current.get(path) {
            Some(Entry::File(inode)) => Ok(self.handle(*inode, life)),
            Some(Entry::Directory) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(not_found(path)),
        }
    }

    fn open_read(&self, path: &str) -> io::Result<OpenFile> {
        self.open(path)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut state = self.state();
        let life = state.life;
        state.call_whole(life, false)?;
        if !dir.is_empty() && state.current.get(dir) != Some(&Entry::Directory) {
            return Err(not_found(dir));
        }
        let inside = state.current.keys().filter(|path| parent(path) == dir);
        Ok(inside.map(|path| path.rsplit('/').next().unwrap_or(path).to_owned()).collect())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut state = self.state();
        let life = state.life;
        state.call_whole(life, false)?;
        match state.current.get(path) {
            Some(Entry::File(_)) => {
                state.name(NameOperation::Unset { path: path.to_owned() });
                Ok(())
            }
            Some(Entry::Directory) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(not_found(path)),
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        assert_eq!(parent(from), parent(to), "files are renamed within their directory");
        let mut state = self.state();
        let life = state.life;
        state.call_whole(life, true)?;
        let entry = *state.current.get(from).ok_or_else(|| not_found(from))?;
        state.name(NameOperation::Rename { from: from.to_owned(), to: to.to_owned(), entry });
        Ok(())
    }

    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        let life = state.life;
        state.call_whole(life, true)?;
        state.check_parent(to)?;
        let entry = *state.current.get(from).ok_or_else(|| not_found(from))?;
        if state.current.contains_key(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        state.name(NameOperation::Set { path: to.to_owned(), entry });
        Ok(())
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        let mut state = self.state();
        let life = state.life;
        state.call_whole(life, true)?;
        state.check_parent(path)?;
        match state.current.get(path) {
            Some(Entry::Directory) => Ok(()),
            Some(Entry::File(_)) => Err(io::ErrorKind::AlreadyExists.into()),
            None => {
                let path = path.to_owned();
                state.name(NameOperation::Set { path, entry: Entry::Directory });
                Ok(())
            }
        }
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let mut state = self.state();
        let life = state.life;
        state.syncs += 1;
        state.call_whole(life, true)?;
        let (synced, unsynced) = std::mem::take(&mut state.unsynced)
            .into_iter()
            .partition(|operation| operation.directory() == dir);
        state.unsynced = unsynced;
        let synced: Vec<NameOperation> = synced;
        for operation in synced {
            operation.apply(&mut state.durable);
        }
        Ok(())
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        let mut state = self.state();
        let life = state.life;
        state.call_whole(life, false)?;
        Ok(path.is_empty() || state.current.contains_key(path))
    }

    fn free(&self) -> io::Result<u64> {
        let state = self.state();
        Ok(state.capacity.map_or(u64::MAX, |all| all.saturating_sub(state.used())))
    }

    fn lock(&self, path: &str) -> io::Result<DiskLock> {
        let mut state = self.state();
        let life = state.life;
        state.call_whole(life, false)?;
        if !state.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), life }))
    }
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.life == self.life {
            state.locks.remove(&self.path);
        }
    }
}

impl SimFile {
    fn with<T>(&self, body: impl FnOnce(&mut Inode) -> T, state: &mut State) -> io::Result<T> {
        // Only a handle from before a crash can refer to a removed and lost file.
        let inode = state.inodes.get_mut(&self.inode).ok_or_else(|| failed(Fault::Crash))?;
        Ok(body(inode))
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = self.disk.state();
        state.call_whole(self.life, false)?;
        self.with(
            |inode| {
                let rest = inode.bytes().get(index(offset)..).unwrap_or_default();
                let length = rest.len().min(buf.len());
                buf[..length].copy_from_slice(&rest[..length]);
                length
            },
            &mut state,
        )
        .inspect(|length| state.traffic[Work::current() as usize].read += *length as u64)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.traffic[Work::current() as usize].written += buf.len() as u64;
        let mut fault = state.call(self.life)?;
        let mut written = buf.len();
        match fault {
            Some(Fault::Io | Fault::Full) => written = below(&mut state.random, buf.len() + 1),
            Some(Fault::Crash) => {}
            None => {
                let length = self.with(|inode| inode.bytes().len() as u64, &mut state)?;
                let growth = (offset + buf.len() as u64).saturating_sub(length);
                let room = state.capacity.map_or(u64::MAX, |all| all.saturating_sub(state.used()));
                if room < growth {
                    fault = Some(Fault::Full);
                    written = index((length + room).saturating_sub(offset)).min(buf.len());
                }
            }
        }
        self.with(|inode| inode.write(offset, &buf[..written]), &mut state)?;
        fault.map_or(Ok(()), |fault| Err(failed(fault)))
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.syncs += 1;
        match state.call(self.life)? {
            Some(Fault::Crash) => Err(failed(Fault::Crash)),
            Some(fault) => {
                self.with(Inode::lose, &mut state)?;
                Err(failed(fault))
            }
            None => self.with(Inode::sync, &mut state),
        }
    }

    fn len(&self) -> io::Result<u64> {
        let mut state = self.disk.state();
        state.call_whole(self.life, false)?;
        self.with(|inode| inode.bytes().len() as u64, &mut state)
    }

    fn birth(&self) -> io::Result<u64> {
        let mut state = self.disk.state();
        state.call_whole(self.life, false)?;
        Ok(state.copies << 48 | self.inode)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.call_whole(self.life, false)?;
        self.with(|inode| inode.truncate(len), &mut state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn synced(disk: &SimDisk, path: &str, bytes: &[u8]) -> OpenFile {
        let file = disk.create(path).unwrap();
        file.write_at(bytes, 0).unwrap();
        file.sync().unwrap();
        disk.sync_dir(parent(path)).unwrap();
        file
    }

    #[test]
    fn what_was_not_synced_is_lost() {
        let disk = SimDisk::new(1);
        let file = synced(&disk, "a", b"hello");
        file.write_at(b"HELLO WORLD", 0).unwrap();
        let unnamed = disk.create("b").unwrap();
        unnamed.write_at(b"x", 0).unwrap();
        unnamed.sync().unwrap();
        disk.crash();
        assert!(disk.open("a").is_err());
        disk.restart(CrashMode::LoseUnsynced);
        assert_eq!(disk.contents("a").unwrap(), b"hello");
        assert!(!disk.exists("b").unwrap(), "its directory was not synced");
        assert!(file.write_at(b"late", 0).is_err(), "a handle of an earlier life is dead");
    }

    #[test]
    fn a_process_that_dies_loses_nothing_until_the_power_goes() {
        let disk = SimDisk::new(1);
        let file = synced(&disk, "a", b"hello");
        file.write_at(b"J", 0).unwrap();
        disk.restart(CrashMode::KeepAll);
        assert_eq!(disk.contents("a").unwrap(), b"Jello");
        disk.restart(CrashMode::LoseUnsynced);
        assert_eq!(disk.contents("a").unwrap(), b"hello");
    }

    #[test]
    fn renames_and_removes_need_a_directory_sync() {
        let disk = SimDisk::new(1);
        synced(&disk, "a", b"1");
        synced(&disk, "b", b"2");
        disk.rename("a", "b").unwrap();
        assert_eq!(disk.contents("b").unwrap(), b"1");
        disk.restart(CrashMode::LoseUnsynced);
        assert_eq!(disk.contents("b").unwrap(), b"2");
        disk.remove("b").unwrap();
        disk.sync_dir("").unwrap();
        disk.restart(CrashMode::LoseUnsynced);
        assert_eq!(disk.list("").unwrap(), ["a"]);
    }

    #[test]
    fn a_failed_sync_loses_for_good_and_looks_well() {
        let disk = SimDisk::new(1);
        let file = synced(&disk, "a", b"hello");
        file.write_at(b" world", 5).unwrap();
        disk.inject(disk.calls(), Fault::Io);
        assert!(file.sync().is_err());
        assert_eq!(disk.contents("a").unwrap(), b"hello world");
        file.sync().unwrap();
        disk.restart(CrashMode::LoseUnsynced);
        assert_eq!(disk.contents("a").unwrap(), b"hello\0\0\0\0\0\0");
    }

    #[test]
    fn a_full_disk_takes_what_fits() {
        let disk = SimDisk::new(1);
        let file = synced(&disk, "a", b"hello");
        disk.set_capacity(Some(8));
        assert_eq!(file.write_at(b" world", 5).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(disk.contents("a").unwrap(), b"hello wo");
        file.write_at(b"J", 0).unwrap();
        disk.set_capacity(None);
        file.write_at(b" world", 5).unwrap();
        assert_eq!(disk.used(), 11);
    }

    #[test]
    fn torn_writes_keep_whole_sectors_and_seeds_repeat() {
        let run = |seed| {
            let disk = SimDisk::new(seed);
            let file = synced(&disk, "a", b"");
            file.write_at(&[7; 5000], 100).unwrap();
            disk.restart(CrashMode::Torn);
            disk.contents("a").unwrap()
        };
        let mut torn = 0;
        for seed in 0..50 {
            let left = run(seed);
            assert_eq!(left, run(seed));
            torn += usize::from(left.contains(&7) && left.iter().skip(100).any(|&byte| byte == 0));
            for (number, sector) in left.chunks(512).enumerate().skip(1) {
                assert!(sector.iter().all(|&byte| byte == sector[0]), "sector {number}");
            }
        }
        assert!(torn > 10);
    }

    #[test]
    fn locks_are_exclusive_and_end_with_the_process() {
        let disk = SimDisk::new(1);
        let held = disk.lock("lock").unwrap();
        assert_eq!(disk.lock("lock").unwrap_err().kind(), io::ErrorKind::WouldBlock);
        disk.restart(CrashMode::KeepAll);
        let again = disk.lock("lock").unwrap();
        drop(held);
        assert!(disk.lock("lock").is_err(), "a dead holder frees nothing");
        drop(again);
        disk.lock("lock").unwrap();
    }
}
