//! [`Act`]: which requests belong in the audit trail, and what it says about them.
//!
//! Invariants:
//!
//! - Keys are counted, and never shown or hashed: an erased key may itself be personal data. The
//!   exception is the keyspace of the users, whose keys are their names.
//! - Describing a request takes bounded time and memory, as it precedes the check of rights.

use starling_core::groups::records::GROUPS;
use starling_core::producers::Record;
use starling_wire::{
    APPEND_EVENTS_MAX, Action, BackupRequest, ContractRequest, EraseRequest, ErasuresRequest,
    GroupOffset, GroupRequest, ImportRequest, IndexRequest, KeyEvents, KeyspaceStep, QueueRequest,
    QueueSetting, Request, RingEdit, RingRequest, SchemaChange, StandbyRequest, WireNode,
};
use xxhash_rust::xxh3::xxh3_64;

use super::text::{NAME_BYTES_MAX, bounded};
use crate::access::{Need, Right, USERS, User};

const DETAIL_BYTES_MAX: usize = 4096;
/// A larger user is not read for its rights.
const USER_BYTES_MAX: usize = 64 << 10;
/// Most nodes or settings that a detail lists.
const ITEMS_MAX: usize = 64;

/// Something that a client does or tries. Its texts are safe for the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Act {
    pub(super) name: &'static str,
    pub(super) keyspace: Option<String>,
    /// The user, index, group, queue or path that it is about.
    pub(super) subject: Option<String>,
    pub(super) detail: Option<String>,
}

impl Act {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, keyspace: None, subject: None, detail: None }
    }

    pub(crate) fn in_keyspace(name: &'static str, keyspace: &str) -> Self {
        Self { keyspace: Some(bounded(keyspace, NAME_BYTES_MAX)), ..Self::new(name) }
    }

    pub(crate) fn about(self, subject: &str) -> Self {
        Self { subject: Some(bounded(subject, NAME_BYTES_MAX)), ..self }
    }

    fn with(self, detail: &str) -> Self {
        Self { detail: Some(bounded(detail, DETAIL_BYTES_MAX)), ..self }
    }

    /// The acts of a request. Ordinary reads and writes have none, and allocate nothing here.
    pub(crate) fn all_of(request: &Request) -> Vec<Self> {
        match request {
            Request::Write { keyspace, key, action, payload, .. } if keyspace.0 == USERS => {
                vec![of_user(key, *action, payload)]
            }
            Request::Append { keyspace, keys }
            | Request::AppendWithAliases { keyspace, keys, .. }
                if keyspace.0 == USERS =>
            {
                keys.iter().take(APPEND_EVENTS_MAX).filter_map(of_appended_user).collect()
            }
            Request::Update { keyspace, key, .. } if keyspace.0 == USERS => {
                vec![Self::new("update user").about(&String::from_utf8_lossy(key))]
            }
            _ => Self::of_request(request).into_iter().collect(),
        }
    }

    /// The acts of a Kafka producer's records.
    pub(crate) fn all_of_records(keyspace: &str, records: &[Record]) -> Vec<Self> {
        match keyspace {
            USERS => records.iter().map(|it| of_user(&it.key, it.action, &it.payload)).collect(),
            GROUPS => vec![Self::in_keyspace("write", GROUPS)],
            _ => Vec::new(),
        }
    }

    fn of_request(request: &Request) -> Option<Self> {
        Some(match request {
            Request::KeyspaceCreate { settings }
            | Request::KeyspaceCreateWith { settings, .. }
            | Request::KeyspaceCreateExpiring { settings, .. }
            | Request::KeyspaceDefine { settings, .. } => {
                Self::in_keyspace("create keyspace", &settings.name)
            }
            Request::KeyspaceAlter { name, settings } => {
                let shown = &settings[..settings.len().min(ITEMS_MAX)];
                Self::in_keyspace("alter keyspace", name).with(&format!("{shown:?}"))
            }
            Request::KeyspaceDrop { name, .. } => Self::in_keyspace("drop keyspace", name),
            Request::KeyspaceStep { name, step, .. } => of_step(name, *step),
            Request::Contract { keyspace, request } => of_contract(keyspace, request)?,
            Request::Erase { keyspace, request } => of_erasure(keyspace, request),
            Request::Erasures(ErasuresRequest::Hurry) => Self::new("hurry erasures"),
            Request::Index { keyspace, request: IndexRequest::Create { name, field } } => {
                Self::in_keyspace("create index", keyspace).about(name).with(field)
            }
            Request::Index { keyspace, request: IndexRequest::Drop { name } } => {
                Self::in_keyspace("drop index", keyspace).about(name)
            }
            Request::Backup {
                keyspace, request: BackupRequest::Begin { until_ms, .. }, ..
            } => {
                let until = crate::io::time::utc(*until_ms);
                Self::in_keyspace("begin restore", keyspace).with(&format!("until {until}"))
            }
            Request::Backup { keyspace, request: BackupRequest::End { .. }, .. } => {
                Self::in_keyspace("end restore", keyspace)
            }
            Request::Backup { keyspace, request: BackupRequest::Describe, .. } => {
                Self::in_keyspace("begin backup", keyspace)
            }
            Request::Standby(request) => of_standby(request)?,
            Request::BackupTaken { keyspaces, until_ms } => {
                let until = crate::io::time::utc(*until_ms);
                Self::new("note backup")
                    .with(&format!("keyspaces: {}, until {until}", keyspaces.len()))
            }
            Request::Group { group, request: GroupRequest::Commit { member: None, offsets } } => {
                of_offsets(offsets)?.about(group)
            }
            Request::Import { keyspace, request: ImportRequest::Begin { .. }, .. } => {
                Self::in_keyspace("begin import", keyspace)
            }
            Request::Import { keyspace, request: ImportRequest::End { .. }, .. } => {
                Self::in_keyspace("end import", keyspace)
            }
            Request::Group { group, request: GroupRequest::Delete } => {
                Self::new("delete group").about(group)
            }
            Request::Queue { keyspace, queue, request } => of_queue(keyspace, queue, request)?,
            Request::RequireLogins(true) => Self::new("require logins"),
            Request::RequireLogins(false) => Self::new("make logins optional"),
            Request::Ring(request) => of_ring(request)?,
            // Reads, and the steps between the acts above.
            Request::Index { .. } | Request::Backup { .. } | Request::Import { .. } => return None,
            // By its right, so that no later kind of request slips through.
            _ => match Need::of(request) {
                Need::In(Right::Write, GROUPS) => Self::in_keyspace("write", GROUPS),
                Need::In(Right::Admin, keyspace) => Self::in_keyspace("administer", keyspace),
                Need::Everywhere(Right::Admin) => Self::new("administer"),
                _ => return None,
            },
        })
    }
}

