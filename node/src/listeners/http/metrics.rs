//! `/metrics`: the node's metrics for Prometheus. Names follow its conventions: base units, and
//! `_total` for counters.

use starling_core::RingProgress;
use starling_storage::{OsDisk, SyncTimes};
use starling_wire::{
    KeyspaceUsage, Liveness, NodeHealth, NodeStatus, NodeUsage, RingPhase, TransactionCounts,
    UsersStatus,
};

use super::exposition::{Exposition, Type};
use super::lag::Lags;
use super::observe::Observed;
use crate::handle::metrics::{BUCKETS_US, RequestMetrics};
use crate::io::allocator;
use crate::io::log::dropped_lines;
use crate::io::process::resident_bytes;
use crate::json::ring::liveness;
use Type::{Counter, Gauge};

/// Metrics that the node did not report are left out.
pub(super) fn render(observed: &Observed, lags: &Lags, expiring: &Lags) -> String {
    let mut out = Exposition::default();
    let metrics = &observed.metrics;
    let is_ready = u8::from(observed.ready().is_ok());
    out.single("starling_ready", Gauge, "1 if the node takes writes and answers reads.", is_ready);
    requests(&mut out, &metrics.requests);
    let help = "Connections of clients.";
    let mut metric = out.metric("starling_client_connections", Gauge, help);
    for (protocol, count) in ["starling", "kafka"].into_iter().zip(metrics.client_connections) {
        metric.sample(&[("protocol", protocol)], count);
    }
    let help = "Other nodes that this one is connected to.";
    out.single("starling_peers_connected", Gauge, help, metrics.peers);
    ring(&mut out, &metrics.ring);
    users(&mut out, &metrics.users);
    if let Some(bytes) = resident_bytes() {
        out.single("process_resident_memory_bytes", Gauge, "Memory of the whole process.", bytes);
    }
    if let Some(bytes) = observed.memory_bytes_max {
        let help = "The memory that the process stays within: node.memory_bytes.";
        out.single("starling_memory_limit_bytes", Gauge, help, bytes);
    }
    work(&mut out, metrics.peer_messages);
    if let Ok(status) = &observed.status {
        node(&mut out, status);
        health(&mut out, status, &observed.health);
        transactions(&mut out, observed.health.transactions);
        // Otherwise the status has figures of any age.
        if observed.health.status_overdue_ms == 0 {
            repair(&mut out, status);
            disk(&mut out, status);
        }
    }
    let help = "Age of the last complete backup of a keyspace that has one.";
    let mut metric = out.metric("starling_backup_age_seconds", Gauge, help);
    for (keyspace, age_ms) in &observed.backups {
        metric.sample(&[("keyspace", keyspace)], seconds(*age_ms, 1e3));
    }
    let help = "Age of the newest backup that a standby has, or of the standby until it has one.";
    let mut metric = out.metric("starling_standby_age_seconds", Gauge, help);
    for (keyspace, age_ms) in &observed.standbys {
        metric.sample(&[("keyspace", keyspace)], seconds(*age_ms, 1e3));
    }
    let help = "Events that a consumer group has not processed.";
    let mut metric = out.metric("starling_group_lag_events", Gauge, help);
    for ((group, keyspace), events) in lags {
        metric.sample(&[("group", group), ("keyspace", keyspace)], *events);
    }
    let help = "Events that a consumer group has not processed, and retention is about to remove.";
    let mut metric = out.metric("starling_group_expiring_events", Gauge, help);
    for ((group, keyspace), events) in expiring {
        metric.sample(&[("group", group), ("keyspace", keyspace)], *events);
    }
    if let Some(usage) = &observed.usage {
        keyspaces(&mut out, usage);
        erasures(&mut out, usage);
    }
    out.into_text()
}

fn erasures(out: &mut Exposition, usage: &NodeUsage) {
    out.single("starling_erasures", Gauge, "Erasures that this node knows.", usage.erasures);
    let help = "Erasures whose values may still be on this node's disk.";
    out.single("starling_erasures_on_disk", Gauge, help, usage.erasures_on_disk);
}

