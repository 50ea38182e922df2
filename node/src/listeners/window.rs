//! [`Window`]: bounds the unanswered requests of one client, by the size of its latest answers.

use std::sync::{Mutex, MutexGuard};

use starling_wire::{QueueRequest, Request};
use tokio::sync::Notify;

/// Unanswered requests of one client. At the limit, nothing more is read from it.
const REQUESTS_MAX: usize = 4096;
/// Expected size of the answers to one client's requests, estimated from its last ones. At the limit,
/// nothing more is read from it.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// Whether a request may wait for jobs. A window does not count those, because a process with many
/// idle workers could then give no verdicts. The core bounds their number.
pub(super) fn waits_for_jobs(request: &Request) -> bool {
    matches!(request, Request::Queue { request: QueueRequest::Receive { wait_ms: 1.., .. }, .. })
}

/// Counts one client's unanswered requests.
#[derive(Debug)]
pub(super) struct Window {
    state: Mutex<State>,
    opened: Notify,
}

#[derive(Debug)]
struct State {
    in_flight: usize,
    /// Estimated size of the next answers: about the largest of the last ones.
    answer_size: usize,
}

impl State {
    fn free(&self) -> usize {
        let most = ANSWER_BYTES_MAX / self.answer_size.max(1);
        most.clamp(1, REQUESTS_MAX).saturating_sub(self.in_flight)
    }
}

impl Window {
    /// Until there are answers, their estimated size is `payload_size_max`.
    pub(super) fn new(payload_size_max: usize) -> Self {
        let state = Mutex::new(State { in_flight: 0, answer_size: payload_size_max });
        Self { state, opened: Notify::new() }
    }

    /// Waits until more requests may begin, and returns how many.
    pub(super) async fn open(&self) -> usize {
        loop {
            let opened = self.opened.notified();
            let free = self.state().free();
            if free > 0 {
                return free;
            }
            opened.await;
        }
    }

    /// The estimated size of the next answers.
    pub(super) fn answer_size(&self) -> usize {
        self.state().answer_size
    }

    pub(super) fn begin(&self, requests: usize) {
        self.state().in_flight += requests;
    }

    /// An answer with a payload of `size` bytes was passed on.
    pub(super) fn answered(&self, size: usize) {
        let mut state = self.state();
        let was_full = state.free() == 0;
        state.in_flight -= 1;
        state.answer_size = size.max(state.answer_size / 2);
        let has_opened = was_full && state.free() > 0;
        drop(state);
        if has_opened {
            self.opened.notify_waiters();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics with this lock")
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn large_answers_narrow_it_and_small_ones_widen_it() {
        let window = Window::new(ANSWER_BYTES_MAX / 2);
        assert_eq!(window.open().now_or_never(), Some(2));
        window.begin(2);
        let mut waiting = Box::pin(window.open());
        assert_eq!(waiting.as_mut().now_or_never(), None);
        window.answered(0);
        assert_eq!(waiting.now_or_never(), Some(3));
        window.answered(2 * ANSWER_BYTES_MAX);
        assert_eq!(window.open().now_or_never(), Some(1));
    }
}