fn of_appended_user(appended: &KeyEvents) -> Option<Act> {
    let last = appended.events.last()?;
    Some(of_user(&appended.key, last.action, &last.payload))
}

/// A user is stored as a whole, so the act shows all that the user has afterwards.
fn of_user(name: &[u8], action: Action, payload: &[u8]) -> Act {
    let name = String::from_utf8_lossy(name);
    if action == Action::Delete {
        return Act::new("remove user").about(&name);
    }
    let readable = Some(payload).filter(|payload| payload.len() <= USER_BYTES_MAX);
    let user = readable.and_then(|payload| serde_json::from_slice::<User>(payload).ok());
    let detail = user.map_or_else(|| "too large or malformed".to_owned(), |user| describe(&user));
    Act::new("set user").about(&name).with(&detail)
}

fn describe(user: &User) -> String {
    let mut parts = Vec::new();
    if let Some(password) = &user.password {
        // The mark shows when the password changes. It comes from the salt, which is no secret.
        parts.push(format!("password #{:04x}", xxh3_64(&password.salt.0) >> 48));
    }
    for (keyspaces, rights) in &user.grants {
        let rights: Vec<String> = rights.iter().map(Right::to_string).collect();
        parts.push(format!("{keyspaces}: {}", rights.join(",")));
    }
    parts.extend(user.tokens.iter().map(|id| format!("token {id}")));
    if parts.is_empty() { "no rights".to_owned() } else { parts.join("; ") }
}

/// Offsets that are set from outside their group, as by a reset. `None` if there are none.
fn of_offsets(offsets: &[GroupOffset]) -> Option<Act> {
    let describe = |GroupOffset { keyspace, partition, offset, .. }: &GroupOffset| {
        format!("{}/{partition} to {offset}", bounded(keyspace, NAME_BYTES_MAX))
    };
    let shown: Vec<String> = offsets.iter().take(ITEMS_MAX).map(describe).collect();
    Some(Act::in_keyspace("set offsets", &offsets.first()?.keyspace).with(&shown.join(", ")))
}

