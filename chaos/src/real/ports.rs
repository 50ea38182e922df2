//! Finds out from `/proc` whether a process has a UDP port.

use std::fs;
use std::path::PathBuf;

/// The columns of `/proc/PID/net/udp` that have a socket's own address and its inode.
const ADDRESS_COLUMN: usize = 1;
const INODE_COLUMN: usize = 9;

/// Whether a socket of the process is bound to this port. False if the process has ended.
pub(super) fn has_udp_port(pid: u32, port: u16) -> bool {
    let read = |table| fs::read_to_string(format!("/proc/{pid}/net/{table}")).unwrap_or_default();
    // These tables have the sockets of all processes.
    let tables = read("udp") + read("udp6").as_str();
    let suffix = format!(":{port:04X}");
    let sockets = tables.lines().filter_map(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let inode = columns.get(INODE_COLUMN)?;
        let is_bound = columns[ADDRESS_COLUMN].ends_with(&suffix);
        is_bound.then(|| PathBuf::from(format!("socket:[{inode}]")))
    });
    let sockets: Vec<PathBuf> = sockets.collect();
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.filter_map(|file| fs::read_link(file.path()).ok()).any(|it| sockets.contains(&it))
}
