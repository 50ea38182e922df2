//! Trials in which a keyspace becomes read-only or ordered while a write is on its way.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::{NodeId, Stamp};
use starling_core::peer::{OrderedKind, PeerMessage, WirePhase};
use starling_storage::{Event, KeyspaceId};
use starling_wire::codec::Blob;
use starling_wire::{
    Action, Condition, KeyspaceOption, KeyspaceSettings, KeyspaceStep, Level, NewEvent, READ_ONLY,
    Request, Response, StepCondition, StepOperation, TransactionStep, WireAttributes,
};

use crate::Script;
use crate::history::{History, Sealed};
use crate::script::Pending;

const NAME: &str = "sealed";
/// A second keyspace, so that a transaction has two logs and needs locks.
const OTHER: &str = "other";
const WRITE_TIMEOUT_MS: u32 = 8_000;
/// How long a seal gets while a write is held up, and once the cluster has healed, in milliseconds.
const SEAL_MS: (u64, u64) = (2_500, 60_000);
/// Every hint has been delivered after this long, in milliseconds.
const HEALED_MS: u64 = 15_000;

struct Rig {
    script: Script,
    id: KeyspaceId,
    homes: Vec<u64>,
    /// A node that is no home replica.
    outsider: u64,
    sealed: Sealed,
    has_ended: bool,
    /// The writes that are not answered yet, by their keys.
    open: BTreeMap<Bytes, Pending>,
    writes: u64,
}

impl Rig {
    /// Five nodes with a keyspace that becomes ordered in every third run, and else read-only.
    fn new(seed: u64) -> Self {
        Self::with(seed, false, seed % 3 != 2)
    }

    fn with(seed: u64, conditional_only: bool, is_read_only: bool) -> Self {
        let mut script = Script::recorded(seed, 5);
        let tables = [NAME, OTHER].map(|name| KeyspaceSettings {
            name: name.into(),
            replication: 3,
            partitions: 1,
            conditional_only,
            ..KeyspaceSettings::default()
        });
        for settings in tables.into_iter().chain([starling_core::groups::records::keyspace()]) {
            let answer = script.ask(1, Request::KeyspaceCreate { settings });
            assert!(matches!(answer, Response::KeyspaceCreated { .. }), "{answer:?}");
        }
        script.run_ms(200);
        let core = script.core(1);
        let keyspace = core.keyspaces().get(NAME).expect("it was created");
        let homes: Vec<u64> = core.cluster().homes_of(keyspace, 0).iter().map(|it| it.0).collect();
        let outsider = script.nodes().rfind(|id| !homes.contains(id)).expect("there are five");
        let (id, sealed) = (keyspace.id, Sealed { is_read_only, ..Sealed::default() });
        let open = BTreeMap::new();
        Self { script, id, homes, outsider, sealed, has_ended: false, open, writes: 0 }
    }

    /// Sends the write of a new key.
    fn send(&mut self, id: u64, request: impl FnOnce(Blob) -> Request) {
        self.writes += 1;
        let key = Bytes::from(format!("key-{}", self.writes));
        let header = self.script.header(WRITE_TIMEOUT_MS);
        self.open.insert(key.clone(), self.script.send(id, header, request(key.into())));
    }

    fn put(&mut self, id: u64, level: Level, condition: Option<Condition>) {
        self.send(id, |key| Request::Write {
            keyspace: NAME.into(),
            key,
            action: Action::Put,
            attributes: WireAttributes::default(),
            payload: Blob::default(),
            level: Some(level),
            durability: None,
            condition,
        });
    }

    /// Lets time pass, and notes the answers to writes.
    fn run_ms(&mut self, ms: u64) {
        self.script.run_ms(ms);
        self.open.retain(|key, pending| {
            match self.script.answer(*pending) {
                None => return true,
                Some(Response::Error(error)) if error.message.starts_with(READ_ONLY) => {
                    self.sealed.refused.insert(key.clone());
                }
                Some(Response::Error(_)) => {}
                Some(_) => _ = self.sealed.acknowledged.insert(key.clone(), self.script.now_us()),
            }
            false
        });
    }

    fn send_seal(&mut self, id: u64, timeout_ms: u32) -> Pending {
        let is_read_only = self.sealed.is_read_only;
        let tag = if is_read_only { KeyspaceOption::READ_ONLY } else { KeyspaceOption::ORDERED };
        let step = KeyspaceStep::Set(KeyspaceOption::switch(tag, true));
        let request = Request::KeyspaceStep { name: NAME.into(), id: self.id.0, step };
        self.script.send(id, self.script.header(timeout_ms), request)
    }

    /// Asks for the seal until it has ended or the time is up. Notes the logs at its end.
    fn seal_within(&mut self, ms: u64) {
        let until_us = self.script.now_us() + ms * 1000;
        while !self.has_ended && self.script.now_us() < until_us {
            let id = self.script.nodes().find(|id| self.script.is_up(*id)).expect("some are up");
            let pending = self.send_seal(id, 500);
            self.has_ended = matches!(self.script.wait(pending), Response::KeyspaceChanged { .. });
            if self.has_ended {
                self.note_logs();
            }
            self.run_ms(10);
        }
    }

    fn note_logs(&mut self) {
        self.sealed.at_us = self.script.now_us();
        for &home in self.homes.iter().filter(|home| self.script.is_up(**home)) {
            let logs = self.script.replica(home).logs;
            let logged = logs.values().flat_map(|log| &log.events).map(|it| &it.change.event);
            self.sealed.logged.insert(NodeId(home), self.writes_among(logged));
        }
    }

