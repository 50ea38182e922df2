//! [`Values`]: values that can be found in any bytes, such as answers and files.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use starling_storage::{Disk, SimDisk};

/// A value is found by its second eight bytes, which begin with this one. They are random, so compression keeps them.
const MARK: u8 = 0xe7;

/// The number of each value, by its mark. Values are numbered in the order in which they were drawn.
#[derive(Debug, Default)]
pub(crate) struct Values(BTreeMap<Vec<u8>, usize>);

impl Values {
    /// A new value of this size, which is at least 16 bytes.
    pub(crate) fn draw(&mut self, random: &mut ChaCha8Rng, size: usize) -> Bytes {
        let mut value = vec![0; size];
        random.fill_bytes(&mut value);
        value[8] = MARK;
        self.0.insert(value[8..16].to_vec(), self.0.len());
        value.into()
    }

    /// The numbers of the values that these bytes have.
    pub(crate) fn found_in(&self, bytes: &[u8]) -> BTreeSet<usize> {
        let marks = bytes.windows(8).filter(|it| it[0] == MARK);
        marks.filter_map(|it| self.0.get(it).copied()).collect()
    }
}

/// A file, or all files below a directory.
pub(crate) fn contents(disk: &SimDisk, path: &str) -> Vec<u8> {
    disk.contents(path).unwrap_or_else(|| {
        let names = disk.list(path).expect("it is a directory");
        names
            .iter()
            .map(|name| contents(disk, format!("{path}/{name}").trim_start_matches('/')))
            .collect::<Vec<_>>()
            .concat()
    })
}
