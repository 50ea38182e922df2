//! Transcripts of changes of a ring of four nodes. They have these further commands:
//!
//! - `> remove NODE` and `> cancel`, which go to node `b`.
//! - `> until PHASE` lets time pass until `b` is in that phase.
//! - `> ring` shows the epoch of each node, and the home replicas of the log there.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use starling_clock::NodeId;
use starling_wire::{Request, RingEdit, RingRequest};

use super::Network;
use crate::peer::{Duty, PeerMessage, RingMessage};

/// What each node has last said to each other. Polls are repeated, and shown once.
#[derive(Default)]
pub(super) struct Observer(BTreeMap<(NodeId, NodeId), String>);

impl Observer {
    pub(super) fn show(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: &PeerMessage,
    ) -> Option<String> {
        let PeerMessage::Ring(message) = message else { return None };
        let said = match message {
            RingMessage::Poll { epoch, duty, .. } => format!("{} in epoch {epoch}", verb(*duty)),
            RingMessage::Polled { duty, progress, .. } if progress.left == 0 => {
                format!("{}: done", verb(*duty))
            }
            RingMessage::Polled { duty, .. } => format!("{}: not yet", verb(*duty)),
            _ => return None,
        };
        (self.0.insert((from, to), said.clone()).as_ref() != Some(&said)).then_some(said)
    }
}

fn verb(duty: Duty) -> &'static str {
    match duty {
        Duty::Copy => "copy",
        Duty::Fence => "fence",
        Duty::Drain(_) => "drain",
        Duty::CatchUp(_) => "catch up",
        Duty::Leave => "finish requests and hints",
    }
}

fn change(network: &mut Network, edit: RingEdit) {
    let change = RingRequest::Change { edit, dry_run: false, force: false, accept_loss: false };
    network.request(network.homes[1], Request::Ring(change));
}

fn show_ring(network: &mut Network) {
    for (node, name) in network.homes.iter().zip('a'..) {
        let Some(kernel) = network.nodes.get(node).map(|it| &it.core.kernel) else { continue };
        let (epoch, phase) = (kernel.epoch(), kernel.cluster.phase());
        let homes: String =
            kernel.homes_of(network.log).unwrap().iter().map(|it| network.name(it)).collect();
        writeln!(network.text, "{name} is in epoch {epoch}, {phase:?}, with the replicas {homes}")
            .unwrap();
    }
}

fn step(network: &mut Network, command: &str) {
    match command.split_once(' ').unwrap_or((command, "")) {
        ("remove", name) => {
            let nodes = vec![network.homes["abcd".find(name).unwrap()].into()].into();
            change(network, RingEdit::Remove { nodes, dead: false });
        }
        ("cancel", _) => change(network, RingEdit::Cancel),
        ("until", phase) => {
            while format!("{:?}", network.nodes[&network.homes[1]].core.cluster().phase()) != phase
            {
                assert!(network.ms < 120_000, "it never is {phase}:\n{}", network.text);
                network.pass(1);
            }
        }
        ("ring", _) => show_ring(network),
        _ => network.step(command),
    }
}

#[test]
fn transcripts() {
    for name in ["ring-remove", "ring-fall-back"] {
        super::check(name, Network { ring: Some(Observer::default()), ..Network::new(4) }, step);
    }
}