fn keyspaces(out: &mut Exposition, usage: &NodeUsage) {
    // A hidden keyspace may have the name of another.
    let shown = || usage.keyspaces.iter().filter(|it| !it.is_hidden);
    let help = "Size of a keyspace at this node, by what holds it.";
    let mut metric = out.metric("starling_keyspace_bytes", Gauge, help);
    for it in shown() {
        let sizes = [it.table_bytes, it.change_bytes, it.archive_bytes];
        for (holds, size) in ["tables", "change_log", "archives"].into_iter().zip(sizes) {
            metric.sample(&[("keyspace", it.name.as_str()), ("holds", holds)], size);
        }
    }
    let help = "Size up to which a keyspace keeps its logs, if it has such a bound.";
    let mut metric = out.metric("starling_keyspace_retention_bytes", Gauge, help);
    for it in shown() {
        for (per, bound) in [("partition", it.partition_bytes_max), ("node", it.node_bytes_max)] {
            if let Some(bytes) = bound {
                metric.sample(&[("keyspace", it.name.as_str()), ("per", per)], bytes);
            }
        }
    }
    let mut each =
        |name: &str, of: Type, help: &str, value: fn(&KeyspaceUsage) -> Option<String>| {
            let mut metric = out.metric(name, of, help);
            for it in shown() {
                if let Some(value) = value(it) {
                    metric.sample(&[("keyspace", it.name.as_str())], value);
                }
            }
        };
    let help = "Age up to which a keyspace keeps its logs, if it has such a bound.";
    each("starling_keyspace_retention_seconds", Gauge, help, |it| {
        it.age_ms_max.map(|ms| seconds(ms, 1e3).to_string())
    });
    let help = "1 if a bound from before data format 4 is not enforced.";
    each("starling_keyspace_retention_unenforced", Gauge, help, |it| {
        Some(u8::from(it.has_unenforced_bound).to_string())
    });
    let help =
        "When the oldest record of a keyspace's logs was written, in seconds since the Unix epoch.";
    each("starling_keyspace_oldest_record_timestamp_seconds", Gauge, help, |it| {
        it.oldest_ms.map(|ms| seconds(ms, 1e3).to_string())
    });
    let help = "Logs that lack records at this node, which it is fetching from other replicas.";
    each("starling_keyspace_lacking_logs", Gauge, help, |it| Some(it.lacking_logs.to_string()));
    let help = "Files of archives or of the change log whose records were removed early, because the disk was full.";
    each("starling_keyspace_files_given_up_total", Counter, help, |it| {
        Some(it.files_given_up.to_string())
    });
}

/// Divided by requests, these show what one costs on any machine.
fn work(out: &mut Exposition, peer_messages: u64) {
    let (allocations, bytes) = allocator::totals();
    out.single("starling_allocations_total", Counter, "Allocations of memory.", allocations);
    let help = "Size of all allocations, including those that were freed.";
    out.single("starling_allocated_bytes_total", Counter, help, bytes);
    let help = "Syncs of files and directories.";
    out.single("starling_disk_syncs_total", Counter, help, OsDisk::syncs());
    let help =
        "Bytes read from files, whether or not the page cache had them, by the kind of work.";
    let mut read = out.metric("starling_disk_read_bytes_total", Counter, help);
    for (work, name) in starling_storage::Work::ALL {
        read.sample(&[("work", name)], work.traffic().read);
    }
    let help = "Bytes written to files, by the kind of work.";
    let mut written = out.metric("starling_disk_written_bytes_total", Counter, help);
    for (work, name) in starling_storage::Work::ALL {
        written.sample(&[("work", name)], work.traffic().written);
    }
    let syncs = SyncTimes::now();
    let help = "Duration of the syncs that have ended.";
    out.single("starling_disk_sync_seconds_total", Counter, help, syncs.total.as_secs_f64());
    let help = "How long the oldest unfinished sync has been running.";
    out.single("starling_disk_sync_pending_seconds", Gauge, help, syncs.pending.as_secs_f64());
    let help = "Lines of the node's log that were dropped, because nobody read them in time.";
    out.single("starling_dropped_log_lines_total", Counter, help, dropped_lines());
    let help = "Messages to other nodes, without gossip.";
    out.single("starling_peer_messages_total", Counter, help, peer_messages);
}

fn requests(out: &mut Exposition, metrics: &RequestMetrics) {
    let help = "Requests of clients, by kind, consistency level and how they ended.";
    let mut metric = out.metric("starling_requests_total", Counter, help);
    for ((asked, outcome), count) in &metrics.counts {
        let labels = [("kind", asked.kind), ("level", asked.level), ("outcome", *outcome)];
        metric.sample(&labels, count);
    }
    let help = "Time from a request's arrival to its answer.";
    let mut metric = out.metric("starling_request_duration_seconds", Type::Histogram, help);
    for (&kind, histogram) in &metrics.durations {
        let mut total = 0;
        let ends = BUCKETS_US.iter().map(|&end_us| seconds(end_us, 1e6).to_string());
        for (end, count) in ends.chain(["+Inf".to_owned()]).zip(histogram.counts) {
            total += count;
            metric.part("_bucket", &[("kind", kind), ("le", &end)], total);
        }
        metric.part("_sum", &[("kind", kind)], seconds(histogram.sum_us, 1e6));
        metric.part("_count", &[("kind", kind)], total);
    }
}

