//! Accepts connections: runs handshakes, and passes the connections on by protocol.
//!
//! Invariants:
//!
//! - The handshake requires a certificate of the cluster's authority.
//! - Unauthenticated connections take bounded resources: handshakes in progress are counted, and
//!   above half of the limit an address must be validated first.
//! - The protocol (ALPN) tells clients from peers; a node may connect as a client, but a client
//!   never as a peer.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use starling_client::transport::{is_other_protocol, negotiated_protocol};
use starling_wire::{PEER_PROTOCOLS, PROTOCOL_VERSION};

use crate::driver::Driver;
use crate::driver::certificates::while_trusted;
use crate::driver::peer;
use crate::io::repeats::Repeats;
use crate::listeners::quic::QuicListener;

/// Maximum number of handshakes in progress.
const HANDSHAKES_MAX: usize = 1024;
/// Timeout of a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

static OTHER_PROTOCOL: Repeats = Repeats::new();

/// Accepts connections until the endpoint is closed.
pub(super) async fn accept(driver: Driver, quic: Arc<QuicListener>) {
    let handshakes = Rc::new(Cell::new(0_usize));
    let endpoint = driver.config().endpoint.clone();
    while let Some(incoming) = endpoint.accept().await {
        if HANDSHAKES_MAX <= handshakes.get() {
            incoming.refuse();
            continue;
        }
        if HANDSHAKES_MAX / 2 <= handshakes.get() && incoming.may_retry() {
            // Fails only if the connection is already gone.
            let _ = incoming.retry();
            continue;
        }
        handshakes.set(handshakes.get() + 1);
        let (driver, quic, handshakes) = (driver.clone(), quic.clone(), handshakes.clone());
        tokio::task::spawn_local(async move {
            let address = incoming.remote_address();
            let credentials = driver.config().credentials.subscribe();
            let connecting = tokio::time::timeout(HANDSHAKE_TIMEOUT, incoming.into_future()).await;
            handshakes.set(handshakes.get() - 1);
            match connecting {
                Ok(Ok(connection)) => {
                    let served = serve(driver, quic, connection.clone());
                    while_trusted(&connection, credentials, served).await;
                }
                Ok(Err(error)) if is_other_protocol(&error) => {
                    if let Some(times) = OTHER_PROTOCOL.note(&()) {
                        tracing::warn!(%address, times, "turned away a program that speaks none of the protocols 1 to {PROTOCOL_VERSION}: if it is a later release of Starling, upgrade this node");
                    }
                }
                Ok(Err(error)) => {
                    crate::audit::handshake_failed(address, &error);
                    tracing::debug!(%address, %error, "handshake failed");
                }
                Err(_) => tracing::debug!(%address, "handshake took too long"),
            }
        });
    }
}

async fn serve(driver: Driver, quic: Arc<QuicListener>, connection: quinn::Connection) {
    if negotiated_protocol(&connection).is_some_and(|name| PEER_PROTOCOLS.contains(&&name[..])) {
        peer::accept(driver, connection).await;
        return;
    }
    quic.serve(connection).await;
}
