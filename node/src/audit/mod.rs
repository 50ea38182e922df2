//! The audit trail: the lines of the log that say who changed what, and who was turned away.
//!
//! Invariants:
//!
//! - An [`Act`] that has happened, or may have, always gets a line.
//! - Refused acts and failed logins are [throttled](Throttle), each on their own.
//! - A line holds no key or value of a keyspace and no secret. What a client has written is escaped
//!   and bounded.
//! - A failed login shows a name only if it is a user's: any other may be a mistyped password.

mod act;
mod origin;
mod text;
mod throttle;

use std::net::SocketAddr;
use std::ops::Range;

use quinn::ConnectionError;

pub(crate) use act::Act;
pub(crate) use origin::{Listener, Origin};

use crate::access::{Access, Principal};
use crate::io::log::AUDIT;
use text::{NAME_BYTES_MAX, bounded};
use throttle::Throttle;

/// The error codes of QUIC that stand for alerts of TLS (RFC 9000, section 20.1).
const TLS_ALERTS: Range<u64> = 0x100..0x200;

static REFUSALS: Throttle = Throttle::new();
static FAILED_LOGINS: Throttle = Throttle::new();

/// What became of an act, with the word for it in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It was accepted, or may have been.
    Effective(&'static str),
    /// Nothing has happened.
    Refused(&'static str),
}

impl Outcome {
    pub(crate) const OK: Self = Self::Effective("ok");
    /// Things were already as the client wanted them.
    pub(crate) const UNCHANGED: Self = Self::Effective("unchanged");
    pub(crate) const UNKNOWN: Self = Self::Effective("unknown");
    /// Another node is asked to carry it out, and logs the outcome under this node's id.
    pub(crate) const FORWARDED: Self = Self::Effective("forwarded");
    pub(crate) const FORBIDDEN: Self = Self::Refused("forbidden");
}

/// Acts that wait for their outcome. If this is dropped, they are logged with an unknown one.
pub(crate) struct Pending {
    who: Principal,
    origin: Origin,
    acts: Vec<Act>,
}

impl Pending {
    /// `None` if there is nothing to log. The node's own requests only serve those of clients.
    pub(crate) fn new(who: &Principal, origin: Origin, acts: Vec<Act>) -> Option<Self> {
        let is_audited = !acts.is_empty() && *who != Principal::Node;
        is_audited.then(|| Self { who: who.clone(), origin, acts })
    }

    /// Logs the acts.
    pub(crate) fn end(mut self, outcome: Outcome) {
        self.log(outcome);
    }

    fn log(&mut self, outcome: Outcome) {
        for act in self.acts.drain(..) {
            log_act(&self.who, self.origin, &act, outcome);
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.log(Outcome::UNKNOWN);
    }
}

/// Logs acts of the current task's client whose outcome is known.
pub(crate) fn record(who: &Principal, acts: Vec<Act>, outcome: Outcome) {
    if let Some(pending) = Pending::new(who, Origin::current(), acts) {
        pending.end(outcome);
    }
}

fn log_act(who: &Principal, origin: Origin, act: &Act, outcome: Outcome) {
    let (user, node) = match who {
        Principal::Named(name) => (Some(bounded(name, NAME_BYTES_MAX)), None),
        Principal::Peer(node) => (None, Some(node.0)),
        Principal::Node | Principal::Anonymous => (None, None),
    };
    let via = origin.listener.name();
    let from = origin.address.map(tracing::field::display);
    let keyspace = act.keyspace.as_deref();
    let subject = act.subject.as_deref();
    match outcome {
        Outcome::Effective(outcome) => {
            let detail = act.detail.as_deref();
            tracing::info!(target: AUDIT, user, node, via, from, keyspace, subject, detail, outcome, "{}", act.name);
        }
        Outcome::Refused(outcome) => {
            let source = (origin.host(), &user, act.name);
            let Some(omitted) = REFUSALS.admit(&source) else { return };
            let omitted = (omitted > 0).then_some(omitted);
            // Without the detail, which a client without any right could make long.
            tracing::warn!(target: AUDIT, user, node, via, from, keyspace, subject, outcome, omitted, "{}", act.name);
        }
    }
}

/// Logs a password that is wrong for `name`, or that came without a readable name.
pub(crate) fn password_failed(access: &Access, origin: Origin, name: Option<&str>) {
    login_failed(origin, "password", name.filter(|name| access.is_user(name)));
}

/// Logs a certificate that was not accepted. `reason` comes from TLS.
pub(crate) fn certificate_failed(origin: Origin, reason: &str) {
    log_failed_login(origin, "certificate", None, Some(reason));
}

/// Logs a handshake of QUIC if it has failed in TLS, and not for example by a timeout.
pub(crate) fn handshake_failed(address: SocketAddr, error: &ConnectionError) {
    let (code, reason) = match error {
        ConnectionError::TransportError(error) => (error.code, error.reason.as_str()),
        ConnectionError::ConnectionClosed(close) => {
            (close.error_code, "the client does not trust this node")
        }
        _ => return,
    };
    if TLS_ALERTS.contains(&u64::from(code)) {
        certificate_failed(Origin::new(Listener::Quic, Some(address)), reason);
    }
}

/// Logs a failed login by `method`, such as a token. `user` must be the name of an existing user.
pub(crate) fn login_failed(origin: Origin, method: &'static str, user: Option<&str>) {
    log_failed_login(origin, method, user, None);
}

fn log_failed_login(
    origin: Origin,
    method: &'static str,
    user: Option<&str>,
    reason: Option<&str>,
) {
    let user = user.map(|name| bounded(name, NAME_BYTES_MAX));
    let Some(omitted) = FAILED_LOGINS.admit(&(origin.host(), &user, method)) else { return };
    let omitted = (omitted > 0).then_some(omitted);
    let via = origin.listener.name();
    let from = origin.address.map(tracing::field::display);
    let reason = reason.map(|text| bounded(text, NAME_BYTES_MAX));
    tracing::warn!(target: AUDIT, user, via, from, method, reason, omitted, "login failed");
}