fn ring(out: &mut Exposition, progress: &RingProgress) {
    let help = "The ring's epoch, which rises with every step of a change.";
    out.single("starling_ring_epoch", Gauge, help, progress.epoch);
    let mut phases =
        out.metric("starling_ring_phase", Gauge, "1 for the phase that the ring is in.");
    for (phase, name) in [
        (RingPhase::Stable, "stable"),
        (RingPhase::Copying, "copying"),
        (RingPhase::Joint, "joint"),
    ] {
        phases.sample(&[("phase", name)], u8::from(phase == progress.phase));
    }
    let help = "Partitions that the node still has to copy for a change of the ring.";
    out.single("starling_ring_partitions_left", Gauge, help, progress.partitions_left);
    let help = "Bytes that the node has copied for changes of the ring.";
    out.single("starling_ring_copied_bytes_total", Counter, help, progress.bytes_copied);
    let help = "1 if the node is leaving the cluster.";
    out.single("starling_ring_leaving", Gauge, help, u8::from(progress.is_leaving));
}

fn users(out: &mut Exposition, status: &UsersStatus) {
    let help = "Partitions of the users that the node has never read, or not for 10 seconds.";
    out.single("starling_users_stale_partitions", Gauge, help, status.unread + status.stale);
}

fn node(out: &mut Exposition, status: &NodeStatus) {
    let id = status.node.0.to_string();
    let labels = [("cluster", &**status.cluster), ("node", &id), ("version", &**status.version)];
    out.metric("starling_node_info", Gauge, "Node identity; always 1.").sample(&labels, 1);
    let uptime = seconds(status.uptime_ms, 1e3);
    out.single("starling_uptime_seconds", Gauge, "Time since the node started.", uptime);
    let help = "Requests that wait for their answer.";
    out.single("starling_requests_in_flight", Gauge, help, status.in_flight);
    let help = "Requests refused because the node had too many.";
    out.single("starling_requests_overloaded_total", Counter, help, status.overloaded);
    out.single("starling_subscriptions", Gauge, "Open change streams.", status.subscriptions);
    let help = "How long the oldest pending event has waited to enter its partition's log.";
    out.single("starling_log_delay_seconds", Gauge, help, seconds(status.log_delay_ms, 1e3));
    let mut members = out.metric("starling_members", Gauge, "Members as this node sees them.");
    for state in
        [Liveness::Alive, Liveness::Suspect, Liveness::Dead, Liveness::Left, Liveness::Unknown]
    {
        let count = status.members.iter().filter(|member| member.liveness == state).count();
        members.sample(&[("state", liveness(state))], count);
    }
    let ahead = seconds(status.wall_ahead_ms.unsigned_abs(), 1e3);
    let ahead = if status.wall_ahead_ms < 0 { -ahead } else { ahead };
    let help = "How far the node's clock is ahead of the cluster's median.";
    out.single("starling_clock_offset_seconds", Gauge, help, ahead);
}

fn transactions(out: &mut Exposition, counts: TransactionCounts) {
    let help = "Transactions that this node coordinates now.";
    out.single("starling_transactions_running", Gauge, help, counts.running);
    let help = "Transactions and other writes that wait at this node for a locked key.";
    out.single("starling_transactions_waiting", Gauge, help, counts.waiting);
    let help = "How long the oldest of the writes that wait for a locked key has been under way.";
    let seconds = std::time::Duration::from_millis(counts.longest_wait_ms).as_secs_f64();
    out.single("starling_transactions_longest_wait_seconds", Gauge, help, seconds);
    let help =
        "Transactions whose locks were overdue, and which this node has finished or released.";
    out.single("starling_transactions_resolved_total", Counter, help, counts.resolved);
}

fn health(out: &mut Exposition, status: &NodeStatus, health: &NodeHealth) {
    let help =
        "1 if the disk has left a write unanswered for a second, and is not quick again yet.";
    let is_stalled = health.stalled.contains(&status.node.0);
    out.single("starling_disk_stalled", Gauge, help, u8::from(is_stalled));
    let help = "Members that this node cannot reach, although other nodes can.";
    out.single("starling_links_cut", Gauge, help, health.cut_links.len());
    let help = "1 if a change of the ring has made no progress at this node for 30 seconds.";
    out.single("starling_ring_standstill", Gauge, help, u8::from(health.standstill.is_some()));
    let help =
        "1 if the cluster requires logins, and this node serves no clients for lack of them.";
    out.single("starling_logins_missing", Gauge, help, u8::from(health.refusal.is_some()));
    let help = "When each kind of certificate expires, in seconds since the Unix epoch.";
    let mut metric = out.metric("starling_certificate_kind_expiry_timestamp_seconds", Gauge, help);
    for (kind, until_s) in &health.certificates {
        metric.sample(&[("certificate", kind)], until_s);
    }
    let own = Some(status.certificate.until_s).filter(|until_s| *until_s > 0);
    if let Some(until_s) = health.certificates.values().copied().chain(own).min() {
        let help = "When the first certificate in use expires, in seconds since the Unix epoch.";
        out.single("starling_certificate_expiry_timestamp_seconds", Gauge, help, until_s);
    }
}

