//! [`Firewall`]: a network namespace for the nodes and clients of a run, in which nftables drops
//! datagrams. Unlike the proxy, it also affects clients, and can make the system calls of senders
//! fail.
//!
//! The namespace has no name, so nothing of it remains when the last process in it has ended.

use std::fs::File;
use std::process::Command;

use super::cluster::{has_program, run_program};
use crate::processes::{HarnessError, io_error};

/// The network namespace of the current thread.
const OWN: &str = "/proc/thread-self/ns/net";

/// Keeps this thread, and all processes and threads that it starts, in a namespace of their own
/// until dropped.
#[derive(Debug)]
pub(super) struct Firewall {
    outside: File,
}

impl Firewall {
    /// Why this machine does not support it; `None` if it does.
    pub(super) fn obstacle() -> Option<&'static str> {
        if !rustix::process::geteuid().is_root() {
            return Some("needs root, for a network namespace");
        }
        let has_programs = has_program("ip") && has_program("nft");
        (!has_programs).then_some("needs `ip` and `nft` (apt-get install iproute2 nftables)")
    }

    /// Moves this thread into a new namespace, which only has a loopback interface.
    pub(super) fn enter() -> Result<Self, HarnessError> {
        let failed = || io_error("a network namespace");
        let outside = File::open(OWN).map_err(failed())?;
        let name = format!("starling-chaos-{}", std::process::id());
        run("ip", &["netns", "add", &name])?;
        let entered = File::open(format!("/run/netns/{name}")).and_then(|inside| enter(&inside));
        run("ip", &["netns", "delete", &name])?;
        entered.map_err(failed())?;
        let firewall = Self { outside };
        run("ip", &["link", "set", "lo", "up"])?;
        Ok(firewall)
    }

    /// Replaces all rules. Each is a hook (`input` or `output`) and a condition; datagrams that
    /// meet it are dropped.
    #[expect(
        clippy::unused_self,
        reason = "without it, this would change the rules of the machine"
    )]
    pub(super) fn set(&self, rules: &[(&str, String)]) -> Result<(), HarnessError> {
        // Declared first, so that there is something to delete.
        let mut script = "table inet starling\ndelete table inet starling\n".to_owned();
        script += "table inet starling {\n";
        for hook in ["input", "output"] {
            let of_hook = rules.iter().filter(|rule| rule.0 == hook);
            let drops: Vec<String> = of_hook.map(|rule| format!("{} drop\n", rule.1)).collect();
            let drops = drops.concat();
            script += &format!("chain {hook} {{ type filter hook {hook} priority 0;\n{drops}}}\n");
        }
        script += "}\n";
        run("nft", &[&script])
    }
}

impl Drop for Firewall {
    fn drop(&mut self) {
        // Otherwise the thread stays inside, which only matters to what it does after the run.
        let _ = enter(&self.outside);
    }
}

#[cfg(target_os = "linux")]
fn enter(namespace: &File) -> std::io::Result<()> {
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    use std::os::fd::AsFd;
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

#[cfg(not(target_os = "linux"))]
fn enter(_: &File) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}

fn run(program: &str, arguments: &[&str]) -> Result<(), HarnessError> {
    run_program("a network namespace", Command::new(program).args(arguments))
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn rules_drop_silently_or_let_senders_fail_until_they_are_replaced() {
        if let Some(obstacle) = Firewall::obstacle() {
            eprintln!("skipped: {obstacle}");
            return;
        }
        let firewall = Firewall::enter().unwrap();
        let sockets = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let [sender, receiver] = sockets;
        receiver.set_nonblocking(true).unwrap();
        let to = receiver.local_addr().unwrap();
        let arrives = || {
            let sent = sender.send_to(b"x", to);
            sent.map(|_| receiver.recv(&mut [0]).is_ok()).map_err(|error| error.kind())
        };
        let rule = |hook| (hook, format!("udp dport {}", to.port()));
        assert_eq!(arrives(), Ok(true));
        firewall.set(&[rule("input")]).unwrap();
        assert_eq!(arrives(), Ok(false));
        firewall.set(&[rule("output")]).unwrap();
        assert_eq!(arrives(), Err(std::io::ErrorKind::PermissionDenied));
        firewall.set(&[]).unwrap();
        assert_eq!(arrives(), Ok(true));
    }
}
