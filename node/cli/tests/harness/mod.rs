//! Starts, waits for and stops the nodes of the test programs `io` and `commands`.
//!
//! A [`Node`] is one process. [`founders`] starts a cluster whose members are configured, and
//! [`cluster`] one that grows by joins.

#[path = "../../../../chaos/src/child.rs"]
mod child;
pub(crate) mod cluster;
pub(crate) mod founders;

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use starling_client::{Credentials, TlsFiles};
use tokio::net::TcpSocket;

pub(crate) use child::Process;

/// Timeout of every wait.
pub(crate) const DEADLINE: Duration = Duration::from_mins(1);

/// A running node; killed when dropped.
pub(crate) struct Node {
    pub(crate) child: Process,
    pub(crate) data_dir: PathBuf,
    pub(crate) address: SocketAddr,
}

pub(crate) fn command(data_dir: &Path, flags: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_starling"));
    command.arg("node").arg("--data-dir").arg(data_dir).args(flags).env("RUST_BACKTRACE", "1");
    command.env("STARLING_KAFKA__LISTEN", "127.0.0.1:0");
    command
}

pub(crate) fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

/// Runs a node that is expected to end by itself.
pub(crate) fn output_in_time(node: &Command) -> Output {
    let mut command = Command::new("timeout");
    command.arg(DEADLINE.as_secs().to_string()).arg(node.get_program()).args(node.get_args());
    command.envs(node.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.output().unwrap()
}

impl Node {
    /// Starts a node and waits until it listens.
    pub(crate) fn start(data_dir: &Path, flags: &[&str]) -> Self {
        let mut command = command(data_dir, flags);
        if !flags.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        Self::start_by(data_dir, command)
    }

    /// Starts a node whose files are limited to `blocks` blocks, as the shell counts them: 512 or
    /// 1024 bytes each.
    pub(crate) fn start_with_little_room(data_dir: &Path, blocks: u32) -> Self {
        // The storage reserve is one file, and would exceed the limit.
        let node = ["--listen", "127.0.0.1:0", "--set", "storage.reserve_bytes=100000"];
        let node = command(data_dir, &node);
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("ulimit -f {blocks} && exec \"$@\"")).arg("sh");
        command.arg(node.get_program()).args(node.get_args());
        Self::start_by(data_dir, command)
    }

    pub(crate) fn start_by(data_dir: &Path, mut command: Command) -> Self {
        let mut child = Process::spawn(command.stdout(Stdio::piped())).unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.trim().strip_prefix("listening on ").expect("the node is up");
        let address = address.parse().unwrap();
        Self { child, data_dir: data_dir.to_owned(), address }
    }

    pub(crate) fn tls(&self) -> PathBuf {
        self.data_dir.join("tls")
    }

    pub(crate) fn credentials(&self) -> Credentials {
        Credentials::from_files(&TlsFiles::of_client(&self.tls())).unwrap()
    }

    pub(crate) fn terminate(&mut self) -> Option<i32> {
        signal(&self.child, Signal::TERM);
        self.child.wait().unwrap().code()
    }

    pub(crate) fn resident_bytes(&self) -> u64 {
        self.child.memory_bytes("VmRSS").unwrap()
    }
}

pub(crate) async fn in_time<T>(what: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, what).await.expect("it happens before the deadline")
}

/// Waits until a process ends by itself.
pub(crate) async fn exit_code(process: &mut Process) -> Option<i32> {
    in_time(process.exited()).await.unwrap().code()
}

pub(crate) async fn until(mut condition: impl AsyncFnMut() -> bool) {
    in_time(async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

/// Ports that are free at the moment in UDP, and reserved in TCP until this test program ends.
///
/// A node runs without HTTP if its TCP port is taken, for example by another test's outgoing connection. Linux
/// does not pick the port of a bound socket for others. As long as that socket does not listen, a server that
/// sets `SO_REUSEADDR` can still bind the port.
pub(crate) fn free_ports<const N: usize>() -> [u16; N] {
    static RESERVATIONS: Mutex<Vec<TcpSocket>> = Mutex::new(Vec::new());
    [(); N].map(|()| {
        loop {
            let reservation = TcpSocket::new_v4().unwrap();
            reservation.set_reuseaddr(true).unwrap();
            reservation.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
            let address = reservation.local_addr().unwrap();
            if UdpSocket::bind(address).is_ok() {
                RESERVATIONS.lock().unwrap().push(reservation);
                return address.port();
            }
        }
    })
}