fn repair(out: &mut Exposition, status: &NodeStatus) {
    let hints = || status.hints.iter().map(|hints| (hints.target.0.to_string(), hints));
    let help = "Writes kept for a node that was away.";
    let mut pending = out.metric("starling_hints_pending", Gauge, help);
    for (target, hints) in hints() {
        pending.sample(&[("target", &target)], hints.pending);
    }
    let help = "Size on disk of writes kept for a node that was away.";
    let mut bytes = out.metric("starling_hints_bytes", Gauge, help);
    for (target, hints) in hints() {
        bytes.sample(&[("target", &target)], hints.bytes);
    }
    let help = "Hints that their node has taken.";
    out.single("starling_hints_delivered_total", Counter, help, status.hints_delivered);
    let help = "Hints that had no room: anti-entropy brings what they held.";
    out.single("starling_hints_lost_total", Counter, help, status.hints_lost);
    let help = "Replicas that a read has repaired.";
    out.single("starling_read_repairs_total", Counter, help, status.read_repairs);
    let help = "Events that anti-entropy has brought to other nodes.";
    out.single("starling_anti_entropy_events_total", Counter, help, status.anti_entropy_events);
}

fn disk(out: &mut Exposition, status: &NodeStatus) {
    let complete = f64::from(status.disk.percent) / 100.0;
    let help = "Estimated share of the node's data that its disk has; 1 when complete.";
    out.single("starling_disk_complete_ratio", Gauge, help, complete);
    let storage = &status.storage;
    let help = "1 after a failed sync: the node takes no writes until it is restarted.";
    out.single("starling_storage_poisoned", Gauge, help, u8::from(storage.poisoned));
    let help = "Free space on the disk.";
    out.single("starling_disk_free_bytes", Gauge, help, storage.free_bytes);
    let help = "1 if the disk is full or about to be: writes fail until there is more room.";
    out.single("starling_disk_full", Gauge, help, u8::from(storage.full));
    let help = "Memory of events that are not in a table yet.";
    out.single("starling_memtable_bytes", Gauge, help, storage.memtable_bytes);
    let help = "The most memory that memtables may take while flushes are behind.";
    out.single("starling_memtable_capacity_bytes", Gauge, help, storage.memtable_bytes_max);
    let help = "Memory of cached blocks of tables.";
    out.single("starling_cache_bytes", Gauge, help, storage.cache_bytes);
    let help = "The most memory that cached blocks may take.";
    out.single("starling_cache_capacity_bytes", Gauge, help, storage.cache_bytes_max);
    let help = "Memory of the top-level indexes of tables.";
    out.single("starling_index_bytes", Gauge, help, storage.index_bytes);
    let help =
        "How far flushes and compactions are behind: writes slow down above 0, and stop at 1.";
    out.single(
        "starling_compaction_backlog_ratio",
        Gauge,
        help,
        f64::from(storage.pressure) / 100.0,
    );
    let help = "Sorted tables; a number that only grows means that merges fall behind.";
    out.single("starling_tables", Gauge, help, storage.tables);
    let mut bytes = out.metric("starling_disk_bytes", Gauge, "Size on disk, by what it holds.");
    let hints = status.hints.iter().map(|hints| hints.bytes).sum();
    for (holds, size) in [
        ("tables", storage.table_bytes),
        ("write_ahead_log", storage.wal_bytes),
        ("change_log", storage.change_bytes),
        ("hints", hints),
    ] {
        bytes.sample(&[("holds", holds)], size);
    }
    let help = "Oldest sequence that the change log keeps.";
    out.single("starling_change_log_first_sequence", Gauge, help, storage.changes_first);
    let help = "Sequence that the next change gets.";
    out.single("starling_change_log_next_sequence", Gauge, help, storage.changes_end);
    let help = "Damaged places found since the start.";
    out.single("starling_damaged_places", Gauge, help, status.damage.places);
    let help = "How often the whole disk was read again to find damage.";
    out.single("starling_scrub_rounds_total", Counter, help, status.damage.scrub_rounds);
}

#[expect(clippy::cast_precision_loss, reason = "2^53 microseconds are 285 years")]
fn seconds(count: u64, per_second: f64) -> f64 {
    count as f64 / per_second
}

#[cfg(test)]
mod tests;
