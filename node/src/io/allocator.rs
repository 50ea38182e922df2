//! [`Counting`]: an allocator that counts what another one hands out, for `/metrics`. The program
//! also says here how that allocator gives freed memory back to the system.
//!
//! Each thread adds its counts to the totals now and then, so that threads rarely share a cache line.

#![expect(unsafe_code, reason = "the trait of allocators is unsafe")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// A thread's counts are added once they reach this many bytes.
const UNREPORTED_BYTES_MAX: u64 = 32 << 10;

static CALLS: AtomicU64 = AtomicU64::new(0);
static BYTES: AtomicU64 = AtomicU64::new(0);
static TRIM: OnceLock<fn()> = OnceLock::new();

thread_local! {
    static UNREPORTED: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// See the module documentation.
#[derive(Debug)]
pub struct Counting<A>(pub A);

/// The allocations of the process so far, and their bytes.
pub(crate) fn totals() -> (u64, u64) {
    (CALLS.load(Ordering::Relaxed), BYTES.load(Ordering::Relaxed))
}

/// Sets the function that makes the allocator return its freed memory to the system. Only the first
/// call counts.
pub fn set_trim(trim: fn()) {
    _ = TRIM.set(trim);
}

/// Returns freed memory to the system, if the program has said how.
pub(crate) fn trim() {
    if let Some(trim) = TRIM.get() {
        trim();
    }
}

#[inline]
fn count(size: usize) {
    UNREPORTED.with(|unreported| {
        let (calls, bytes) = unreported.get();
        let (calls, bytes) = (calls + 1, bytes + size as u64);
        if bytes < UNREPORTED_BYTES_MAX {
            return unreported.set((calls, bytes));
        }
        CALLS.fetch_add(calls, Ordering::Relaxed);
        BYTES.fetch_add(bytes, Ordering::Relaxed);
        unreported.set((0, 0));
    });
}

// SAFETY: each call is passed on unchanged, and counting neither allocates nor panics.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Counting<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        unsafe { self.0.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        unsafe { self.0.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size);
        unsafe { self.0.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { self.0.dealloc(pointer, layout) }
    }
}
