//! [`Remark`]: what the nodes' reports of their health say about one node.

use starling_client::{NodeHealth, NodeId};

use super::{CERTIFICATE_SOON_S, Seen, settings};
use crate::io::time::utc;
use crate::tls::CertificateKind;

/// Syncs that take this long on average get a remark, in milliseconds.
const SYNC_MEAN_MS_MAX: u64 = 100;
/// So does one that has been running for this long, in milliseconds.
const SYNC_PENDING_MS_MAX: u64 = 2000;

const CHECK_DISK: &str = "Check its disk, and what else uses it.";

/// A problem of a node, with advice. Its text may come from that node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    /// Whether it makes `starling status` fail.
    pub is_serious: bool,
    /// What is wrong, as the words after the node's name.
    pub clause: String,
    /// What to do, in sentences.
    pub advice: &'static str,
}

impl Remark {
    fn serious(clause: impl Into<String>, advice: &'static str) -> Self {
        Self { is_serious: true, clause: clause.into(), advice }
    }

    fn warning(clause: impl Into<String>, advice: &'static str) -> Self {
        Self { is_serious: false, clause: clause.into(), advice }
    }
}

impl Seen {
    /// The remarks about a node, which need not have answered. `now_s` is in seconds since the Unix
    /// epoch.
    pub fn remarks(&self, node: NodeId, now_s: u64) -> Vec<Remark> {
        let mut remarks = Vec::new();
        if self.lacks_files(node) {
            remarks.push(Remark::serious(
                "has no file descriptors left",
                "Raise its limit (ulimit -n, or LimitNOFILE with systemd), or close connections.",
            ));
        } else if self.is_stalled(node) {
            remarks.push(Remark::serious("has a stalled disk", CHECK_DISK));
        }
        if self.memory(node).is_some_and(|(bytes, bytes_max)| bytes > bytes_max) {
            remarks.push(Remark::warning(
                "takes more memory than node.memory_bytes",
                "Give it more memory, or lower limits.payload_size_max.",
            ));
        }
        let Some(health) = self.health.get(&node) else { return remarks };
        remarks.extend(of_syncs(health));
        for other in &health.cut_links {
            remarks.push(Remark::serious(
                format!("cannot reach node {other}, although other nodes can"),
                "Check that UDP gets through between the two, in both directions.",
            ));
        }
        if let Some(standstill) = &health.standstill {
            let clause = format!("holds up the change of the ring, because {standstill}");
            remarks.push(Remark::serious(clause, "See `starling ring status`."));
        }
        remarks.extend(self.of_logins(health));
        if settings::has_open_groups(health) {
            remarks.push(Remark::warning(
                "lets every reader take the jobs of queues and move the offsets of groups",
                "Grant users their groups (`starling user grant NAME group:GROUP read`), then set access.group_grants.",
            ));
        }
        for difference in settings::differences(&self.health, node) {
            let settings::Difference { name, own, usual, other } = difference;
            remarks.push(Remark {
                is_serious: difference.is_serious(),
                clause: format!("differs from node {other} in {name} ({own}, not {usual})"),
                advice: "Give all nodes the same value.",
            });
        }
        remarks.extend(of_certificates(health, now_s));
        remarks
    }

    /// Whether a node has run out of file descriptors, which also makes its disk seem stalled.
    pub fn lacks_files(&self, node: NodeId) -> bool {
        self.health.get(&node).is_some_and(|health| health.lacks_files)
    }

    /// Whether a node or one of its peers says that its disk is stalled.
    pub fn is_stalled(&self, node: NodeId) -> bool {
        self.health.values().any(|health| health.stalled.contains(&node))
    }

    fn of_logins(&self, health: &NodeHealth) -> Option<Remark> {
        if health.refusal.is_some() {
            return Some(Remark::serious(
                "serves no clients, because the cluster requires logins and the node lacks access.enabled",
                "Set that and restart the node, or have an admin run `starling user logins optional`.",
            ));
        }
        let is_lifted = health.requires_logins == Some(false);
        (is_lifted && self.health.values().all(settings::has_logins)).then(|| {
            Remark::warning(
                "would serve everybody if it lost access.enabled, because logins were made optional",
                "Unless you are about to turn them off, run `starling user logins required`.",
            )
        })
    }
}

fn of_syncs(health: &NodeHealth) -> Vec<Remark> {
    let mut remarks = Vec::new();
    if health.status_overdue_ms > 0 {
        let clause = "shows the sizes and hints that its disk reported last, if any";
        let advice = if health.lacks_files {
            "They are current again once it can open files."
        } else {
            "They are current again once the disk answers."
        };
        remarks.push(Remark::warning(clause, advice));
    }
    if SYNC_PENDING_MS_MAX <= health.sync_pending_ms {
        let clause = format!("has waited {} s for a sync", health.sync_pending_ms / 1000);
        remarks.push(Remark::warning(clause, CHECK_DISK));
    }
    let mean_ms = health.sync_mean_us / 1000;
    if SYNC_MEAN_MS_MAX <= mean_ms {
        let clause = format!("has slow syncs, of {mean_ms} ms on average");
        remarks.push(Remark::warning(clause, CHECK_DISK));
    }
    remarks
}

/// The node's own certificate is in its status, which all releases have.
fn of_certificates(health: &NodeHealth, now_s: u64) -> Vec<Remark> {
    let kinds = [
        (
            CertificateKind::Authority,
            "trusts an authority whose certificate",
            "Replace the authority (`starling cert ca --replaces`), or take it out of ca.pem.",
        ),
        (CertificateKind::Http, "serves HTTP with a certificate that", "Renew http.tls_cert."),
    ];
    let remark = |(kind, what, advice): (CertificateKind, &str, &'static str)| {
        let until_s = *health.certificates.get(kind.name())?;
        let until = utc(until_s.saturating_mul(1000));
        let day = until.split('T').next().unwrap_or_default();
        if until_s < now_s {
            return Some(Remark::serious(format!("{what} expired on {day}"), advice));
        }
        let is_soon = until_s - now_s < CERTIFICATE_SOON_S;
        is_soon.then(|| Remark::warning(format!("{what} expires on {day}"), advice))
    };
    kinds.into_iter().filter_map(remark).collect()
}
