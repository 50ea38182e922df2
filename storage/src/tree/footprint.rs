//! The tree's part in the account of the disk's bytes.

use std::collections::{BTreeMap, BTreeSet};

use super::Tree;
use super::table::{VersionSample, portion};
use crate::{Error, KeyspaceId};

impl Tree {
    /// Bytes of the files of large values that have one of these salts. A shared segment has a salt
    /// of its own, and the same under all its names.
    pub(crate) fn value_bytes_among(&self, salts: &BTreeSet<u32>) -> u64 {
        let files = self.snapshot.version.values().0.values().map(|(_, file)| file);
        files.filter(|file| salts.contains(&file.head.salt)).map(|file| file.len).sum()
    }

    /// About how many bytes of tables and files of large values each keyspace has. Passes over damaged
    /// tables, which merges and reads report.
    ///
    /// # Errors
    /// A failed read.
    pub(crate) fn keyspace_bytes(&self) -> Result<BTreeMap<KeyspaceId, u64>, Error> {
        let (version, mut sums) = (&self.snapshot.version, BTreeMap::new());
        for table in version.tables() {
            // Those who keep a file on the disk share all of it.
            let shares = table.values().0.iter().map(|(segment, (share, file))| {
                portion(file.len, share.bytes, version.values().0[segment].0.bytes)
            });
            match table.divide(shares.sum(), &mut sums) {
                Ok(()) | Err(Error::Corrupt { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(sums)
    }

    /// The share of each keyspace's tables that holds replaced versions, in percent. It errs on the
    /// low side: see `Table::sample_versions`.
    ///
    /// # Errors
    /// A failed read.
    pub(crate) fn old_version_percents(&self) -> Result<BTreeMap<KeyspaceId, u64>, Error> {
        let mut sums = BTreeMap::<KeyspaceId, VersionSample>::new();
        for table in self.snapshot.version.tables() {
            match table.sample_versions(&mut sums) {
                Ok(()) | Err(Error::Corrupt { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(sums.into_iter().map(|(id, sum)| (id, portion(100, sum.old_bytes, sum.bytes))).collect())
    }
}
