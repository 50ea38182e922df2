//! A node notices files that `rsync`, `tar` or `cp` have put back into its storage directory.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime};

use starling_node::data_dir::witness::{is_restored, leave};

/// A storage directory `data`, and room for backups beside it.
struct Rig(tempfile::TempDir);

impl Rig {
    fn new() -> Self {
        let rig = Self(tempfile::tempdir().unwrap());
        rig.run("mkdir -p data/wal && echo node >data/identity && echo one >data/wal/1");
        leave(&rig.data()).unwrap();
        rig
    }

    fn data(&self) -> PathBuf {
        self.0.path().join("data")
    }

    /// The pauses are longer than a tick of the file system's clock.
    fn run(&self, script: &str) {
        let script = format!("sleep 0.02 && {script} && sleep 0.02");
        let status = Command::new("sh").args(["-c", &script]).current_dir(&self.0).status();
        assert!(status.unwrap().success(), "{script}");
    }
}

#[test]
fn every_ordinary_restore_is_noticed() {
    let restores = [
        "rsync -a --delete backup/ data/",
        "rsync -a backup/ data/",
        "rsync -a --inplace --delete backup/ data/",
        "rsync -a --delete backup/ data/ && chmod -R g+r data",
        "tar -C backup -c . | tar -C data -x",
        "cp -a backup/. data",
        "cp -r backup/. data",
    ];
    for (restore, has_restarted) in restores.iter().flat_map(|it| [(it, false), (it, true)]) {
        let rig = Rig::new();
        rig.run("cp -a data backup");
        #[expect(clippy::disallowed_methods, reason = "files have the system's time")]
        let earlier = SystemTime::now() - Duration::from_secs(5);
        let saved = fs::File::open(rig.0.path().join("backup/wal/1")).unwrap();
        saved.set_modified(earlier).unwrap();
        if has_restarted {
            leave(&rig.data()).unwrap();
        }
        rig.run("echo two >>data/wal/1");
        assert!(!is_restored(&rig.data()).unwrap());
        rig.run(restore);
        assert!(is_restored(&rig.data()).unwrap(), "{restore}, restarted: {has_restarted}");
        leave(&rig.data()).unwrap();
        assert!(!is_restored(&rig.data()).unwrap(), "{restore} counts once");
    }
}

#[test]
fn without_a_witness_only_what_came_after_the_identity_counts() {
    let rig = Rig::new();
    if rig.data().metadata().unwrap().created().is_err() {
        return eprintln!("skipped: this file system records no birth times");
    }
    rig.run("rm data/witness-* && cp -a data/wal/1 copy && mv copy data/wal/1");
    assert!(is_restored(&rig.data()).unwrap());
    rig.run("echo node >data/identity");
    assert!(!is_restored(&rig.data()).unwrap());
}

#[test]
fn a_new_owner_mode_or_name_is_no_restore() {
    let rig = Rig::new();
    if rig.data().metadata().unwrap().created().is_err() {
        return eprintln!("skipped: this file system records no birth times");
    }
    rig.run("sleep 1.1 && chown -hR $(id -u) data && chmod -R g+r data");
    rig.run("cp -al data linked && mv data moved && mv moved data");
    assert!(!is_restored(&rig.data()).unwrap());
}
