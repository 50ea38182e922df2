//! [`Mailbox`]: passes items from one thread to another in batches.
//!
//! Invariants:
//!
//! - Order is preserved, and everything sent before [`Mailbox::close`] is received.
//! - The receiver gets all waiting items at once: batches under load, single items without delay.
//!
//! Unbounded; senders limit what is in flight (`storage_queue.rs`).

use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// A queue from one thread to another.
#[derive(Debug)]
pub(super) struct Mailbox<T> {
    state: Mutex<State<T>>,
    wake: Condvar,
}

#[derive(Debug)]
struct State<T> {
    items: Vec<T>,
    closed: bool,
    nudged: bool,
    /// The number of receivers that sleep. Without one, a sender spares the system call that wakes it.
    sleepers: usize,
}

/// The result of [`Mailbox::take`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// There were items.
    Items,
    /// There were none until the timeout or a nudge.
    Nothing,
    /// There were none, and no more will come.
    Closed,
}

impl<T> Mailbox<T> {
    pub(super) fn new() -> Self {
        let state =
            Mutex::new(State { items: Vec::new(), closed: false, nudged: false, sleepers: 0 });
        Self { state, wake: Condvar::new() }
    }

    /// Sends all of `items`, in order, and leaves the vector empty.
    pub(super) fn send(&self, items: &mut Vec<T>) {
        if items.is_empty() {
            return;
        }
        let mut state = self.state();
        let must_wake = state.items.is_empty() && 0 < state.sleepers;
        state.items.append(items);
        drop(state);
        if must_wake {
            self.wake.notify_one();
        }
    }

    /// Wakes the receiver, even if there is nothing to take.
    pub(super) fn nudge(&self) {
        self.state().nudged = true;
        self.wake.notify_one();
    }

    /// Ends the queue: nothing may be sent afterwards.
    pub(super) fn close(&self) {
        self.state().closed = true;
        self.wake.notify_one();
    }

    /// Moves all waiting items to the end of `items`. Waits for an item or a nudge up to `timeout`,
    /// or forever if that is `None`.
    pub(super) fn take(&self, items: &mut Vec<T>, timeout: Option<Duration>) -> Taken {
        let mut state = self.state();
        let nothing =
            |state: &mut State<T>| state.items.is_empty() && !state.closed && !state.nudged;
        state.sleepers += 1;
        state = match timeout {
            None => self.wake.wait_while(state, nothing).expect("nobody panics with this lock"),
            Some(Duration::ZERO) => state,
            Some(timeout) => {
                let waited = self.wake.wait_timeout_while(state, timeout, nothing);
                waited.expect("nobody panics with this lock").0
            }
        };
        state.sleepers -= 1;
        state.nudged = false;
        if !state.items.is_empty() {
            items.append(&mut state.items);
            return Taken::Items;
        }
        if state.closed { Taken::Closed } else { Taken::Nothing }
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().expect("nobody panics with this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_waits_comes_at_once_and_in_order() {
        let (mailbox, mut taken) = (Mailbox::new(), Vec::new());
        assert_eq!(mailbox.take(&mut taken, Some(Duration::ZERO)), Taken::Nothing);
        mailbox.send(&mut vec![1, 2]);
        mailbox.send(&mut vec![3]);
        mailbox.close();
        assert_eq!(mailbox.take(&mut taken, None), Taken::Items);
        assert_eq!(taken, [1, 2, 3]);
        assert_eq!(mailbox.take(&mut taken, None), Taken::Closed);
    }

    #[test]
    fn a_nudge_ends_one_wait() {
        let (mailbox, mut taken) = (Mailbox::<u8>::new(), Vec::new());
        mailbox.nudge();
        assert_eq!(mailbox.take(&mut taken, None), Taken::Nothing);
        mailbox.close();
        assert_eq!(mailbox.take(&mut taken, None), Taken::Closed);
    }

    #[test]
    fn a_waiting_taker_is_woken() {
        let mailbox = Mailbox::new();
        std::thread::scope(|scope| {
            let taker = scope.spawn(|| {
                let mut taken = Vec::new();
                while mailbox.take(&mut taken, None) == Taken::Items {}
                taken
            });
            for item in 0..1000 {
                mailbox.send(&mut vec![item]);
            }
            mailbox.close();
            assert_eq!(taker.join().unwrap(), (0..1000).collect::<Vec<_>>());
        });
    }
}
