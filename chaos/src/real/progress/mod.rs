//! G26 with real processes: clients make every kind of request while one of three nodes has a fault,
//! and the simulator's checker judges how long they wait.
//!
//! | file | contents |
//! |---|---|
//! | `rig.rs` | one cluster, which goes through each fault in turn |
//! | `fault.rs` | the faults, and their bounds |
//! | `kind.rs` | the kinds of requests |
//! | `clients.rs`, `http.rs` | make one attempt at a request |
//! | `probes.rs` | repeats requests, and times them |
//! | `outcome.rs` | the longest waits, and what broke the guarantee |
//!
//! Invariants:
//!
//! - The nodes have the settings that are shipped.
//! - A fault ends only when every open request has succeeded or outlasted its bound, so its end
//!   rescues no request.

mod clients;
mod fault;
mod http;
mod kind;
mod outcome;
mod probes;
mod rig;

use std::path::PathBuf;
use std::time::Duration;

use tokio::task::LocalSet;

use super::run::interrupted;
use crate::processes::{HarnessError, io_error};
pub use fault::Fault;
pub use outcome::Outcome;
use rig::Rig;

/// Settings of a check of progress.
#[derive(Clone, Debug)]
pub struct ProgressSettings {
    /// The faults, in their order.
    pub faults: Vec<Fault>,
    /// Time of a round trip between two nodes.
    pub round_trip: Duration,
    /// Multiplies the bounds of the guarantee, for a busy machine.
    pub bounds_times: u32,
    /// The `starling` program to run; `None` for the one beside this program.
    pub program: Option<PathBuf>,
    /// Keep data and logs even if the guarantee held.
    pub keep: bool,
    /// Receives progress messages.
    pub narrate: fn(&str),
}

/// Takes one cluster through the faults, and judges the waits.
///
/// # Errors
/// [`HarnessError`] if the run could not be carried out; there is no verdict then.
pub fn run(settings: &ProgressSettings) -> Result<Outcome, HarnessError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(io_error("runtime"))?;
    let whole = Box::pin(async { Rig::start(settings)?.run().await });
    LocalSet::new().block_on(&runtime, async {
        // An interrupted run must remove its nodes too.
        tokio::select! {
            outcome = whole => outcome,
            () = interrupted() => Err(HarnessError::Machine("interrupted".to_owned())),
        }
    })
}
