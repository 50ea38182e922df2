//! Automatic repair of a damaged table, archive or change log. The node stops, repairs its storage
//! as `starling storage repair` does, and starts again as if it had a new disk, copying what it
//! lacks from the other replicas.
//!
//! The repair is worth a restart. Until it happens, the node can neither read nor write the keys in
//! the damaged part of a table, so their logs stall on this node, and so does the delivery of hints
//! to it. Damaged records of a log have one copy fewer, and Kafka consumers, which stay with one
//! node, cannot get past them.
//!
//! Invariants:
//!
//! - The node stops only while the members that it needs are up ([`Outage`]), and preferably while
//!   those have their complete data.
//! - If any keyspace has a single replica, the decision is left to the operator, because keys that
//!   are lost for good would read as if they had never been written.
//! - This process does not retry a repair that has failed, and retries one that finds nothing only
//!   a few times.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use starling_clock::{DiskId, NodeId};
use starling_core::Core;
use starling_core::disks::Stage;
use starling_core::outage::Outage;
use starling_storage::OsDisk;
use starling_storage::offline::{self, RepairOptions};

use super::Driver;
use super::certificates::PEER_KEEP_ALIVE;
use super::link::Links;
use crate::data_dir::{DataDir, draw_seed};
use crate::error::NodeError;

const LOOK_EVERY: Duration = Duration::from_secs(1);
const LISTEN_EVERY: Duration = Duration::from_millis(50);
/// The number of checks between two turns, so that two damaged replicas of a log do not stop at
/// the same time.
const LOOKS_APART: usize = 3;
/// After this many checks the node stops waiting for other members to complete their data, because
/// the damage on this node may be what holds them up.
const LOOKS_MAX: usize = 60;
/// How many repairs in a row may find nothing before the node gives up. One empty repair is no
/// reason to do so: the restart alone heals an archive that has lost a file, or whose damaged part
/// has since been fetched or has expired.
const EMPTY_REPAIRS_MAX: usize = 3;

/// The number of repairs in a row that have found nothing.
static EMPTY_REPAIRS: AtomicUsize = AtomicUsize::new(0);

/// Waits until the node should stop for a repair.
pub(crate) async fn is_due(driver: &Driver) {
    let mut looks = 0;
    let mut good_looks = 0;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(Outage { needs, turn }) = possible_outage(driver) else {
            (looks, good_looks) = (0, 0);
            continue;
        };
        looks += 1;
        let is_good = LOOKS_MAX < looks || are_complete(&driver.core(), &needs);
        good_looks = if is_good { good_looks + 1 } else { 0 };
        if turn * LOOKS_APART < good_looks && hears_all(driver, &needs).await {
            tracing::warn!("a table or a log is damaged: the node restarts to repair it");
            return;
        }
    }
}

/// The conditions for an outage, if the node needs a repair and the members that it needs are up.
fn possible_outage(driver: &Driver) -> Option<Outage> {
    let core = driver.core();
    let is_wanted = driver.config().damage.has_damaged_table_or_log()
        && EMPTY_REPAIRS.load(Ordering::Relaxed) < EMPTY_REPAIRS_MAX
        && core.keyspaces().stored().all(|keyspace| 1 < keyspace.settings.replication);
    let outage = is_wanted.then(|| Outage::of(core.cluster(), core.keyspaces()))?;
    outage.needs.iter().all(|&peer| core.is_reachable(peer)).then_some(outage)
}

/// Waits for a new packet from each of these peers, and returns whether all are really alive. Damage is often
/// found by consumers that have just failed over from a dead node, which still counts as reachable
/// then.
async fn hears_all(driver: &Driver, peers: &[NodeId]) -> bool {
    let packets = |it: &quinn::Connection| it.stats().udp_rx.datagrams;
    let before: Vec<_> = driver
        .state
        .borrow()
        .peers
        .iter()
        .filter(|(peer, _)| peers.contains(peer))
        .filter_map(|(_, links)| Links::connection(links))
        .map(|it| (packets(&it), it))
        .collect();
    let heard = async {
        while !before.iter().all(|(count, it)| *count < packets(it) && it.close_reason().is_none())
        {
            tokio::time::sleep(LISTEN_EVERY).await;
        }
    };
    let are_heard = tokio::time::timeout(2 * PEER_KEEP_ALIVE, heard).await.is_ok();
    let core = driver.core();
    are_heard && peers.iter().all(|&peer| core.is_reachable(peer))
}

fn are_complete(core: &Core, peers: &[NodeId]) -> bool {
    peers.iter().all(|&peer| core.disks().table().stage(peer) == Some(Stage::Complete))
}

/// Repairs the storage of a stopped node, skipping the steps that need an operator's consent.
pub(crate) fn repair(data_dir: &DataDir) -> Result<(), NodeError> {
    let disk = Arc::new(OsDisk::new(data_dir.storage()).map_err(NodeError::System)?);
    let options = RepairOptions {
        write: true,
        disk: DiskId(draw_seed()?),
        log_salt: u32::try_from(draw_seed()? >> 32).expect("half of it"),
        ..RepairOptions::default()
    };
    let reason = match offline::repair(disk, &options, |_, _| {}) {
        Ok(repair) if repair.written => {
            for loss in repair.losses {
                tracing::warn!(
                    file = loss.file,
                    what = loss.what,
                    "this is copied from the others"
                );
            }
            EMPTY_REPAIRS.store(0, Ordering::Relaxed);
            return Ok(());
        }
        Ok(repair) if repair.refused.is_empty() => {
            EMPTY_REPAIRS.fetch_add(1, Ordering::Relaxed);
            tracing::warn!("nothing was repaired: the damage was not found again");
            return Ok(());
        }
        Ok(repair) => repair.refused.join("; "),
        Err(error) => error.to_string(),
    };
    EMPTY_REPAIRS.store(EMPTY_REPAIRS_MAX, Ordering::Relaxed);
    tracing::error!(reason, "nothing was repaired: see `starling storage repair`");
    Ok(())
}
