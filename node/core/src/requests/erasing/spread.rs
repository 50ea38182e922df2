//! [`Spread`]: brings this node's erasures to each member that may lack some.
//!
//! A node that starts serves no reads until a majority has confirmed its disk (`topology/disks`). A member does so only
//! once the node has its erasures, and one of any majority has each that was answered.
//!
//! Invariants:
//!
//! - What a peer has taken counts only for its present connection. A peer with the same digest is sent nothing.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::ErasureReport;

use super::round::tell;
use crate::base::types::Instant;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::runtime::asker::{Asker, drive_ready};
use crate::runtime::flights::{FlightIds, Flights, Next, Purpose};
use crate::runtime::kernel::Kernel;
use crate::runtime::work::{Mismatch, Replied, Reply, Work};

/// How long a new erasure is left to its coordinator, in milliseconds.
const PATIENCE_MS: u64 = 100;
/// How long a step may take, in milliseconds. It doubles with each that has taken longer.
const TIMEOUT_MS: u64 = 300;
const TIMEOUT_MS_MAX: u64 = 10_000;

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Spread {
    /// At most one for each peer.
    pub(crate) flights: Flights<Push>,
    own: ErasureReport,
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// It has so many of the first erasures here.
    taken: u64,
    /// It needs so many for the confirmation that it has asked for.
    needed: Option<u64>,
    flight: Option<u64>,
}

/// Sends one peer what it lacks, a page at a time.
#[derive(Debug)]
pub(crate) struct Push {
    to: NodeId,
    /// How many it has once it answers.
    sent: u64,
    reply: Option<Reply>,
    /// When to begin, or to begin again.
    due: Instant,
    timeout_ms: u64,
}

impl Work for Push {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        self.reply = Some(replied.reply);
        Ok(())
    }
}

impl Spread {
    pub(super) fn new(own: ErasureReport, ids: &mut FlightIds) -> Self {
        Self { flights: Flights::new(ids), own, peers: BTreeMap::new() }
    }

    /// A member has a new connection, or another disk.
    pub(crate) fn handle_connected(&mut self, kernel: &Kernel, peer: NodeId) {
        if let Some(flight) = self.peers.insert(peer, Peer::default()).and_then(|it| it.flight) {
            self.flights.remove(flight);
        }
        self.peers.retain(|node, _| kernel.cluster.is_member(*node));
        self.launch(kernel.now.mono);
    }

    /// Whether a peer that asks about its disk lacks erasures that were here when it first asked.
    pub(crate) fn is_behind(&mut self, peer: NodeId) -> bool {
        let Some(peer) = self.peers.get_mut(&peer) else { return 0 < self.own.count };
        let needed = peer.needed.unwrap_or(self.own.count);
        peer.needed = (peer.taken < needed).then_some(needed);
        peer.needed.is_some() && !mutation::is(Mutation::VouchBeforeErasures)
    }

    /// This node's storage has said what it has.
    pub(super) fn handle_report(&mut self, kernel: &Kernel, own: ErasureReport) {
        if self.own.count < own.count {
            self.own = own;
            self.launch(kernel.now.mono.plus_ms(PATIENCE_MS));
        }
    }

    fn launch(&mut self, due: Instant) {
        for (&to, peer) in
            self.peers.iter_mut().filter(|(_, it)| it.flight.is_none() && it.taken < self.own.count)
        {
            peer.flight = Some(self.flights.launch(Push {
                to,
                sent: 0,
                reply: None,
                due,
                timeout_ms: TIMEOUT_MS / 2,
            }));
        }
    }

    pub(super) fn drive(&mut self, kernel: &mut Kernel) {
        drive_ready!(self.flights, kernel, |asker, push| {
            let Some(peer) = self.peers.get_mut(&push.to) else { return Next::Done };
            let next = push.drive(asker, self.own, &mut peer.taken);
            peer.flight.take_if(|_| next == Next::Done);
            next
        });
    }
}

impl Push {
    fn drive(&mut self, asker: &mut Asker<'_>, own: ErasureReport, taken: &mut u64) -> Next {
        let now = asker.kernel.now.mono;
        match self.reply.take() {
            _ if !asker.kernel.disks.is_connected(self.to) => return Next::Done,
            Some(Reply::Erased(theirs, _)) => {
                *taken = if theirs.digest == own.digest { own.count } else { self.sent };
                if own.count <= *taken {
                    return Next::Done;
                }
                asker.ask_storage(Purpose::Local, StorageRequest::Erasures(*taken));
            }
            Some(Reply::Storage(StorageAnswer::Erasures(page, _))) => {
                self.sent = *taken + page.len() as u64;
                tell(asker, self.to, &page, false);
            }
            _ if now < self.due => return Next::Wait(Some(self.due)),
            _ => {
                asker.questions.forget_all();
                (self.sent, self.timeout_ms) = (*taken, TIMEOUT_MS_MAX.min(2 * self.timeout_ms));
                tell(asker, self.to, &[], false);
            }
        }
        self.due = now.plus_ms(self.timeout_ms);
        Next::Wait(Some(self.due))
    }
}
