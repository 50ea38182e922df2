//! The processor time of processes, from `/proc`.

use std::collections::BTreeMap;

/// Processor time used by these processes, in microseconds; those that have ended count as zero.
pub(crate) fn cpu_us(pids: &[u32]) -> u64 {
    // `man 5 proc`: fields 14 and 15 are user and system time in ticks; a tick is 10 ms on every
    // Linux that we run on.
    const TICK_US: u64 = 10_000;
    let ticks: BTreeMap<u32, u64> = pids
        .iter()
        .filter_map(|pid| {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            let (_, fields) = stat.rsplit_once(')')?;
            let mut fields = fields.split_ascii_whitespace().skip(11);
            let user: u64 = fields.next()?.parse().ok()?;
            let system: u64 = fields.next()?.parse().ok()?;
            Some((*pid, user + system))
        })
        .collect();
    ticks.values().sum::<u64>() * TICK_US
}
