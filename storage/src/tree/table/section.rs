//! [`Section`]: consecutive data blocks with their own index and filter.
//!
//! Invariants:
//!
//! - Index and filter are read and cached together: after the filter a reader mostly needs the
//!   index next, or never.

use super::block::Damaged;
use super::bloom::Bloom;
use super::footer::Handle;
use super::index::Index;

/// The places of a section's filter and index, which are adjacent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SectionHandle {
    pub(super) index: Handle,
    pub(super) filter: Handle,
}

impl SectionHandle {
    /// The value of an entry in the sections block.
    pub(super) fn to_bytes(self) -> [[u8; Handle::SIZE]; 2] {
        [self.index.to_bytes(), self.filter.to_bytes()]
    }

    /// The reverse of [`Self::to_bytes`]; `None` if the bytes are malformed.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (index, filter) = bytes.split_at_checked(Handle::SIZE)?;
        let (index, filter) = (Handle::from_bytes(index)?, Handle::from_bytes(filter)?);
        let follows = filter.offset.checked_add(u64::from(filter.length)) == Some(index.offset);
        follows.then_some(Self { index, filter })
    }

    /// The place of both together.
    pub(super) fn whole(self) -> Option<Handle> {
        let length = self.filter.length.checked_add(self.index.length)?;
        Some(Handle { offset: self.filter.offset, length })
    }
}

/// See the module documentation.
pub(crate) struct Section {
    pub(super) filter: Bloom,
    pub(super) index: Index<Handle>,
}

impl Section {
    /// Decodes the contents of both blocks.
    ///
    /// # Errors
    /// [`Damaged`] if the index is malformed.
    pub(super) fn new(filter: bytes::Bytes, index: bytes::Bytes) -> Result<Self, Damaged> {
        let index = Index::new(index, Handle::from_bytes)?;
        Ok(Self { filter: Bloom::from_bytes(filter), index })
    }

    /// Memory held, in bytes.
    pub(super) fn size(&self) -> usize {
        self.filter.bytes().len() + self.index.size()
    }
}
