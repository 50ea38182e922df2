//! [`Task`]: runs an `async fn` inside the core, so that a sequence of requests reads from top to bottom.
//!
//! A task has no thread, clock or waker. It reads the [`Kernel`], and acts only by *calls*, which its
//! subsystem carries out. It works in *rounds*: it makes some calls, and its subsystem runs it
//! again once all of them have their replies. So the same inputs always run the same tasks in the
//! same order.
//!
//! `C` is the type of a subsystem's calls, `R` that of their replies, and `T` the result of the
//! function.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{self, Poll, Waker};

use crate::runtime::kernel::Kernel;

// A future outlives each borrow of the kernel, so the kernel is lent to it only while it runs.
scoped_tls::scoped_thread_local!(static KERNEL: Kernel);

/// A call that a task has made.
#[derive(Debug)]
pub(crate) struct PendingCall<C> {
    pub(crate) call: C,
    /// The index of the reply in its round, for [`Task::deliver`]. `None` if the task does not wait for it.
    pub(crate) place: Option<usize>,
}

/// What passes between a task and its subsystem.
struct Mailbox<C, R> {
    calls: Vec<PendingCall<C>>,
    /// The replies to the calls that the task is waiting for, in order. `None` until one arrives.
    replies: Vec<Option<R>>,
}

/// The lock is never contended. The mutex exists only to make a task `Send`.
fn lock<C, R>(mailbox: &Mutex<Mailbox<C, R>>) -> MutexGuard<'_, Mailbox<C, R>> {
    mailbox.lock().expect("a panic ends the core")
}

/// The function's access to the node.
pub(crate) struct Context<C, R> {
    mailbox: Arc<Mutex<Mailbox<C, R>>>,
}

impl<C, R> Context<C, R> {
    /// Reads the node's state as it is now. It may have changed after each `await`.
    #[expect(
        clippy::unused_self,
        reason = "`self` shows that a task is running, so `KERNEL` is set"
    )]
    pub(crate) fn kernel<T>(&self, read: impl FnOnce(&Kernel) -> T) -> T {
        KERNEL.with(read)
    }

    /// Makes a call without waiting for its reply.
    pub(crate) fn send(&self, call: C) {
        lock(&self.mailbox).calls.push(PendingCall { call, place: None });
    }

    /// Makes a call, and waits for its reply.
    pub(crate) async fn call(&mut self, call: C) -> R {
        self.call_all(vec![call]).await.pop().expect("each call has a reply")
    }

    /// Makes these calls at once, and returns their replies in the same order.
    pub(crate) async fn call_all(&mut self, calls: Vec<C>) -> Vec<R> {
        {
            let mut mailbox = lock(&self.mailbox);
            mailbox.replies.resize_with(calls.len(), || None);
            let made = calls
                .into_iter()
                .enumerate()
                .map(|(at, call)| PendingCall { call, place: Some(at) });
            mailbox.calls.extend(made);
        }
        poll_fn(|_| {
            let replies = &mut lock(&self.mailbox).replies;
            if replies.iter().all(Option::is_some) {
                Poll::Ready(replies.drain(..).flatten().collect())
            } else {
                Poll::Pending
            }
        })
        .await
    }
}

/// A running function. Dropping it cancels the function at its current `await`.
pub(crate) struct Task<C, R, T> {
    future: Pin<Box<dyn Future<Output = T> + Send>>,
    mailbox: Arc<Mutex<Mailbox<C, R>>>,
}

impl<C, R, T> Task<C, R, T> {
    /// Creates a task, which does nothing until it is run. The future must wait only through its context.
    pub(crate) fn new<F>(start: impl FnOnce(Context<C, R>) -> F) -> Self
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mailbox = Arc::new(Mutex::new(Mailbox { calls: Vec::new(), replies: Vec::new() }));
        Self { future: Box::pin(start(Context { mailbox: Arc::clone(&mailbox) })), mailbox }
    }

    /// Runs the function until it waits or ends. Returns its new calls, and its result if it has ended.
    /// Calling it before the round is complete is harmless.
    ///
    /// # Panics
    /// If the function has ended before.
    pub(crate) fn run(&mut self, kernel: &Kernel) -> (Vec<PendingCall<C>>, Option<T>) {
        let mut context = task::Context::from_waker(Waker::noop());
        let result = match KERNEL.set(kernel, || self.future.as_mut().poll(&mut context)) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        };
        (std::mem::take(&mut lock(&self.mailbox).calls), result)
    }

    /// Stores the reply to a call. Returns whether the round is complete, so that the task can go on.
    pub(crate) fn deliver(&mut self, place: usize, reply: R) -> bool {
        self.with_replies(|replies| {
            replies[place] = Some(reply);
            replies.iter().all(Option::is_some)
        })
    }

    /// Lets the subsystem read or change the replies of the current round. It must repeat the call
    /// of any reply that it clears.
    pub(crate) fn with_replies<U>(&mut self, look: impl FnOnce(&mut [Option<R>]) -> U) -> U {
        look(&mut lock(&self.mailbox).replies)
    }
}

impl<C, R, T> fmt::Debug for Task<C, R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").finish_non_exhaustive()
    }
}
