//! Notices that files of the storage directory were put back from a backup.
//!
//! Storage notices a new copy of its identity file. But `rsync` leaves that file alone, and `cp`
//! writes into it. So each start leaves a *witness*: a symbolic link that is named after the moment of
//! its own creation. No tool can restore that moment, and those that copy everything replace links.
//! A backup that was taken since the last start has the present witness: then the files of the
//! write-ahead log show whether anybody but the node has put them there.
//!
//! Invariants:
//!
//! - Changing the owner or the mode of all files is not a restore, where files have birth times.
//! - In doubt it is a restore: that only makes the node compare its data with the others'.

use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

const PREFIX: &str = "witness-";
/// The name of a witness until its birth is known.
const DRAFT: &str = "witness.new";
/// A file of storage that the node does not change while it runs.
const IDENTITY: &str = "identity";
const WAL: &str = "wal";
/// A file of the write-ahead log that waits to be used again.
const SPARE: &str = "spare";
/// Most time between writing a file and giving it its name, in nanoseconds.
const NAMED_WITHIN_NS: i128 = 1_000_000_000;

/// The times of a file, in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
struct Times {
    /// `None` if the file system does not record it.
    born: Option<i128>,
    /// Of the contents. Tools set it as they like.
    modified: i128,
    /// Of anything about the file. Only the system sets it.
    changed: i128,
}

fn nanoseconds(seconds: i64, rest: i64) -> i128 {
    i128::from(seconds) * 1_000_000_000 + i128::from(rest)
}

impl Times {
    fn of(path: &Path) -> io::Result<Self> {
        Self::by_statx(path).map_or_else(|| Self::by_stat(path), Ok)
    }

    /// With musl, the standard library does not ask for birth times.
    #[cfg(target_os = "linux")]
    fn by_statx(path: &Path) -> Option<Self> {
        use rustix::fs::{AtFlags, CWD, StatxFlags, StatxTimestamp, statx};
        let wanted = StatxFlags::BTIME | StatxFlags::MTIME | StatxFlags::CTIME;
        let found = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, wanted).ok()?;
        let time = |time: StatxTimestamp| nanoseconds(time.tv_sec, time.tv_nsec.into());
        let has_birth = found.stx_mask & StatxFlags::BTIME.bits() != 0;
        let born = has_birth.then(|| time(found.stx_btime)).filter(|born| *born != 0);
        Some(Self { born, modified: time(found.stx_mtime), changed: time(found.stx_ctime) })
    }

    #[cfg(not(target_os = "linux"))]
    fn by_statx(_: &Path) -> Option<Self> {
        None
    }

    fn by_stat(path: &Path) -> io::Result<Self> {
        let found = fs::symlink_metadata(path)?;
        let born =
            found.created().ok().and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
        Ok(Self {
            born: born.and_then(|since| i128::try_from(since.as_nanos()).ok()),
            modified: nanoseconds(found.mtime(), found.mtime_nsec()),
            changed: nanoseconds(found.ctime(), found.ctime_nsec()),
        })
    }

    fn is_born_at(self, named: i128) -> bool {
        match self.born {
            Some(born) => born == named,
            None => (0..=NAMED_WITHIN_NS).contains(&(self.changed - named)),
        }
    }
}

/// The witnesses in a directory, with the moments in their names.
fn witnesses(storage: &Path) -> io::Result<Vec<(i128, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(storage)? {
        let entry = entry?;
        let named = entry.file_name().to_str().and_then(|it| it.strip_prefix(PREFIX)?.parse().ok());
        found.extend(named.map(|named| (named, entry.path())));
    }
    Ok(found)
}

/// Whether files were restored since the node last started here.
///
/// # Errors
/// Those of the file system.
pub fn is_restored(storage: &Path) -> io::Result<bool> {
    let witnesses = witnesses(storage)?;
    for (named, path) in &witnesses {
        if !Times::of(path)?.is_born_at(*named) {
            return Ok(true);
        }
    }
    let identity = match Times::of(&storage.join(IDENTITY)) {
        // Storage reports that, unless the directory is new.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        identity => identity?,
    };
    // Earlier releases left no witness. They have noticed what came before the identity was written.
    let started = witnesses.iter().map(|(named, _)| *named).max();
    let since = started.unwrap_or(identity.changed);
    let are_all_changed = started.is_none_or(|started| started < identity.changed);
    for entry in fs::read_dir(storage.join(WAL)).into_iter().flatten() {
        let path = entry?.path();
        let Times { born, modified, changed } = Times::of(&path)?;
        let is_replaced = born.is_some_and(|born| since.max(modified) < born);
        let is_rewritten = !are_all_changed && since.max(modified + NAMED_WITHIN_NS) < changed;
        if (is_replaced || is_rewritten) && !path.ends_with(SPARE) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Leaves the witness of this start, and removes earlier ones.
///
/// # Errors
/// Those of the file system.
pub fn leave(storage: &Path) -> io::Result<()> {
    let (earlier, draft) = (witnesses(storage)?, storage.join(DRAFT));
    let left = (|| {
        match fs::remove_file(&draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => symlink(IDENTITY, &draft)?,
        }
        let Times { born, changed, .. } = Times::of(&draft)?;
        let path = storage.join(format!("{PREFIX}{}", born.unwrap_or(changed)));
        fs::rename(&draft, &path).map(|()| path)
    })();
    // Even without a new one: a restored one would count again at every start.
    for (_, path) in earlier.iter().filter(|(_, path)| left.as_ref().ok() != Some(path)) {
        fs::remove_file(path)?;
    }
    fs::File::open(storage)?.sync_all()?;
    left.map(drop)
}
