//! [`Identity`]: how a client of HTTP tells its cluster from another one that has taken over an
//! address.
//!
//! A cluster has no id of its own, and many share the default name. What sets it apart is its
//! certificate authority and the random ids of its disks. Either can be replaced while a client is
//! idle, so the identity has a mark for each, and one mark in common is enough.

use std::fmt::Write;

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::problem::Problem;
use crate::listeners::Context;

pub(super) const CLUSTER: HeaderName = HeaderName::from_static("starling-cluster");

/// How many marks a client is told. It sends them with every request.
const TOLD_MAX: usize = 4;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Identity {
    /// Hashes of the cluster's name with each authority, and then with each member's disk.
    marks: Vec<u64>,
}

impl Identity {
    pub(super) fn of(context: &Context) -> Self {
        let snapshot = context.handle.snapshot();
        let name = xxh3_64(snapshot.cluster.as_bytes());
        let credentials = context.credentials.borrow();
        let authorities = credentials.authority_keys().map(|key| xxh3_64_with_seed(key, name));
        let disks = snapshot.members.iter().filter_map(|member| member.state.disk);
        let disks = disks.map(|disk| xxh3_64_with_seed(&disk.0.to_le_bytes(), name));
        Self { marks: authorities.chain(disks).collect() }
    }

    /// The value of the header [`CLUSTER`].
    pub(super) fn header(&self) -> HeaderValue {
        let mut text = String::new();
        for mark in self.marks.iter().take(TOLD_MAX) {
            let separator = if text.is_empty() { "" } else { "." };
            write!(text, "{separator}{mark:016x}").expect("a string takes any text");
        }
        HeaderValue::try_from(text).expect("digits, letters and dots")
    }

    /// Refuses a request that names another cluster.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let Some(named) = headers.get(CLUSTER).filter(|it| !it.is_empty()) else { return Ok(()) };
        let mut marks = named.to_str().unwrap_or_default().split('.');
        if marks.any(|mark| u64::from_str_radix(mark, 16).is_ok_and(|it| self.marks.contains(&it)))
        {
            return Ok(());
        }
        let detail =
            "this node belongs to another cluster than Starling-Cluster names; nothing happened";
        Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, "OtherCluster", detail))
    }
}
