//! The driver's table of connected peers: which link a message takes, and what the core is told when
//! links come and go.

use bytes::Bytes;
use starling_clock::NodeId;
use starling_core::format::NodeFormats;
use starling_core::peer::PeerMessage;
use starling_core::process::Process;
use starling_core::types::Input;

use super::greeting::PeerError;
use super::link::{Link, Links};
use super::{Driver, peer};
use crate::error::NodeError;
use crate::io::CloseCode;
use starling_core::peer::HelloError;

impl Driver {
    /// Called only while the core is drained: a message that cannot be sent is among its next inputs.
    pub(super) fn send_to_peer(&self, to: NodeId, message: PeerMessage) {
        let mut state = self.state.borrow_mut();
        let sent = match state.peers.get(&to).and_then(Links::preferred) {
            Some(link) => link.send(message, self.config.peer_queue_bytes),
            None => Err(message),
        };
        state.peer_messages_sent += u64::from(sent.is_ok());
        let Err(message) = sent else { return };
        state.peer_messages_unsent += 1;
        let unsent = state.peer_messages_unsent;
        // Logged at each power of two: a peer that is away must not fill the log.
        if unsent.is_power_of_two() {
            tracing::warn!(peer = %to, unsent, "messages to peers could not be sent so far");
        }
        state.inputs.push_back(Input::Unsent { to, message });
    }

    pub(super) fn dial(&self, peer: Option<NodeId>, address: String) {
        let mut state = self.state.borrow_mut();
        if peer.is_some_and(|peer| state.peers.contains_key(&peer)) {
            return;
        }
        if state.dialling.insert(address.clone()) {
            tokio::task::spawn_local(peer::dial(self.clone(), peer, address));
        }
    }

    /// A dial has succeeded or failed.
    pub(super) fn dial_ended(&self, address: &str) {
        self.state.borrow_mut().dialling.remove(address);
    }

    /// The open connections to another process of `peer` that takes precedence over `process`, the
    /// one in use first; `None` if there are none.
    pub(super) fn connections_to_rival(
        &self,
        peer: NodeId,
        process: &Process,
    ) -> Option<Vec<quinn::Connection>> {
        let state = self.state.borrow();
        let links = state.peers.get(&peer)?;
        let installed = state.core.disks().table().get(peer).map(|known| known.disk);
        let rivals = links.all().filter(|link| {
            link.process.run != process.run
                && link.process.precedes(process, installed)
                && link.connection.close_reason().is_none()
        });
        let connections: Vec<_> = rivals.map(|link| link.connection.clone()).collect();
        (!connections.is_empty()).then_some(connections)
    }

    /// A peer has sent what nodes send only within their ring.
    pub(super) fn peer_talks(&self) {
        self.state.borrow_mut().is_known = true;
    }

    /// A peer has another ring. A node that has been in the cluster assumes that its own ring is
    /// right; a new one that no peer has talked to assumes that it is wrong.
    pub(super) fn meet_other_ring(&self, peer: NodeId) {
        if self.config.is_new && !self.state.borrow().is_known {
            self.end(NodeError::OtherRing { peer });
        }
    }

    /// The digest of a hashed placement that this node would still adopt, because it has no data.
    pub(super) fn adoptable_digest(&self) -> Option<u64> {
        let core = self.core();
        core.cluster().hashed_digest().filter(|_| !core.disks().is_admitted())
    }

    /// A peer's stream is open. `dialled`: the address, if this node dialled.
    pub(super) fn add_peer(&self, peer: NodeId, dialled: Option<String>, link: Link) {
        let formats = link.formats;
        let is_dialled_by_lower = dialled.is_some() == (self.config.node < peer);
        let is_replaced = |links: &Links| links.are_replaced_by(is_dialled_by_lower, &link);
        if self.state.borrow().peers.get(&peer).is_some_and(is_replaced) {
            self.disconnect(peer, CloseCode::Replaced);
        }
        self.state.borrow_mut().peers.entry(peer).or_default().add(is_dialled_by_lower, link);
        self.feed(Input::PeerConnected { peer, address: dialled, formats });
    }

    /// A peer has ended a connection. The other connection stays open, since a stopping peer may have sent
    /// its last messages there.
    pub(super) fn remove_peer(&self, peer: NodeId, connection: &quinn::Connection) {
        let (next, was_in_use) = {
            let mut state = self.state.borrow_mut();
            let Some(links) = state.peers.get_mut(&peer) else { return };
            let was_in_use = links.remove(connection);
            let next = links.preferred().map(|link| link.formats);
            if next.is_none() {
                state.peers.remove(&peer);
            }
            (next, was_in_use)
        };
        match next {
            None => self.feed(Input::PeerDisconnected { peer }),
            // Messages use the other connection from now on; those in transit are lost.
            Some(formats) if was_in_use => {
                self.feed(Input::PeerConnected { peer, address: None, formats });
            }
            Some(_) => {}
        }
    }

    /// A connection to a peer has broken. That ends the other one too: see [`Links`].
    pub(super) fn lose_peer(&self, peer: NodeId, connection: &quinn::Connection) {
        if self.state.borrow().peers.get(&peer).is_some_and(|links| links.contains(connection)) {
            self.disconnect(peer, CloseCode::Done);
        }
    }

    /// Closes all connections to a peer, and tells the core that the messages in transit are lost.
    fn disconnect(&self, peer: NodeId, code: CloseCode) {
        let links = self.state.borrow_mut().peers.remove(&peer);
        for link in links.iter().flat_map(Links::all) {
            code.close(&link.connection);
        }
        self.feed(Input::PeerDisconnected { peer });
    }

    /// Closes the connections to peers that do not allow the format that this node is about to use.
    pub(super) fn refuse_older_peers(&self, own: NodeFormats) {
        for (&peer, links) in &self.state.borrow().peers {
            for link in links.all() {
                let nodes = [(self.config.node, own), (peer, link.formats)];
                if let Err(error) = HelloError::check_formats(nodes) {
                    PeerError::from(error).close(&link.connection);
                }
            }
        }
    }

    /// The core's answer to a peer's state. It answers at once or never, so exchanges need no numbers.
    pub(super) fn answer_push_pull(&self, from: NodeId, bytes: Bytes) -> Option<Bytes> {
        self.feed(Input::PushPull { from, exchange: 0, bytes });
        self.state.borrow_mut().push_pull_answer.take()
    }

    /// Finishes the streams to peers, and waits until those have read everything and closed their
    /// connections.
    pub(crate) async fn flush(&self) {
        let mut connections = Vec::new();
        for link in self.state.borrow().peers.values().flat_map(Links::all) {
            link.outbox.close();
            connections.push(link.connection.clone());
        }
        for connection in connections {
            connection.closed().await;
        }
    }
}
