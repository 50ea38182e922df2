//! The released forms of keyspaces: `wire` converts those of the clients' protocol, and the rest
//! encodes [`Keyspaces`] for gossip and disk.
//!
//! Numbers are little-endian, stamps as in [`Stamp::to_bytes`]:
//!
//! | field | size | meaning |
//! |---|---|---|
//! | version | 1 | 2; 3 if a keyspace has an import, which takes data format 3 |
//! | makers | 4 | number of nodes that have created keyspaces |
//! | | 16 each | node (8), packed time of the last one that it created (8); by node |
//! | keyspaces | 4 | number of keyspaces, at most 4096 |
//! | | each | created (16), changed (16), length of settings (2), settings (`prefix.rs`, `settings.rs`); by id |
//! | imports | 32 each | to the end, in version 3: keyspace id, source, packed times of begin and end (0: none); by id |
//!
//! If any keyspace has a time to live or a [`Lifecycle`] other than the default, which takes data
//! format 3, all that follows a byte 5, the number of keyspaces (4), and the lifecycle of each,
//! by id.
//!
//! If any keyspace has a [contract](StoredContract), which takes data format 6, all that follows a byte 8,
//! the number of contracts (4), and the keyspace id (8), the size (4) and the encoding of each, by id.
//!
//! Once the requirement of [`Logins`] was set or lifted, which takes data format 5, all that follows
//! a byte 6, the stamp of the decision (16), and 1 if they are required or else 0 (1).
//!
//! Once a request is [`Applied`], which takes data format 6, all that follows a byte 7, the number of
//! requests (4), and the ballot (16) and the fingerprint (8) of each, in ascending order.
//!
//! Once there is a [`Ring`], all that follows a byte 4, the size of the ring's encoding (4), and that.

mod lifecycle;
mod prefix;
mod settings;
mod wire;

use std::sync::Arc;

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::Reader;
use starling_gossip::limits::REGISTER_VALUE_SIZE_MAX;
use starling_ring::{MEMBERS_MAX, PLACEMENT_SIZE_MAX};
use starling_storage::KeyspaceId;

use super::{
    Applied, DEFAULT_KEYSPACE, Import, Keyspace, KeyspaceSpec, Keyspaces, Lifecycle, Logins,
    StoredContract,
};
use crate::base::fields::Writer;
use crate::base::limits::{KEYSPACES_MAX, STARTS_MAX};
use crate::topology::format::Features;
use crate::topology::ring::Ring;

const VERSION: u8 = 2;
const VERSION_WITH_IMPORTS: u8 = 3;
const VERSION_WITH_RING: u8 = 4;
const VERSION_WITH_LIVES: u8 = 5;
const VERSION_WITH_LOGINS: u8 = 6;
const VERSION_WITH_APPLIED: u8 = 7;
const VERSION_WITH_CONTRACTS: u8 = 8;
const LOGINS_SIZE: usize = 1 + Stamp::SIZE + 1;
const MAKER_SIZE: usize = 16;
const KEYSPACE_SIZE_MAX: usize =
    2 * Stamp::SIZE + 2 + settings::SIZE_MAX + 8 + Import::SIZE + Lifecycle::SIZE_MAX;

const _: () = assert!(
    settings::SIZE_MAX + 36 + 12 * STARTS_MAX + prefix::ANCESTOR_SIZE * KeyspaceSpec::ANCESTORS_MAX
        <= u16::MAX as usize
);
// Far more nodes than any cluster has can create keyspaces before the value is too large.
const _: () = assert!(Capacity::NEWEST.fits(MEMBERS_MAX / 8, KEYSPACES_MAX, 0));
// A ring of hundreds of members has room for the longest histories of its two placements.
const _: () = assert!(Capacity::NEWEST.fits(500, KEYSPACES_MAX, 4 * PLACEMENT_SIZE_MAX));
const _: () = assert!(REGISTER_VALUE_SIZE_MAX + 1024 < starling_storage::META_VALUE_SIZE_MAX);

/// How much the encoding may hold in a data format.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// Most keyspaces.
    pub keyspaces: usize,
    /// Most bytes, not counting the applied requests.
    bytes: usize,
}

