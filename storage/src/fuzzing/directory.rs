//! Fuzz targets: a whole data directory with damage, as [`Template`](super::Template) makes it.

use std::sync::Arc;

use starling_clock::DiskId;

use super::template::{config, identity, read_all};
use crate::offline::{DumpFilter, DumpKind, RepairOptions, dump, repair, verify};
use crate::{Error, SimDisk, Storage};

/// Opens the directory and reads everything.
pub fn read_directory(disk: SimDisk) {
    if let Ok(storage) = Storage::open(Arc::new(disk), config(), identity()) {
        read_all(&storage);
    }
}

/// Verifies and dumps the directory, repairs it if asked to, and then opens, reads and works on it.
pub fn examine_directory(disk: SimDisk, with_repair: bool) {
    let disk = Arc::new(disk);
    let _ = verify(&*disk, |_, _| {});
    for kind in [
        DumpKind::State,
        DumpKind::Manifest,
        DumpKind::Tables,
        DumpKind::Wal,
        DumpKind::Changes,
        DumpKind::Hints,
    ] {
        let _ = dump::<Error>(&*disk, kind, &DumpFilter::default(), |_| Ok(()));
    }
    if with_repair {
        let identity = Some(identity());
        let options = RepairOptions {
            write: true,
            cut_log: true,
            drop_state: true,
            identity,
            disk: DiskId(2),
            log_salt: 9,
        };
        let _ = repair(disk.clone(), &options, |_, _| {});
    }
    if let Ok(mut storage) = Storage::open(disk, config(), identity()) {
        read_all(&storage);
        for _ in 0..20 {
            let _ = storage.work(1);
        }
    }
}
