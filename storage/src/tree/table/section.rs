//! [`SectionHandle`]: a section is consecutive data blocks with their own index and filter.

use super::footer::Handle;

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
}