impl Capacity {
    pub(super) const NEWEST: Self =
        Self { keyspaces: KEYSPACES_MAX, bytes: REGISTER_VALUE_SIZE_MAX - 1 - Applied::SIZE_MAX };

    /// The capacity of a cluster whose data format has these features.
    pub const fn of(features: Features) -> Self {
        if features.has_many_keyspaces() {
            Self::NEWEST
        } else {
            Self { keyspaces: 1024, bytes: 480 << 10 }
        }
    }

    /// Whether gossip can carry this many keyspaces, which this many nodes have created, beside a ring of this size.
    pub(super) const fn fits(self, makers: usize, keyspaces: usize, ring: usize) -> bool {
        let heads = LOGINS_SIZE + 2 * (1 + 4) + makers * MAKER_SIZE + 4;
        let size =
            ring + heads + prefix::all_size_max(self.keyspaces) + keyspaces * KEYSPACE_SIZE_MAX;
        keyspaces <= self.keyspaces && size <= self.bytes
    }
}

impl Keyspaces {
    /// How many keyspaces of the largest size would take as much room as these do with their contracts and
    /// ancestors.
    pub(super) fn room_taken(&self) -> usize {
        // A contract follows the id of its keyspace and its own size, and the first one also a head.
        let sizes = self.by_id.values().map(|it| it.contract.encoded().len());
        let bytes: usize = sizes.filter(|size| *size > 0).map(|size| size + 8 + 4 + 5).sum();
        let ancestors: usize = self.by_id.values().map(|it| it.settings.ancestors.len()).sum();
        self.by_id.len() + (bytes + ancestors * prefix::ANCESTOR_SIZE).div_ceil(KEYSPACE_SIZE_MAX)
    }

