//! [`Rig`]: writes values that can be found in any bytes, erases them, and looks for them in answers and on disks.

use bytes::Bytes;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::{NodeId, Stamp};
use starling_core::producers::{Batch, Record};
use starling_storage::ErasureReport;
use starling_storage::batch::{Head, NewRecord, Writer};
use starling_wire::codec::{self, Blob};
use starling_wire::{
    Action, ChangesFrom, ChangesRequest, Condition, EraseRequest, EraseResponse, ErasuresRequest,
    KeyspaceSettings, Layout, Level, LogFrom, LogRequest, LogRetention, Request, Response, Topic,
};

use crate::Script;
use crate::clients::wire;
use crate::erasures::{Values, contents};
use crate::history::{Command, Erasing, History, IncidentKind, KeyRequest, Look};

pub(super) const PEOPLE: &str = "people";
pub(super) const VISITS: &str = "visits";
pub(super) const KEYS: [&str; 4] = ["ada", "bob", "cy", "dee"];
const PARTITIONS: u16 = 2;
/// A subscription has its items after this long, in milliseconds.
const READ_MS: u64 = 1_000;
const PURGE_SECONDS_MAX: u64 = 120;

/// See the module documentation.
pub(super) struct Rig {
    pub(super) script: Script,
    pub(super) random: ChaCha8Rng,
    values: Values,
    stamps: Vec<(&'static str, Stamp)>,
    erasing: Erasing,
}

impl Rig {
    /// Three nodes with a keyspace and a topic, and change logs of this size.
    pub(super) fn new(seed: u64, change_bytes: u64) -> Self {
        let mut script = Script::recorded_with(seed, 3, |settings| {
            let storage = &mut settings.storage;
            (storage.change_bytes_max, storage.change_segment_bytes_max) =
                (change_bytes, change_bytes / 4);
            (storage.memtable_bytes_max, storage.wal_segment_bytes_max) = (32 << 10, 64 << 10);
            (storage.log_buffer_bytes_max, storage.reserve_bytes) = (4 << 10, 8 << 10);
        });
        for (name, topic) in [(PEOPLE, None), (VISITS, Some(Topic::new(PARTITIONS.into())))] {
            let (name, log_retention) = (name.into(), LogRetention::Forever);
            let settings = KeyspaceSettings {
                name,
                replication: 3,
                partitions: PARTITIONS.into(),
                log_retention,
                ..Default::default()
            };
            let answer = script.ask(
                1,
                Request::KeyspaceCreateWith { settings, layout: Layout { topic, separator: None } },
            );
            assert!(!matches!(answer, Response::Error(_)), "{answer:?}");
        }
        script.run_ms(100);
        Self {
            script,
            random: ChaCha8Rng::seed_from_u64(seed),
            values: Values::default(),
            stamps: Vec::new(),
            erasing: Erasing::default(),
        }
    }

    pub(super) fn members(&self) -> Vec<u64> {
        self.script.nodes().filter(|&id| !self.script.has_ended(id)).collect()
    }

    fn draw_value(&mut self) -> Bytes {
        let size = if self.random.random_ratio(1, 4) { 3_000 } else { 40 };
        self.values.draw(&mut self.random, size)
    }

    fn answered(
        &self,
        keyspace: &'static str,
        key: &str,
        from_us: u64,
        is_acked: bool,
    ) -> KeyRequest {
        KeyRequest {
            key: (keyspace, key.to_owned()),
            from_us,
            to_us: self.script.now_us(),
            is_acked,
        }
    }

    /// Puts a value into [`PEOPLE`].
    pub(super) fn put(
        &mut self,
        id: u64,
        key: &'static str,
        level: Level,
        condition: Option<Condition>,
    ) {
        let (from_us, payload) = (self.script.now_us(), self.draw_value());
        let command = Command::Write {
            key: key.into(),
            action: Action::Put,
            payload,
            level: Some(level),
            durability: None,
            condition,
        };
        let answer = self.script.ask(id, wire(PEOPLE, &command));
        if let Response::Written { stamp, .. } = answer {
            self.stamps.push((key, stamp.0));
        }
        self.erasing.puts.push(self.answered(
            PEOPLE,
            key,
            from_us,
            matches!(answer, Response::Written { .. }),
        ));
    }

    /// Writes all keys of both keyspaces. In the topic they share a batch, in any partition.
    pub(super) fn write(&mut self, id: u64) {
        for key in KEYS {
            self.put(id, key, Level::Quorum, Some(Condition::Absent));
            self.put(id, key, Level::Quorum, None);
        }
        let (from_us, time_ms) = (self.script.now_us(), self.script.wall_ms().cast_signed());
        let mut writer = Writer::new(0, time_ms);
        for (offset, key) in (0..).zip(KEYS) {
            writer.push(NewRecord {
                offset,
                time_ms,
                key: Some(key.as_bytes()),
                value: Some(&self.draw_value()),
                headers: &[],
            });
        }
        let batch = if self.random.random() { writer.finish() } else { writer.finish_lz4() };
        let records = vec![Record::of_batch(
            self.random.next_u64(),
            &Head::of(&batch).expect("it was just written"),
            batch,
        )];
        let keyspace = self.script.core(id).keyspaces().get(VISITS).expect("it was created").id;
        let partition = Some(self.random.random_range(0..PARTITIONS).into());
        let pending = self
            .script
            .produce(id, Batch { keyspace, partition, source: None, records, timeout_ms: 2_000 });
        self.script.run_until(|it| it.produced(pending).is_some());
        let is_acked = self.script.produced(pending).is_some_and(Result::is_ok);
        self.erasing.puts.extend(KEYS.map(|key| self.answered(VISITS, key, from_us, is_acked)));
    }

