//! Records where a keyspace's logs began when a group first committed there. Values that are older
//! than that have never reached the group, and `groups describe` says so.
//!
//! The record is only for operators. So one attempt is made, and a failure leaves no record.

use std::collections::{BTreeMap, VecDeque};

use starling_storage::{KeyspaceId, LogAnswer, LogId, LogRequest};
use starling_wire::{ErrorCode, GroupResponse, Response};

use super::tasks::Context;
use super::{Groups, records};
use crate::consumers::state_table::get;
use crate::logs::log_link::{Answered, ReplicaRequest};
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;

/// The surveys of logs that are under way, by keyspace.
#[derive(Debug, Default)]
pub(super) struct Starts {
    surveys: BTreeMap<KeyspaceId, Survey>,
    requests: VecDeque<ReplicaRequest>,
}

#[derive(Debug, Default)]
struct Survey {
    groups: Vec<String>,
    /// The number of partitions that have not answered.
    open: u32,
    /// The time of each partition's oldest event, in milliseconds.
    oldest_ms: BTreeMap<u32, u64>,
    has_lost_events: bool,
}

impl Groups {
    /// Looks at the logs of a keyspace in which a group has committed for the first time.
    pub(super) fn survey_start(&mut self, kernel: &Kernel, group: &str, id: KeyspaceId) {
        let keyspace = kernel.keyspaces.get_live(id).filter(|it| it.settings.kind.has_key_index());
        let Some(keyspace) = keyspace.filter(|_| kernel.features().has_group_starts()) else {
            return;
        };
        let survey = self.starts.surveys.entry(id).or_default();
        survey.groups.push(group.to_owned());
        if survey.open > 0 {
            return;
        }
        let partitioning = kernel.cluster.partitioning(keyspace);
        for partition in 0..keyspace.partitions() {
            let homes = kernel.cluster.homes_of(keyspace, partition).iter().copied();
            let to = kernel.server_among(homes).unwrap_or(kernel.node());
            let log = LogId { keyspace: id, partition: partitioning.ring_partition(partition) };
            self.starts.requests.push_back(ReplicaRequest::new(to, LogRequest::Oldest { log }));
            survey.open += 1;
        }
    }

    /// The next request about the start of a log.
    pub(crate) fn poll_request(&mut self) -> Option<ReplicaRequest> {
        self.starts.requests.pop_front()
    }

    /// Handles the answer to a request of [`Self::poll_request`].
    pub(crate) fn handle_start(&mut self, kernel: &Kernel, answered: Answered) {
        let Some(log) = answered.request.log() else { return };
        let Some(survey) = self.starts.surveys.get_mut(&log.keyspace) else { return };
        let keyspace = kernel.keyspaces.get_id(log.keyspace);
        let partition =
            keyspace.and_then(|it| kernel.cluster.partitioning(it).partition_at(log.partition));
        if let (Some(LogAnswer::Page(page)), Some(partition)) = (answered.answer, partition) {
            let oldest_ms = match page.events.first() {
                Some((event, _)) => event.stamp.time.physical_ms(),
                None => kernel.time.known_ms(kernel.now),
            };
            survey.oldest_ms.insert(partition, oldest_ms);
            survey.has_lost_events |= page.first > 0;
        }
        survey.open -= 1;
        if survey.open > 0 {
            return;
        }
        let survey = self.starts.surveys.remove(&log.keyspace).expect("it was found above");
        let Some(keyspace) = keyspace.filter(|_| survey.has_lost_events) else { return };
        let time_of = |partition| survey.oldest_ms.get(&partition).copied().unwrap_or(0);
        let oldest_ms: Vec<u64> = (0..keyspace.partitions()).map(time_of).collect();
        for group in &survey.groups {
            let key = records::start_key(group, log.keyspace.0);
            let value = records::encode_start(&oldest_ms);
            self.send(records::write(key, Some(value)));
        }
    }
}

/// Answers a client's request for the record of a group's start in a keyspace.
pub(super) async fn read(mut cx: Context, group: String, keyspace: u64) -> Response {
    let oldest_ms = match cx.request(get(records::start_key(&group, keyspace))).await {
        Response::Value { version } => version.map(|it| records::decode_start(&it.payload)),
        Response::Error(error) if error.code == ErrorCode::KeyspaceUnknown => None,
        other => return other,
    };
    Response::Group(GroupResponse::Start(oldest_ms.unwrap_or_default().into()))
}
