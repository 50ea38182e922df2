//! [`Slot`]: remembers where a cached value was last found, so that most uses need no cache lookup.
//!
//! Invariants:
//!
//! - A slot does not keep its value alive: only the cache and the value's users do.
//! - The cache sees the first use after it stored a value, and then every [`TOLD_EVERY`]th, so that
//!   values in use stay.
//! - Nobody waits: a slot locked by another thread counts as empty.
//!
//! A cache lookup waits for memory four or five times in a row; a slot is next to the data that led
//! to it.

use std::sync::{Arc, Mutex, Weak};

/// One in this many uses goes through the cache.
const TOLD_EVERY: u32 = 16;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Slot<T> {
    /// The value, and how often it was used since it was read.
    found: Mutex<(Weak<T>, u32)>,
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self { found: Mutex::new((Weak::new(), 0)) }
    }
}

impl<T> Slot<T> {
    /// A list of empty slots.
    pub(super) fn list(count: usize) -> Box<[Self]> {
        std::iter::repeat_with(Self::default).take(count).collect()
    }

    /// The value; `None` if it is unknown, or it is time to go through the cache.
    pub(super) fn get(&self) -> Option<Arc<T>> {
        let mut found = self.found.try_lock().ok()?;
        let (what, uses) = &mut *found;
        *uses = uses.wrapping_add(1);
        if *uses % TOLD_EVERY == 1 { None } else { what.upgrade() }
    }

    /// Remembers a value found in the cache.
    pub(super) fn found(&self, what: &Arc<T>) {
        if let Ok(mut found) = self.found.try_lock()
            && found.0.as_ptr() != Arc::as_ptr(what)
        {
            found.0 = Arc::downgrade(what);
        }
    }

    /// Remembers a value that was just stored in the cache.
    pub(super) fn read(&self, what: &Arc<T>) {
        if let Ok(mut found) = self.found.try_lock() {
            *found = (Arc::downgrade(what), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_told_of_the_first_use_and_of_some_of_the_rest() {
        let slot = Slot::default();
        let block = Arc::new(7);
        slot.read(&block);
        let is_told =
            |_: &u32| slot.get().inspect(|found| assert!(Arc::ptr_eq(found, &block))).is_none();
        assert_eq!((0..40).filter(is_told).collect::<Vec<_>>(), [0, 16, 32]);
    }

    #[test]
    fn nothing_is_kept() {
        let slot = Slot::default();
        let block = Arc::new(7);
        slot.read(&block);
        assert_eq!((Arc::strong_count(&block), slot.get()), (1, None));
        drop(block);
        assert_eq!((slot.get(), slot.get()), (None, None));
    }

    #[test]
    fn what_is_read_again_replaces_what_was() {
        let slot = Slot::default();
        let (old, new) = (Arc::new(1), Arc::new(2));
        slot.read(&old);
        slot.found(&new);
        slot.get();
        assert_eq!(slot.get(), Some(new));
    }
}