fn of_contract(keyspace: &str, request: &ContractRequest) -> Option<Act> {
    let ContractRequest::Alter { schema, owner, is_forced, .. } = request else { return None };
    let name = match schema {
        SchemaChange::Keep => "set owner",
        SchemaChange::Set(_) => "set schema",
        SchemaChange::Remove => "remove schema",
    };
    let forced = is_forced.then(|| "forced".to_owned());
    let details: Vec<_> = forced
        .into_iter()
        .chain(owner.as_ref().map(|it| format!("owner: {}", it.as_str())))
        .collect();
    let act = Act::in_keyspace(name, keyspace);
    Some(if details.is_empty() { act } else { act.with(&details.join(", ")) })
}

fn of_step(keyspace: &str, step: KeyspaceStep) -> Act {
    let act = |name| Act::in_keyspace(name, keyspace);
    match step {
        KeyspaceStep::Undrop => act("undrop keyspace"),
        KeyspaceStep::Purge => act("purge keyspace"),
        KeyspaceStep::DeleteRecords { partition, before } => {
            act("delete records").with(&format!("partition {partition} before offset {before}"))
        }
        _ => act("alter keyspace").with(&format!("{step:?}")),
    }
}

/// `None` for a listing, and for the progress that a follower notes every few seconds.
fn of_standby(request: &StandbyRequest) -> Option<Act> {
    match request {
        StandbyRequest::Begin(from) => Some(Act::in_keyspace("begin standby", &from.name)),
        StandbyRequest::Enter(ids, phase) => {
            Some(Act::new("promote standbys").with(&format!("keyspaces: {}, {phase:?}", ids.len())))
        }
        StandbyRequest::List | StandbyRequest::Reached(_) => None,
    }
}

/// `None` for reads, and for what workers do with jobs.
fn of_queue(keyspace: &str, queue: &str, request: &QueueRequest) -> Option<Act> {
    let act = |name| Act::in_keyspace(name, keyspace).about(queue);
    let shown =
        |settings: &[QueueSetting]| format!("{:?}", &settings[..settings.len().min(ITEMS_MAX)]);
    Some(match request {
        QueueRequest::Create(settings) | QueueRequest::CreateFiltered(settings, _) => {
            act("create queue").with(&shown(settings))
        }
        QueueRequest::Alter(settings) => act("alter queue").with(&shown(settings)),
        QueueRequest::Drop => act("drop queue"),
        QueueRequest::Rewind { to_ms } => act("rewind queue").with(&crate::io::time::utc(*to_ms)),
        QueueRequest::RetryDead(places) | QueueRequest::ReviveDead(places) => {
            act("retry dead letters").with(&format!("letters: {}", places.len()))
        }
        QueueRequest::DropDead(places) => {
            act("drop dead letters").with(&format!("letters: {}", places.len()))
        }
        QueueRequest::RunNow(places) => {
            act("run jobs now").with(&format!("jobs: {}", places.len()))
        }
        QueueRequest::GiveUp(places) => {
            act("give up jobs").with(&format!("jobs: {}", places.len()))
        }
        QueueRequest::Describe
        | QueueRequest::ListJobs { .. }
        | QueueRequest::ListDue { .. }
        | QueueRequest::List
        | QueueRequest::Count
        | QueueRequest::Receive { .. }
        | QueueRequest::Settle(_)
        | QueueRequest::DeadLetters { .. } => return None,
    })
}

fn of_erasure(keyspace: &str, request: &EraseRequest) -> Act {
    let detail = match request {
        EraseRequest::Keys(keys) | EraseRequest::CountedKeys(keys) => {
            format!("keys: {}", keys.len())
        }
        EraseRequest::Prefix { prefix, .. } => format!("a prefix of {} bytes", prefix.len()),
        EraseRequest::Obsolete => "old entries of an index".to_owned(),
        EraseRequest::Restored(_) | EraseRequest::Inherit { .. } => {
            "earlier erasures, for a restore".to_owned()
        }
    };
    Act::in_keyspace("erase", keyspace).with(&detail)
}

fn of_ring(request: &RingRequest) -> Option<Act> {
    let detail = match request {
        RingRequest::Join { node, .. } => format!("join {}", node.0),
        RingRequest::Change { edit, dry_run: false, force, accept_loss } => {
            let force = if *force { ", forced" } else { "" };
            let loss = if *accept_loss { ", accepting loss" } else { "" };
            format!("{}{force}{loss}", describe_edit(edit))
        }
        RingRequest::Throttle { bytes_per_second: Some(rate) } => {
            format!("throttle to {rate} bytes a second")
        }
        RingRequest::Throttle { bytes_per_second: None } => "throttle off".to_owned(),
        RingRequest::Recover { keep, dry_run: false } => format!("recover with {}", ids(keep)),
        _ => return None,
    };
    Some(Act::new("change ring").with(&detail))
}