    fn writes_among<'a>(&self, events: impl Iterator<Item = &'a Event>) -> BTreeMap<Bytes, Stamp> {
        let writes = events.filter(|event| event.keyspace == self.id && event.is_shown());
        writes.map(|event| (event.key.clone(), event.stamp)).collect()
    }

    /// Holds up the plain writes and the hints of the outsider.
    fn stall_writes(&mut self) {
        let outsider = self.outsider;
        self.script.stall(move |from, _, message| {
            from == outsider && matches!(message, Some(PeerMessage::Write { .. }))
        });
    }

    fn heal(&mut self) {
        self.script.heal();
        for id in self.script.nodes() {
            if !self.script.is_up(id) {
                self.script.start(id);
            }
        }
    }

    /// Gives the seal its chance to end too early, and then lets everything arrive.
    fn finish(mut self) -> History {
        self.seal_within(SEAL_MS.0);
        self.script.deliver_stalled();
        self.heal();
        self.seal_within(SEAL_MS.1);
        assert!(self.has_ended, "the seal never ends");
        self.run_ms(HEALED_MS);
        for id in self.script.nodes() {
            let stored = self.writes_among(self.script.replica(id).events.iter());
            self.sealed.stored.extend(stored);
        }
        History {
            sealed: Some(self.sealed),
            ..super::progress::history_of(&self.script, Vec::new())
        }
    }
}

/// Clients write at all levels while nodes crash and lose their links, before and during the seal.
/// In every other run, a node that hears no poll all the while has the only hint of a write.
pub(super) fn seal_amid_faults(seed: u64) -> History {
    let (mut rig, mut random) = (Rig::new(seed), ChaCha8Rng::seed_from_u64(seed));
    let deaf = (seed % 2 == 1).then_some(rig.outsider);
    if let Some(id) = deaf {
        rig.stall_writes();
        rig.put(id, Level::Any, None);
        rig.run_ms(WRITE_TIMEOUT_MS.into());
        rig.script.stall(move |_, to, message| {
            to == id && matches!(message, Some(PeerMessage::SealPoll(_)))
        });
    }
    let sealing_from = random.random_range(20..60);
    for turn in 0..60 {
        let id = random.random_range(1..=5);
        let running = rig.script.nodes().filter(|id| rig.script.is_up(*id)).count();
        match random.random_range(0..16) {
            _ if Some(id) == deaf => {}
            _ if !rig.script.is_up(id) => rig.script.start(id),
            0 if 3 < running => rig.script.crash(id),
            1 => rig.script.isolate(id),
            2 => rig.script.heal(),
            _ => {
                let levels = [Level::Any, Level::One, Level::Quorum];
                rig.put(id, levels[random.random_range(0..levels.len())], None);
                if sealing_from <= turn && random.random_ratio(1, 4) {
                    rig.send_seal(id, 500);
                }
            }
        }
        rig.run_ms(random.random_range(1..60));
    }
    rig.heal();
    rig.seal_within(HEALED_MS);
    rig.finish()
}

/// A write is still in flight when the seal begins, and leaves a hint later.
pub(super) fn seal_amid_slow_write(seed: u64) -> History {
    let mut rig = Rig::new(seed);
    rig.stall_writes();
    rig.put(rig.outsider, Level::Any, None);
    rig.run_ms(1);
    rig.seal_within(SEAL_MS.0);
    rig.run_ms(WRITE_TIMEOUT_MS.into());
    rig.finish()
}

/// A write is acknowledged by a hint alone, which cannot be delivered for a while.
pub(super) fn seal_beside_hint(seed: u64) -> History {
    let mut rig = Rig::new(seed);
    rig.stall_writes();
    rig.put(rig.outsider, Level::Any, None);
    rig.run_ms(WRITE_TIMEOUT_MS.into());
    rig.finish()
}

/// A conditional write is on its way to the proposer during the whole seal.
pub(super) fn ordered_write_after_seal(seed: u64) -> History {
    let mut rig = Rig::with(seed, true, true);
    rig.script.stall(|_, _, message| matches!(message, Some(PeerMessage::Judge { .. })));
    rig.put(rig.outsider, Level::Quorum, Some(Condition::Absent));
    rig.run_ms(20);
    rig.finish()
}

/// A transaction has committed, and has not yet written its event.
pub(super) fn seal_amid_transaction(seed: u64) -> History {
    let mut rig = Rig::with(seed, true, true);
    let finishes = rig.script.stall(|_, _, message| {
        let Some(PeerMessage::Ordered { kind: OrderedKind::Transaction(phase), .. }) = message
        else {
            return false;
        };
        matches!(phase, WirePhase::Finish { .. })
    });
    let (attributes, payload) = (WireAttributes::default(), Blob::default());
    let event = NewEvent { action: Action::Put, attributes, payload };
    rig.send(rig.outsider, |key| {
        let step = |keyspace: &str| TransactionStep {
            keyspace: keyspace.into(),
            key: key.clone(),
            condition: StepCondition::Absent,
            operation: StepOperation::Write(vec![event.clone()].into()),
        };
        Request::Transaction { steps: vec![step(NAME), step(OTHER)].into() }
    });
    rig.script.run_until_held(finishes);
    rig.finish()
}

/// All replicas have a write, but cannot agree on a cut for it.
pub(super) fn seal_with_pending_event(seed: u64) -> History {
    let mut rig = Rig::new(seed);
    rig.script.stall(|_, _, message| matches!(message, Some(PeerMessage::Logs { .. })));
    rig.put(rig.outsider, Level::All, None);
    rig.run_ms(50);
    rig.finish()
}
