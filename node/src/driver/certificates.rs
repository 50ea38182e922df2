//! Reloads the node's certificates, authorities and revocation lists while it runs, so that an
//! authority can be replaced and a certificate revoked without downtime.
//!
//! Invariants:
//!
//! - Unusable files (partly written, mismatched, expired) change nothing. They are logged once, not
//!   on every check.
//! - When the certificates change, connections are closed whose other end would no longer pass the
//!   handshake. So removing an authority from `ca.pem` immediately locks out everyone it has
//!   signed, at every listener.

use std::future::Future;
use std::time::Duration;

use starling_client::transport::{
    Credentials, TlsError, TlsFiles, TlsPem, TransportOptions, client_config, server_config,
};
use starling_clock::NodeId;
use starling_wire::{CLIENT_PROTOCOLS, CertificateStatus, PEER_PROTOCOLS};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use super::Driver;
use crate::io::CloseCode;
use crate::io::time::{utc, wall_s};
use crate::io::trust::distrusted;
use crate::tls::{self, NodeCertificates};
use starling_core::types::Input;

/// Time between checks of the files.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// The log warns once a day of a certificate that expires within 30 days.
const WARN_BEFORE_S: u64 = 30 * DAY_S;
const DAY_S: u64 = 24 * 60 * 60;
/// A peer is considered lost after this long without a packet; SWIM notices sooner.
const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of keep-alive packets on idle connections.
pub(super) const PEER_KEEP_ALIVE: Duration = Duration::from_millis(1500);
/// The options of all connections of a node.
const TRANSPORT: TransportOptions =
    TransportOptions { jumbo_frames: true, ..TransportOptions::DEFAULT };

/// The configuration for incoming connections.
pub(crate) fn accepting(credentials: &Credentials) -> Result<quinn::ServerConfig, TlsError> {
    let crypto = credentials.server_crypto(&[CLIENT_PROTOCOLS, PEER_PROTOCOLS].concat())?;
    Ok(server_config(crypto, TRANSPORT))
}

/// The configuration for outgoing connections.
pub(crate) fn dialling(credentials: &Credentials) -> Result<quinn::ClientConfig, TlsError> {
    let options = TransportOptions {
        idle_timeout: PEER_IDLE_TIMEOUT,
        keep_alive: Some(PEER_KEEP_ALIVE),
        ..TRANSPORT
    };
    Ok(client_config(credentials.client_crypto_for(&PEER_PROTOCOLS)?, options))
}

/// The certificate files of a running node, and their state.
pub(crate) struct CertificateFiles {
    files: TlsFiles,
    node: NodeId,
    in_use: TlsPem,
    until_s: u64,
    /// The last problem logged.
    problem: Option<String>,
    warned_s: Option<u64>,
    hangups: Option<Signal>,
}

impl CertificateFiles {
    /// The files that the node started with. From now on SIGHUP does not end the process.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub(crate) fn new(files: TlsFiles, node: NodeId, loaded: &NodeCertificates) -> Self {
        let (in_use, until_s) = (loaded.pem.clone(), loaded.until_s);
        let hangups = signal(SignalKind::hangup())
            .inspect_err(|error| tracing::warn!(%error, "SIGHUP cannot be received"))
            .ok();
        Self { files, node, in_use, until_s, problem: None, warned_s: None, hangups }
    }

    /// Checks the files regularly and on SIGHUP. Never returns.
    pub(crate) async fn watch(mut self, driver: Driver) {
        let credentials = driver.config().credentials.borrow().clone();
        self.tell(&driver, &credentials);
        loop {
            self.warn_of_end(wall_s());
            tokio::select! {
                () = hung_up(&mut self.hangups) => {
                    tracing::info!("SIGHUP: reading the certificates again");
                    self.problem = None;
                }
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
            self.look(&driver).await;
        }
    }

    async fn look(&mut self, driver: &Driver) {
        let (files, node) = (self.files.clone(), self.node);
        // Not on the network thread, as the files may be on a slow disk.
        let load = move || tls::load_node(&files, node, wall_s());
        let Ok(loaded) = tokio::task::spawn_blocking(load).await else { return };
        let used = loaded.map_err(|error| error.to_string()).and_then(|loaded| {
            if loaded.pem != self.in_use {
                self.begin_to_use(driver, loaded).map_err(|error| error.to_string())?;
            }
            Ok(())
        });
        let problem = used.err();
        if let Some(problem) = problem.as_ref().filter(|_| problem != self.problem) {
            tracing::error!(%problem, "new certificates cannot be used: the node goes on with those that it has");
        }
        self.problem = problem;
    }

    fn begin_to_use(&mut self, driver: &Driver, new: NodeCertificates) -> Result<(), TlsError> {
        let config = driver.config();
        let (accepting, dialling) = (accepting(&new.credentials)?, dialling(&new.credentials)?);
        config.endpoint.set_server_config(Some(accepting));
        config.peer_config.replace(dialling);
        (self.in_use, self.until_s, self.warned_s) = (new.pem, new.until_s, None);
        self.tell(driver, &new.credentials);
        // Last: connections closed now are dialled again with the new certificates.
        config.credentials.send_replace(new.credentials);
        Ok(())
    }

    fn tell(&self, driver: &Driver, credentials: &Credentials) {
        let authorities = u32::try_from(credentials.authorities()).unwrap_or(u32::MAX);
        tracing::info!(authorities, until = %end(self.until_s), "certificates are in use");
        let ends = [Some(self.until_s), tls::authorities_end(self.in_use.authorities())];
        driver.config().vitals.certificate_ends.set(ends);
        let status = CertificateStatus { until_s: self.until_s, authorities };
        driver.feed(Input::Certificate(status));
    }

    fn warn_of_end(&mut self, now_s: u64) {
        let warned = self.warned_s.is_some_and(|warned_s| now_s < warned_s.saturating_add(DAY_S));
        if warned {
            return;
        }
        let ends_soon = |until_s: &u64| *until_s <= now_s.saturating_add(WARN_BEFORE_S);
        if let Some(until_s) = tls::authorities_end(self.in_use.authorities()).filter(ends_soon) {
            self.warned_s = Some(now_s);
            tracing::warn!(until = %end(until_s), "the certificate of an authority has ended or ends soon: replace the authority");
        }
        if !ends_soon(&self.until_s) {
            return;
        }
        self.warned_s = Some(now_s);
        let until = end(self.until_s);
        if self.until_s < now_s {
            tracing::error!(%until, "the node's certificate has ended, and new connections fail: put a new one in its place");
        } else {
            tracing::warn!(%until, "the node's certificate ends soon: put a new one in its place, the node reads it by itself");
        }
    }
}

async fn hung_up(hangups: &mut Option<Signal>) {
    if let Some(hangups) = hangups
        && hangups.recv().await.is_some()
    {
        return;
    }
    std::future::pending::<()>().await;
}

fn end(until_s: u64) -> String {
    utc(until_s.saturating_mul(1000))
}

/// Serves a connection until it ends, or until the other end is no longer trusted. `credentials`
/// must be from before the handshake, so that no change is missed.
pub(crate) async fn while_trusted(
    connection: &quinn::Connection,
    credentials: watch::Receiver<Credentials>,
    served: impl Future<Output = ()>,
) {
    let distrusted = distrusted(credentials, |new| new.accepts(connection, wall_s()));
    tokio::pin!(served);
    tokio::select! {
        biased;
        () = &mut served => return,
        () = distrusted => {}
    }
    let address = connection.remote_address();
    tracing::info!(%address, "closed a connection: its certificate is not accepted any more");
    CloseCode::WrongIdentity.close(connection);
    served.await;
}
