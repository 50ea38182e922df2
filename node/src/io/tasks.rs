//! [`Tasks`]: local tasks that end with the connection they belong to.

use tokio::task::JoinSet;

/// Local tasks; dropping this aborts them.
#[derive(Debug, Default)]
pub(crate) struct Tasks(JoinSet<()>);

impl Tasks {
    /// Starts a task, and forgets completed ones.
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        while self.0.try_join_next().is_some() {}
        self.0.spawn_local(task);
    }
}
