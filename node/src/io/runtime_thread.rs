//! [`RuntimeThread`]: a thread with a runtime of its own.

use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::oneshot;

/// How long the system may still look up names when the node ends.
const LOOK_UP_TIMEOUT: Duration = Duration::from_millis(100);

/// The thread ends when this is dropped.
pub(crate) struct RuntimeThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl RuntimeThread {
    pub(crate) fn start(name: &str, work: impl AsyncFnOnce() + Send + 'static) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = work() => {}
                }
            });
            runtime.shutdown_timeout(LOOK_UP_TIMEOUT);
        };
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run)?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        // If it has panicked, it was reported.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