fn describe_edit(edit: &RingEdit) -> String {
    let as_dead = |is_dead: bool| if is_dead { " as dead" } else { "" };
    let name = |text: &str| bounded(text, NAME_BYTES_MAX);
    match edit {
        RingEdit::Add { nodes, replication } => {
            let replication = replication.map(|count| format!(", replication {count}"));
            format!("add {}{}", ids(nodes), replication.unwrap_or_default())
        }
        RingEdit::Remove { nodes, dead } => format!("remove {}{}", ids(nodes), as_dead(*dead)),
        RingEdit::Replace { old, new, dead } => {
            format!("replace {}{} by {}", old.0, as_dead(*dead), new.0)
        }
        RingEdit::Set { node, zone, weight } => {
            let zone = zone.as_ref().map(|zone| format!(", zone {}", name(zone)));
            let weight = weight.map(|weight| format!(", weight {weight}"));
            format!("set {}{}{}", node.0, zone.unwrap_or_default(), weight.unwrap_or_default())
        }
        RingEdit::Replication { keyspace, replication } => {
            format!("replication {replication} for {}", name(keyspace))
        }
        RingEdit::Rebalance => "rebalance".to_owned(),
        RingEdit::Cancel => "cancel".to_owned(),
    }
}

fn ids(nodes: &[WireNode]) -> String {
    let ids: Vec<String> = nodes.iter().take(ITEMS_MAX).map(|node| node.0.to_string()).collect();
    ids.join(" ")
}

#[cfg(test)]
mod tests {
    use starling_clock::NodeId;
    use starling_wire::{Blob, WireAttributes};

    use super::*;
    use crate::access::{Password, TokenDigest};

    fn put(keyspace: &str, key: &str, payload: Vec<u8>) -> Request {
        Request::Write {
            keyspace: keyspace.into(),
            key: key.as_bytes().to_vec().into(),
            action: Action::Put,
            attributes: WireAttributes::default(),
            payload: payload.into(),
            level: None,
            durability: None,
            condition: None,
        }
    }

    #[test]
    fn a_user_is_shown_with_its_rights_and_without_its_secrets() {
        let token = TokenDigest::of("token");
        let user = User {
            grants: [("orders*".to_owned(), [Right::Read, Right::Write].into())].into(),
            password: Some(Password::new("secret", [7; 16])),
            tokens: [token.clone()].into(),
        };
        let acts = Act::all_of(&put(USERS, "ann\n", serde_json::to_vec(&user).unwrap()));
        let mark = xxh3_64(&[7; 16]) >> 48;
        let detail = format!("password #{mark:04x}; orders*: read,write; token {token}");
        assert_eq!(acts, [Act::new("set user").about("ann\\n").with(&detail)]);

        let acts = Act::all_of(&put(USERS, "ann", b"a secret by mistake".to_vec()));
        assert_eq!(acts, [Act::new("set user").about("ann").with("too large or malformed")]);
    }

    #[test]
    fn keys_are_never_shown() {
        let key = Blob::from(b"ann@example.com".to_vec());
        let request = EraseRequest::Keys(vec![key].into());
        let acts = Act::all_of(&Request::Erase { keyspace: "people".into(), request });
        assert_eq!(acts, [Act::in_keyspace("erase", "people").with("keys: 1")]);
        assert!(Act::all_of(&put("people", "ann", Vec::new())).is_empty());
        let acts = Act::all_of(&put(GROUPS, "ann", Vec::new()));
        assert_eq!(acts, [Act::in_keyspace("write", GROUPS)]);
    }

    #[test]
    fn operators_of_a_queue_act_and_its_workers_do_not() {
        let acts = |request| {
            Act::all_of(&Request::Queue { keyspace: "orders".into(), queue: "a\n".into(), request })
        };
        let paused = Act::in_keyspace("alter queue", "orders").about("a\\n").with("[Paused(true)]");
        assert_eq!(acts(QueueRequest::Alter(vec![QueueSetting::Paused(true)].into())), [paused]);
        assert!(acts(QueueRequest::Receive { max: 1, wait_ms: 0 }).is_empty());
    }

    #[test]
    fn a_change_of_the_ring_is_an_act_and_its_dry_run_is_not() {
        let remove = |dry_run| {
            let edit = RingEdit::Remove { nodes: vec![WireNode(NodeId(3))].into(), dead: true };
            let change = RingRequest::Change { edit, dry_run, force: true, accept_loss: false };
            Act::all_of(&Request::Ring(change))
        };
        assert_eq!(remove(false), [Act::new("change ring").with("remove 3 as dead, forced")]);
        assert!(remove(true).is_empty());
    }
}