    /// Erases a key in both keyspaces; returns whether that has succeeded.
    pub(super) fn try_erase(&mut self, id: u64, key: &'static str) -> bool {
        [PEOPLE, VISITS].into_iter().all(|keyspace| {
            let (from_us, request) =
                (self.script.now_us(), EraseRequest::Keys(vec![Blob(key.into())].into()));
            let is_acked = matches!(
                self.script.ask(id, Request::Erase { keyspace: keyspace.into(), request }),
                Response::Erase(_)
            );
            self.erasing.erasures.push(self.answered(keyspace, key, from_us, is_acked));
            is_acked
        })
    }

    pub(super) fn erase(&mut self, id: u64, key: &'static str) {
        for attempt in 0.. {
            if self.try_erase(id, key) {
                return;
            }
            assert!(attempt < 20, "node {id} cannot erase {key}");
            self.script.run_ms(500);
        }
    }

    pub(super) fn hurry(&mut self, id: u64) -> Vec<Option<ErasureReport>> {
        match self.script.ask(id, Request::Erasures(ErasuresRequest::Hurry)) {
            Response::Erase(EraseResponse::Status(reports)) => {
                reports.iter().map(|(_, report)| *report).collect()
            }
            _ => vec![None],
        }
    }

    fn note(&mut self, id: u64, from_us: u64, place: &'static str, is_whole: bool, bytes: &[u8]) {
        let values = self.values.found_in(bytes);
        let look = Look { from_us, node: NodeId(id), place, is_whole, values, ..Look::default() };
        self.erasing.looks.push(look);
    }

    /// Reads values, histories and the past.
    pub(super) fn read_keys(&mut self, id: u64, level: Level) {
        let (from_us, level, mut bytes) = (self.script.now_us(), Some(level), Vec::new());
        let mut commands: Vec<_> = self
            .stamps
            .iter()
            .map(|&(key, at)| (PEOPLE, Command::Get { key: key.into(), at: Some(at), level }))
            .collect();
        for keyspace in [PEOPLE, VISITS] {
            commands.push((
                keyspace,
                Command::Scan { prefix: Bytes::new(), after: None, limit: 100, level },
            ));
            commands.extend(KEYS.map(|key| {
                (
                    keyspace,
                    Command::Versions { key: key.into(), from: Stamp::ZERO, limit: 1000, level },
                )
            }));
        }
        let pending: Vec<_> = commands
            .iter()
            .map(|(keyspace, command)| {
                self.script.send(id, self.script.header(1_000), wire(keyspace, command))
            })
            .collect();
        for request in pending {
            codec::encode(&self.script.wait(request), &mut bytes);
        }
        self.note(id, from_us, "reads", false, &bytes);
    }

    pub(super) fn read_logs(&mut self, id: u64, is_whole: bool) {
        let (from_us, mut bytes, mut subscriptions) =
            (self.script.now_us(), Vec::new(), Vec::new());
        for name in [PEOPLE, VISITS] {
            let Some(keyspace) = self.script.core(id).keyspaces().get(name).map(|it| it.id.0)
            else {
                continue;
            };
            let partitions = (0..PARTITIONS).map(|it| (it.into(), LogFrom::Earliest)).collect();
            let request = LogRequest {
                keyspace,
                partitions,
                prefix: Blob::default(),
                action: None,
                hidden: true,
                watermarks: false,
                follow: false,
            };
            subscriptions.push(self.script.subscribe_logs(id, request));
        }
        self.script.run_ms(READ_MS);
        subscriptions
            .iter()
            .flat_map(|it| self.script.log_items(*it))
            .for_each(|item| codec::encode(item, &mut bytes));
        self.note(id, from_us, "logs", is_whole, &bytes);
    }

    /// Reads in every way at every node.
    pub(super) fn read_all(&mut self) {
        for id in self.members() {
            self.read_keys(id, Level::One);
            let (from_us, mut bytes) = (self.script.now_us(), Vec::new());
            let request = ChangesRequest {
                keyspace: None,
                prefix: Blob::default(),
                partitions: None,
                from: ChangesFrom::Oldest,
                follow: false,
            };
            let subscription = self.script.subscribe(id, request);
            self.read_logs(id, false);
            self.script
                .items(subscription)
                .iter()
                .for_each(|item| codec::encode(&**item, &mut bytes));
            self.note(id, from_us, "own changes", false, &bytes);
        }
    }

    /// Hurries until the status says that the values have left the disks, and searches those.
    pub(super) fn purge(&mut self) {
        let members = self.members();
        for second in 0.. {
            let reports = self.hurry(members[0]);
            if reports
                .iter()
                .all(|it| *it == reports[0] && it.is_some_and(|it| it.purged == it.count))
            {
                break;
            } else if second == PURGE_SECONDS_MAX {
                self.erasing.unpurged = Some(format!("{reports:?}"));
                return;
            }
            self.script.run_ms(1_000);
        }
        for id in members {
            // A power cut must not bring a file back.
            let bytes =
                [contents(self.script.disk(id), ""), contents(&self.script.back_up(id), "")]
                    .concat();
            self.note(id, self.script.now_us(), "files", false, &bytes);
        }
    }

    /// Purges, and reads everything. The other checkers take a changed event for damage, so they get only the starts and crashes.
    pub(super) fn finish(mut self) -> History {
        self.purge();
        self.read_all();
        self.members().into_iter().for_each(|id| self.read_logs(id, true));
        let (mut incidents, ended_us) =
            (self.script.history().incidents.clone(), self.script.now_us());
        incidents.retain(|it| !matches!(it.what, IncidentKind::Clock { .. }));
        History {
            incidents,
            erasing: self.erasing,
            healed_at_us: Some(ended_us),
            ended_us,
            ..History::default()
        }
    }
}
