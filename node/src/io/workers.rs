//! [`Workers`]: threads that take the work of connections off the core's thread: the encryption and
//! packets of QUIC, the frames of its clients, and all of Kafka's protocol and of HTTP.
//!
//! Invariants:
//!
//! - A connection stays on one thread.
//! - Without threads, the work is done where it is asked for.

use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};

/// The cores that are left to the core's thread and to the one that writes.
const CORES_KEPT: usize = 2;
/// Most threads by default: the core's thread cannot keep more of them busy.
const THREADS_USUAL_MAX: usize = 8;

/// What a thread is asked to start; `None` ends it.
type Job = Option<Box<dyn FnOnce() + Send>>;

#[derive(Debug)]
struct Worker {
    runtime: Handle,
    jobs: mpsc::UnboundedSender<Job>,
}

/// Assigns connections to threads in turn. Clones share the threads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Workers {
    all: Arc<[Worker]>,
    turn: Arc<AtomicUsize>,
}

/// The threads of [`Workers`]. Dropping this ends them, with all their tasks.
#[derive(Debug, Default)]
pub(crate) struct Threads(Vec<(mpsc::UnboundedSender<Job>, JoinHandle<()>)>);

impl Workers {
    /// Starts the configured threads, or one for each of the node's cores that it has no other use for.
    ///
    /// # Errors
    /// The system's error if it cannot create a thread.
    pub(crate) fn start(
        count: Option<usize>,
        nodes_on_machine: usize,
    ) -> io::Result<(Self, Threads)> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from) / nodes_on_machine;
        let count = count.unwrap_or(cores.saturating_sub(CORES_KEPT).min(THREADS_USUAL_MAX));
        let (mut all, mut threads) = (Vec::new(), Threads::default());
        for _ in 0..count {
            #[expect(clippy::disallowed_methods, reason = "listeners bound their connections")]
            let (jobs, queue) = mpsc::unbounded_channel();
            let (started, handle) = std::sync::mpsc::sync_channel(1);
            let thread = std::thread::Builder::new().name("connections".to_owned());
            threads.0.push((jobs.clone(), thread.spawn(move || work(&started, queue))?));
            all.push(Worker { runtime: handle.recv().map_err(io::Error::other)??, jobs });
        }
        Ok((Self { all: all.into(), turn: Arc::default() }, threads))
    }

    /// Serves a connection on the next thread, until that ends or this future is dropped.
    pub(crate) async fn serve<F: Future<Output = ()> + 'static>(
        self,
        stream: TcpStream,
        serve: impl FnOnce(TcpStream) -> F + Send + 'static,
    ) {
        if self.all.is_empty() {
            return serve(stream).await;
        }
        // It is registered with the runtime that has accepted it.
        let Ok(stream) = stream.into_std() else { return };
        self.run(move || async move {
            if let Ok(stream) = TcpStream::from_std(stream) {
                serve(stream).await;
            }
        })
        .await;
    }

    /// Runs a future on the next thread, until that ends or this future is dropped.
    pub(crate) async fn run<F: Future<Output = ()> + 'static>(
        &self,
        make: impl FnOnce() -> F + Send + 'static,
    ) {
        let Some(worker) = self.next() else { return make().await };
        let (mut running, ended) = oneshot::channel::<()>();
        let job = move || {
            spawn_local(async move {
                tokio::select! {
                    biased;
                    () = running.closed() => {}
                    () = make() => {}
                }
            });
        };
        if worker.jobs.send(Some(Box::new(job))).is_ok() {
            // Nothing is sent: the task drops its end.
            let _ = ended.await;
        }
    }

    fn next(&self) -> Option<&Worker> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        self.all.get(turn.checked_rem(self.all.len())?)
    }
}

/// Runs a thread. `started` gets its runtime.
fn work(
    started: &std::sync::mpsc::SyncSender<io::Result<Handle>>,
    mut jobs: mpsc::UnboundedReceiver<Job>,
) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return drop(started.send(Err(error))),
    };
    drop(started.send(Ok(runtime.handle().clone())));
    LocalSet::new().block_on(&runtime, async {
        while let Some(Some(job)) = jobs.recv().await {
            job();
        }
    });
    // A lookup of a name may block for long.
    runtime.shutdown_background();
}

impl Runtime for Workers {
    fn new_timer(&self, at: std::time::Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        match self.next() {
            Some(worker) => drop(worker.runtime.spawn(task)),
            None => TokioRuntime.spawn(task),
        }
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        // The first task, which reads the socket, goes to the first thread.
        let _entered = self.all.first().map(|worker| worker.runtime.enter());
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> std::time::Instant {
        TokioRuntime.now()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        for (jobs, thread) in self.0.drain(..) {
            drop(jobs.send(None));
            if thread.join().is_err() {
                tracing::error!("a thread of connections panicked");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn connections_take_turns_on_the_threads_and_end_with_their_futures() {
        let (workers, _threads) = Workers::start(Some(2), 1).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut threads = BTreeSet::from([format!("{:?}", std::thread::current().id())]);
        for _ in 0..4 {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let ((stream, _), (tell, told)) =
                (listener.accept().await.unwrap(), oneshot::channel());
            let serving = tokio::spawn(workers.clone().serve(stream, |stream| async move {
                tell.send(format!("{:?}", std::thread::current().id())).unwrap();
                std::future::pending::<()>().await;
                drop(stream);
            }));
            threads.insert(told.await.unwrap());
            serving.abort();
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        }
        assert_eq!(threads.len(), 3);
    }
}