    /// Encodes the keyspaces for gossip and disk.
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, all) = (Writer::default(), || self.by_id.values());
        if let Some(ring) = &self.ring {
            out.u8(VERSION_WITH_RING).bytes(&ring.encode());
        }
        if !self.applied.is_empty() {
            self.applied.encode(out.u8(VERSION_WITH_APPLIED));
        }
        if let Some(are_required) = self.logins.decision() {
            out.u8(VERSION_WITH_LOGINS).stamp(self.logins.decided).u8(are_required.into());
        }
        let with_contracts: Vec<_> = all().filter(|it| !it.contract.encoded().is_empty()).collect();
        if !with_contracts.is_empty() {
            out.u8(VERSION_WITH_CONTRACTS);
            out.list(with_contracts, |out, it| _ = out.u64(it.id.0).bytes(it.contract.encoded()));
        }
        if all().any(|it| it.lifecycle != Lifecycle::default() || it.ttl().is_some()) {
            out.u8(VERSION_WITH_LIVES);
            out.list(all(), |out, it| it.lifecycle.encode(it.settings.ttl_ms, out));
        }
        out.u8(if all().any(|it| it.import.is_some()) { VERSION_WITH_IMPORTS } else { VERSION });
        out.list(&self.made, |out, (node, time)| _ = out.u64(node.0).u64(time.packed()));
        out.list(all(), |out, it| {
            let settings = it.settings.encode(&it.starts);
            let length = u16::try_from(settings.len()).expect("bounded");
            out.stamp(it.created).stamp(it.changed).raw(&length.to_le_bytes()).raw(&settings);
        });
        for (id, import) in all().filter_map(|it| Some((it.id, it.import?))) {
            import.encode(out.u64(id.0));
        }
        out.0
    }

    /// Reverses [`Self::encode`]; `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Self::default().decode_successor(bytes)
    }

    /// As [`Self::decode`]. If the bytes have all keyspaces of `self` unchanged, as after a creation,
    /// those are shared instead of being decoded again. `self` must itself have been decoded.
    pub(crate) fn decode_successor(&self, bytes: &[u8]) -> Option<Self> {
        self.decode_additions(bytes, self).or_else(|| Self::default().decode_additions(bytes, self))
    }

    /// Decodes a value that has all keyspaces of `self`; `None` if it is any other. Their stamps only
    /// suggest that they are unchanged. The proof is that the result has these bytes as its encoding.
    /// Contracts that `earlier` has too are shared with it, so that their schemas stay compiled.
    fn decode_additions(&self, bytes: &[u8], earlier: &Self) -> Option<Self> {
        let mut from = Reader(bytes);
        let (by_id, by_name) = (Arc::clone(&self.by_id), Arc::clone(&self.by_name));
        let mut keyspaces = Self { by_id, by_name, ..Self::default() };
        let mut expected = self.by_id.values().peekable();
        if let [VERSION_WITH_RING, behind @ ..] = bytes {
            from = Reader(behind);
            keyspaces.ring = Some(Arc::new(Ring::decode(from.bytes().ok()?)?));
        }
        if let [VERSION_WITH_APPLIED, behind @ ..] = from.0 {
            from = Reader(behind);
            keyspaces.applied = Applied::decode(&mut from).ok()?;
        }
        if let [VERSION_WITH_LOGINS, behind @ ..] = from.0 {
            from = Reader(behind);
            let decided = from.stamp().ok()?;
            keyspaces.logins = Logins { decided, are_required: from.u8().ok()? != 0 };
        }
        let mut contracts = Vec::new();
        if let [VERSION_WITH_CONTRACTS, behind @ ..] = from.0 {
            from = Reader(behind);
            contracts = from.list(|from| Ok((KeyspaceId(from.u64()?), from.bytes()?))).ok()?;
        }
        let mut lives = Vec::new().into_iter();
        if let [VERSION_WITH_LIVES, behind @ ..] = from.0 {
            from = Reader(behind);
            lives = from.list::<_, Vec<_>>(Lifecycle::decode).ok()?.into_iter();
        }
        let [VERSION | VERSION_WITH_IMPORTS] = from.array().ok()? else { return None };
        let makers = from.u32().ok()? as usize;
        for _ in 0..makers {
            let node = NodeId(from.u64().ok()?);
            let time = HybridTime::from_packed(from.u64().ok()?)?;
            keyspaces.made.insert(node, time);
        }
        let count = from.u32().ok()? as usize;
        for _ in 0..count.min(KEYSPACES_MAX) {
            let created = from.stamp().ok()?;
            let changed = from.stamp().ok()?;
            let length = from.u16().ok()?;
            let settings = from.take(length.into()).ok()?;
            let (lifecycle, ttl_ms) = lives.next().unwrap_or_default();
            if expected
                .next_if(|known| (known.created, known.changed) == (created, changed))
                .is_some()
            {
                continue;
            }
            let (spec, starts) = KeyspaceSpec::decode(settings)?;
            let keyspace = Keyspace::new(KeyspaceSpec { ttl_ms, ..spec }, created, changed);
            if self.by_id.contains_key(&keyspace.id) {
                return None;
            }
            keyspaces.insert(Arc::new(Keyspace { starts, ..keyspace.with_lifecycle(lifecycle) }));
        }
        if expected.next().is_some() {
            return None;
        }
        keyspaces.attach_imports(from)?;
        keyspaces.attach_contracts(contracts, earlier)?;
        let is_whole = keyspaces.get(DEFAULT_KEYSPACE).is_some() && keyspaces.encode() == bytes;
        is_whole.then_some(keyspaces)
    }

    fn attach_imports(&mut self, mut from: Reader<'_>) -> Option<()> {
        while !from.0.is_empty() {
            let known = self.by_id.get(&KeyspaceId(from.u64().ok()?))?;
            let import = Some(Import::decode(&mut from)?);
            self.insert(Arc::new(Keyspace { import, ..(**known).clone() }));
        }
        Some(())
    }

    fn attach_contracts(
        &mut self,
        contracts: Vec<(KeyspaceId, &[u8])>,
        earlier: &Self,
    ) -> Option<()> {
        for (id, encoded) in contracts {
            let known = self.by_id.get(&id)?;
            let same =
                earlier.get_id(id).map(|it| &it.contract).filter(|it| it.encoded() == encoded);
            let contract =
                same.cloned().or_else(|| StoredContract::decode(encoded.to_vec().into()))?;
            if contract != known.contract {
                self.insert(Arc::new(Keyspace { contract, ..(**known).clone() }));
            }
        }
        Some(())
    }
}

/// Whether encoded keyspaces have a ring.
pub(crate) fn has_ring(value: &[u8]) -> bool {
    value.first() == Some(&VERSION_WITH_RING)
}

#[cfg(test)]
mod tests;
