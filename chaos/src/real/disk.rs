//! [`Disk`]: a node's own file system, which can fill up or hang.
//!
//! It is an ext4 image in memory behind a loop device. The image has no name, so its memory is free
//! once the file system is unmounted and its files are closed.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::cluster::{has_program, run_program};
use crate::processes::{HarnessError, io_error};

/// Size of the file system, in bytes. Only the used part takes memory.
const SIZE: u64 = 4 << 30;
/// Free space on a full disk, in bytes.
const ROOM: u64 = 64 << 10;
/// Without delayed allocation, writes fail on a full disk, not syncs.
const OPTIONS: &str = "loop,nodelalloc,discard,noatime";
/// Freezes a file system for a while. The shell thaws it even if this program is killed.
const HANG: &str = "fsfreeze --freeze \"$1\" && sleep \"$2\"; fsfreeze --unfreeze \"$1\"";

/// A mounted file system; dropping it unmounts it.
#[derive(Debug)]
pub(crate) struct Disk {
    at: PathBuf,
    hanging: Option<Child>,
}

impl Disk {
    /// Why this machine does not support it; `None` if it does.
    pub(crate) fn obstacle() -> Option<&'static str> {
        if !rustix::process::geteuid().is_root() {
            return Some("needs root, for file systems of its own");
        }
        if !Path::new("/dev/loop-control").exists() {
            return Some("needs loop devices");
        }
        (!has_program("mkfs.ext4")).then_some("needs mkfs.ext4 (apt-get install e2fsprogs)")
    }

    /// Mounts an empty file system at this path.
    pub(crate) fn mount(at: PathBuf) -> Result<Self, HarnessError> {
        let failed = || io_error("a node's disk");
        let memory = at.with_extension("image");
        fs::create_dir_all(&at).map_err(failed())?;
        fs::create_dir_all(&memory).map_err(failed())?;
        run("mount", ["-t", "tmpfs", "starling-chaos"].map(OsStr::new), &memory)?;
        let image = memory.join("image");
        let made = File::create(&image).and_then(|file| file.set_len(SIZE)).map_err(failed());
        let made = made.and_then(|()| {
            run("mkfs.ext4", ["-q", "-F", "-m", "0"].map(OsStr::new), &image)?;
            run("mount", ["-o".as_ref(), OPTIONS.as_ref(), image.as_os_str()], &at)
        });
        // The loop device keeps it.
        run("umount", [OsStr::new("--lazy")], &memory)?;
        fs::remove_dir(&memory).map_err(failed())?;
        made?;
        let disk = Self { at, hanging: None };
        fs::remove_dir(disk.at.join("lost+found")).map_err(failed())?;
        Ok(disk)
    }

    /// Leaves almost no free space, or frees it again.
    pub(crate) fn fill(&self, is_full: bool) -> Result<(), HarnessError> {
        let failed = || io_error("a full disk");
        let filling = self.at.join("filling");
        if !is_full {
            return if filling.exists() {
                fs::remove_file(&filling).map_err(failed())
            } else {
                Ok(())
            };
        }
        let space = rustix::fs::statvfs(&self.at).map_err(|error| failed()(error.into()))?;
        let mut size = (space.f_bavail * space.f_frsize).saturating_sub(ROOM);
        let file = File::create(&filling).map_err(failed())?;
        while size > 0 {
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, size) {
                // The node has just taken some of it.
                Err(Errno::NOSPC) => size = size.saturating_sub(ROOM),
                filled => return filled.map_err(|error| failed()(error.into())),
            }
        }
        Ok(())
    }

    /// Lets all writes hang for a while, unless they already do.
    pub(super) fn hang(&mut self, time: Duration) -> Result<(), HarnessError> {
        let failed = || io_error("a disk that hangs");
        if let Some(child) = &mut self.hanging
            && child.try_wait().map_err(failed())?.is_none()
        {
            return Ok(());
        }
        let seconds = time.as_secs_f64().to_string();
        let shell = Command::new("sh").args(["-c", HANG, "sh"]).arg(&self.at).arg(seconds).spawn();
        self.hanging = Some(shell.map_err(failed())?);
        Ok(())
    }

    /// Copies its files to the directory where it is mounted, and unmounts it.
    pub(crate) fn keep(&self) -> Result<(), HarnessError> {
        self.fill(false)?;
        let kept = self.at.with_extension("kept");
        fs::create_dir_all(&kept).map_err(io_error("a disk to keep"))?;
        copy_files(&self.at, &kept)?;
        self.unmount();
        // Only removes an empty directory, not a disk that is still mounted.
        fs::remove_dir(&self.at).map_err(io_error("a disk to keep"))?;
        fs::rename(&kept, &self.at).map_err(io_error("a disk to keep"))
    }

    fn unmount(&self) {
        // Fails if it is unmounted already.
        let _ = Command::new("umount").args(["--lazy", "--quiet"]).arg(&self.at).output();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Some(mut child) = self.hanging.take() {
            // A file system that hangs cannot be unmounted.
            let _ = child.wait();
        }
        self.unmount();
    }
}

fn run<'a>(
    program: &str,
    arguments: impl IntoIterator<Item = &'a OsStr>,
    at: &Path,
) -> Result<(), HarnessError> {
    run_program("a node's own disk", Command::new(program).args(arguments).arg(at))
}

/// Removes everything in a directory, but not the directory, which may be a mount point.
pub(crate) fn empty(dir: &Path) -> Result<(), HarnessError> {
    let failed = || io_error("a disk to empty");
    if !dir.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(dir).map_err(failed())? {
        let path = entry.map_err(failed())?.path();
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.map_err(failed())?;
    }
    Ok(())
}

/// Copies everything in a directory, with its times and permissions.
pub(super) fn copy_files(from: &Path, to: &Path) -> Result<(), HarnessError> {
    run_program("the copy of a disk", Command::new("cp").arg("-a").arg(from.join(".")).arg(to))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::time::Instant;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a real disk takes real time")]
    fn writes_fail_on_a_full_disk_and_wait_for_one_that_hangs() {
        if let Some(obstacle) = Disk::obstacle() {
            eprintln!("skipped: {obstacle}");
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let at = dir.path().join("data");
        let mut disk = Disk::mount(at.clone()).unwrap();
        let write = || fs::write(at.join("file"), vec![7; 1 << 20]);
        // No file is removed before this: its space would come back only once every process that
        // another test has just forked has closed it.
        disk.fill(true).unwrap();
        assert_eq!(write().unwrap_err().kind(), ErrorKind::StorageFull);
        disk.fill(false).unwrap();
        write().unwrap();
        let hang = Duration::from_millis(300);
        let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
        disk.hang(hang).unwrap();
        while disk.hanging.as_mut().unwrap().try_wait().unwrap().is_none() {
            write().unwrap();
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
        assert!(hang <= longest.max(last.elapsed()), "{longest:?}");
        disk.keep().unwrap();
        assert_eq!(fs::read(at.join("file")).unwrap().len(), 1 << 20);
    }
}
