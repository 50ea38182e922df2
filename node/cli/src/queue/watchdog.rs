//! [`Watchdog`]: kills the process group of a job if its worker dies.
//!
//! The worker cannot do that itself. No handler runs after SIGKILL or a crash, and one for SIGHUP would
//! undo `nohup`. So a shell in the job's group waits for the end of a pipe that only the worker has open.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// It ignores the signals that a program may send to its own group.
const SCRIPT: &str = "trap '' HUP INT QUIT TERM USR1 USR2; read line; kill -s KILL 0";

/// Dropping it ends the watch, and leaves the group alone.
pub(super) struct Watchdog(Child);

impl Watchdog {
    /// Watches over the group that `leader` leads. `None` if no shell can be started, as in a minimal
    /// container. The job is worth more than its watchdog, so it runs all the same.
    pub(super) fn start(leader: &Child) -> Option<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT]).env_clear().process_group(i32::try_from(leader.id()).ok()?);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        shell.spawn().ok().map(Self)
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // The shell must be killed before its pipe closes, which `wait` does.
        if self.0.kill().is_ok() {
            let _ = self.0.wait();
        }
    }
}
