//! [`Vitals`]: the part of the node's health that its core does not know.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use starling_storage::{SyncTimes, has_lacked_files};
use starling_wire::{Fact, List, NodeHealth};

use crate::access::requirement::UNMET;
use crate::access::{Access, Requirement};
use crate::config::Config;
use crate::io::process;
use crate::status::settings;
use crate::tls::CertificateKind;

/// The node's settings, certificates and syncs, as far as its health shows them. Times are in
/// seconds since the Unix epoch.
pub(crate) struct Vitals {
    pub(super) requirement: Requirement,
    /// When the node's certificate expires, and when the first of its authorities does.
    pub(super) certificate_ends: Cell<[Option<u64>; 2]>,
    /// When HTTP's certificate expires, if it has one of its own.
    http_end: Option<Arc<AtomicU64>>,
    settings: BTreeMap<String, String>,
}

impl Vitals {
    pub(crate) fn new(config: &Config, access: &Access, http_end: Option<Arc<AtomicU64>>) -> Self {
        Self {
            requirement: access.requirement().clone(),
            certificate_ends: Cell::default(),
            http_end,
            settings: settings::shared(config),
        }
    }

    /// Completes the core's answer to a request for the health.
    pub(super) fn complete(&self, facts: List<Fact>) -> List<Fact> {
        let mut health = NodeHealth::from_facts(facts);
        health.settings.clone_from(&self.settings);
        let is_unmet = health.requires_logins == Some(true) && !settings::has_logins(&health);
        health.refusal = is_unmet.then(|| UNMET.to_owned());

        health.lacks_files = has_lacked_files() || process::is_out_of_files();
        let syncs = SyncTimes::now();
        health.sync_pending_ms = u64::try_from(syncs.pending.as_millis()).unwrap_or(u64::MAX);
        health.sync_mean_us = u64::try_from(syncs.recent_mean.as_micros()).unwrap_or(u64::MAX);

        let [node, authority] = self.certificate_ends.get();
        let http = self.http_end.as_ref().map(|end| end.load(Ordering::Relaxed));
        for (kind, end) in [
            (CertificateKind::Node, node),
            (CertificateKind::Authority, authority),
            (CertificateKind::Http, http),
        ] {
            health.certificates.extend(end.map(|end| (kind.name().to_owned(), end)));
        }
        health.to_facts()
    }
}
