//! A node heals a damaged table, archive or change log by itself: it stops, repairs its storage as
//! `starling storage repair` does, and starts again as a new disk, which copies what it lacks from the
//! other replicas.
//!
//! Until then it can neither read nor write the keys in the damaged place of a table, so their logs
//! stand still there, and so do the hints for it. Damaged records of a log have one copy less, and
//! Kafka's consumers, which stay with one node, cannot pass them.
//!
//! Invariants:
//!
//! - It stops only while all other members are up, and if it can, while they have all their data.
//! - With a keyspace of one replica it leaves the decision to the operator: keys that are lost for
//!   good would read as if they had never been written.
//! - A repair that fails is not tried again by this process, and one that finds nothing only a few times.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use starling_clock::DiskId;
use starling_core::Core;
use starling_core::disks::Stage;
use starling_storage::OsDisk;
use starling_storage::offline::{self, RepairOptions};

use super::Driver;
use super::certificates::PEER_KEEP_ALIVE;
use super::link::Links;
use crate::data_dir::{DataDir, draw_seed};
use crate::error::NodeError;

const LOOK_EVERY: Duration = Duration::from_secs(1);
const LISTEN_EVERY: Duration = Duration::from_millis(50);
/// Looks between the turns of two members, so that two with damage do not stop together.
const LOOKS_APART: usize = 3;
/// After this many looks it no longer waits for a member to complete its data: that may be what the
/// damage here holds up.
const LOOKS_MAX: usize = 60;
/// Repairs in a row that may find nothing. One is no reason to give up: the restart alone heals an
/// archive that has lost a file, or whose damaged part has been fetched or has expired.
const EMPTY_REPAIRS_MAX: usize = 3;

static EMPTY_REPAIRS: AtomicUsize = AtomicUsize::new(0);

/// Waits until the node should stop for a repair.
pub(crate) async fn is_due(driver: &Driver) {
    let mut looks = 0;
    let mut good_looks = 0;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let is_its_turn = {
            let core = driver.core();
            let is_wanted = driver.config().damage.has_damaged_table_or_log()
                && EMPTY_REPAIRS.load(Ordering::Relaxed) < EMPTY_REPAIRS_MAX
                && core.keyspaces().stored().all(|keyspace| 1 < keyspace.settings.replication)
                && core.cluster().peers().all(|peer| core.is_reachable(peer));
            looks = if is_wanted { looks + 1 } else { 0 };
            let is_good = is_wanted && (LOOKS_MAX < looks || are_others_complete(&core));
            good_looks = if is_good { good_looks + 1 } else { 0 };
            core.cluster().peers().filter(|peer| *peer < core.node()).count() * LOOKS_APART
                < good_looks
        };
        if is_its_turn && hears_all_peers(driver).await {
            tracing::warn!("a table or a log is damaged: the node restarts to repair it");
            return;
        }
    }
}

/// Waits for a new packet of each peer. Damage is often found by the consumers of a node that has just died, and that
/// one still counts as reachable.
async fn hears_all_peers(driver: &Driver) -> bool {
    let packets = |it: &quinn::Connection| it.stats().udp_rx.datagrams;
    let before: Vec<_> = driver
        .state
        .borrow()
        .peers
        .values()
        .filter_map(Links::connection)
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
    are_heard && core.cluster().peers().all(|peer| core.is_reachable(peer))
}

fn are_others_complete(core: &Core) -> bool {
    core.cluster().peers().all(|peer| core.disks().table().stage(peer) == Some(Stage::Complete))
}

/// Repairs the storage of a node that has stopped, without the steps that need an operator's consent.
pub(crate) fn repair(data_dir: &DataDir) -> Result<(), NodeError> {
    let disk = Arc::new(OsDisk::new(data_dir.storage()).map_err(NodeError::System)?);
    let options = RepairOptions {
        write: true,
        disk: DiskId(draw_seed()?),
        log_salt: u32::try_from(draw_seed()? >> 32).expect("half of it"),
        ..RepairOptions::default()
    };
    let reason = match offline::repair(&disk, &options, |_, _| {}) {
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
