//! Restores what the system's keyspaces had: the offsets of groups, queues, the settings of topics, and
//! users.
//!
//! The cluster may have groups and users of its own, and offsets name the ids of keyspaces, which are
//! new. So these are written as clients write them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::try_join_all;
use starling_client::{Client, ClientError, GroupOffset, GroupRefusal, KeyspaceSettings, Stamp};
use starling_core::groups::records::{self, NO_OFFSET};
use starling_core::keyspaces::{GROUPS, KeyspaceSpec, USERS};
use starling_core::queues::growth::{open_offsets, records_after_growth};
use starling_core::queues::records::{holds_settings, restored_key};
use starling_core::transactions::status::StatusKey;
use starling_event::Action;
use starling_node::io::time::utc;

use super::batches;
use super::finish::{Plan, Replaced};
use super::partition::is_stale_put;
use super::point::Point;
use super::transactions::kept_status;
use crate::Failure;
use crate::output::{Out, printable};

/// Offsets in one commit.
const OFFSETS_MAX: usize = 1024;
/// Keys of queues that are written at a time.
const WRITES_MAX: usize = 64;

/// Keys and their values.
pub(super) type Values = BTreeMap<Bytes, Bytes>;

/// Reads what the keyspace of the groups had at each restored time, and the users.
pub(super) async fn read(
    out: Out,
    points: &[Point<'_>],
) -> Result<(Vec<(u64, Values)>, Values), Failure> {
    let (mut groups, mut users) = (Vec::new(), Values::new());
    for point in points {
        if point.keyspace.name == GROUPS {
            groups.push((point.at_ms, values(out, point).await?));
        } else if point.keyspace.name == USERS {
            users = values(out, point).await?;
        }
    }
    Ok((groups, users))
}

/// What a keyspace had at the time of the restore.
async fn values(out: Out, point: &Point<'_>) -> Result<Values, Failure> {
    let keyspace = &point.keyspace;
    if point.at_ms < keyspace.since_ms {
        let what = if keyspace.name == GROUPS { "queues and offsets of groups" } else { "users" };
        out.complain(&format!(
            "the {what} are left out: the backup has them from {} on",
            utc(keyspace.since_ms)
        ));
        return Ok(Values::new());
    }
    let mut newest: BTreeMap<Bytes, (Stamp, Option<Bytes>)> = BTreeMap::new();
    for block in point.partitions.values().flat_map(|it| it.older.iter().chain(&it.log)) {
        for (row, marks) in point.series.events(block).await? {
            let (stamp, action) = (row.version.stamp.0, row.version.action);
            let is_newer = newest.get(&row.key.0).is_none_or(|(known, _)| *known < stamp);
            if is_newer && stamp.time.physical_ms() <= point.at_ms && !is_stale_put(action, marks) {
                // Copied, because they are small parts of a block.
                let value =
                    (action == Action::Put).then(|| Bytes::copy_from_slice(&row.version.payload));
                let status = StatusKey::decode(&row.key);
                let value = match status {
                    Some(key) => value.and_then(|value| kept_status(key, &value, stamp)),
                    None => value,
                };
                // Nodes write statuses conditionally, so no older version of one comes later.
                if status.is_some() && value.is_none() {
                    newest.remove(&row.key.0);
                } else {
                    newest.insert(Bytes::copy_from_slice(&row.key), (stamp, value));
                }
            }
        }
    }
    Ok(newest.into_iter().filter_map(|(key, (_, value))| Some((key, value?))).collect())
}

/// Lets the groups go on in the restored keyspaces where they were; returns their names.
pub(super) async fn restore_groups(
    client: &Client,
    out: Out,
    values: &Values,
    keyspaces: &[&Plan<'_>],
) -> Result<BTreeSet<String>, Failure> {
    for Plan { point, restore, .. } in keyspaces {
        if let Some(settings) = values.get(&records::topic_key(point.keyspace.id.0)) {
            client.create_keyspace(records::keyspace()).await?;
            client.keyspace(GROUPS).put(records::topic_key(restore.id()), settings.clone()).await?;
        }
    }
    // A group of a keyspace that is replaced would be left with the offsets of the old one.
    let is_replacing =
        keyspaces.iter().any(|it| matches!(it.replaces, Some(Replaced::ReadOnly(_))));
    let groups = offsets(values, keyspaces);
    let mut restored: BTreeSet<String> = groups.keys().cloned().collect();
    // The offsets of the new partitions are committed first, for all groups. If a group has a member,
    // nothing has been overwritten yet, so the growth can be repeated or given up. Once a group has
    // these offsets, nodes refuse its joins.
    let added = groups.iter().map(|(group, [added, _])| (group, added));
    let overwritten = groups.iter().map(|(group, [_, overwritten])| (group, overwritten));
    for (group, offsets) in added.chain(overwritten) {
        for offsets in offsets.chunks(OFFSETS_MAX) {
            if !restored.contains(group) {
                break;
            }
            match client.group(group.as_str()).commit(offsets.to_vec()).await {
                Err(ClientError::Group { refusal: GroupRefusal::NotEmpty, .. }) if is_replacing => {
                    return Err(Failure::Usage(format!(
                        "group {} has members: stop them, and run the command again",
                        printable(group.as_bytes())
                    )));
                }
                Err(error @ ClientError::Group { refusal: GroupRefusal::NotEmpty, .. }) => {
                    out.complain(&format!("its offsets are left out, because {error}"));
                    restored.remove(group);
                }
                committed => committed?,
            }
        }
    }
    Ok(restored)
}

/// By group, its offsets in the restored keyspaces: those of the partitions that a growth adds, and the
/// others.
fn offsets(values: &Values, keyspaces: &[&Plan<'_>]) -> BTreeMap<String, [Vec<GroupOffset>; 2]> {
    let stored = values.iter().filter(|(key, _)| key.starts_with(b"offset/"));
    let mut stored: Vec<_> =
        stored.filter_map(|(_, value)| records::decode_offset(value)).collect();
    // That of the greatest term holds.
    stored.sort_by_key(|(_, term, _)| *term);
    let by_place = |(group, _, it): (String, u64, GroupOffset)| {
        ((group, it.keyspace.clone(), it.partition), it)
    };
    let mut groups: BTreeMap<String, [Vec<GroupOffset>; 2]> = BTreeMap::new();
    for ((group, ..), then) in stored.into_iter().map(by_place).collect::<BTreeMap<_, _>>() {
        let found = keyspaces.iter().find(|it| it.point.keyspace.id.0 == then.id);
        let Some(plan @ Plan { point, name, restore, ends, .. }) = found else { continue };
        // A topic of envelopes has a suffix.
        let suffix = then.keyspace.strip_prefix(point.keyspace.name.as_str()).unwrap_or_default();
        let keyspace = format!("{name}{suffix}").into();
        if let Some(&end) = ends.get(&then.partition).filter(|_| then.offset != NO_OFFSET) {
            let now =
                GroupOffset { keyspace, id: restore.id(), offset: then.offset.min(end), ..then };
            let [added, overwritten] = groups.entry(group).or_default();
            let children = plan.children(now.partition).skip(1);
            added.extend(children.map(|partition| GroupOffset { partition, ..now.clone() }));
            overwritten.push(now);
        }
    }
    groups
}

/// Gives the restored keyspaces their queues, with the state and the dead letters that those had.
/// Returns how many queues there are.
pub(super) async fn restore_queues(
    client: &Client,
    values: &Values,
    keyspaces: &[&Plan<'_>],
) -> Result<u64, Failure> {
    let mut settings = Vec::new();
    let mut state = Vec::new();
    for Plan { point, restore, grown, .. } in keyspaces {
        let former = point.keyspace.id.0;
        let split = match grown {
            Some(grown) => Some(split_queues(values, point, grown).await?),
            None => None,
        };
        for (key, value) in split.as_ref().unwrap_or(values) {
            if let Some(key) = restored_key(key, former, restore.id()) {
                let kind = if holds_settings(&key) { &mut settings } else { &mut state };
                kind.push((key, value.clone()));
            }
        }
    }
    if settings.is_empty() {
        return Ok(0);
    }
    client.create_keyspace(records::keyspace()).await?;
    let stored = client.keyspace(GROUPS);
    // A queue exists from the moment that it has settings, so its state must be back by then.
    for batch in state.chunks(WRITES_MAX).chain(settings.chunks(WRITES_MAX)) {
        let puts = batch.iter().map(|(key, value)| stored.put(key.clone(), value.clone()).send());
        try_join_all(puts).await?;
    }
    Ok(settings.len() as u64)
}

/// The records of a keyspace's queues once it has more partitions. Each unfinished job goes with its key.
async fn split_queues(
    values: &Values,
    point: &Point<'_>,
    grown: &KeyspaceSpec,
) -> Result<Values, Failure> {
    let former = point.keyspace.id.0;
    let mut heirs = BTreeMap::new();
    for (&parent, contents) in &point.partitions {
        let open = open_offsets(values, former, parent);
        for block in &contents.log {
            let Some((mut offset, end)) = block.first.zip(block.end()) else { continue };
            if open.range(offset..end).next().is_none() {
                continue;
            }
            for (row, _) in point.series.events(block).await? {
                if open.contains(&offset) && !batches::is_hole(&row.version) {
                    heirs.insert((parent, offset), grown.partition_of(&row.key));
                }
                offset += batches::span(&row.version);
            }
        }
    }
    Ok(records_after_growth(values, (former, point.keyspace.partitions), grown, &heirs))
}

/// Adds the users that the cluster does not have; returns how many.
pub(super) async fn restore_users(
    client: &Client,
    out: Out,
    values: Values,
) -> Result<u64, Failure> {
    if !values.is_empty() && client.keyspace_definition(USERS).await?.is_none() {
        let settings = KeyspaceSettings { name: USERS.into(), ..KeyspaceSettings::default() };
        client.create_keyspace(settings).await?;
    }
    let (users, mut restored) = (client.keyspace(USERS), 0);
    for (name, user) in values {
        match users.put(name.clone(), user.clone()).if_absent().await {
            Ok(_) => restored += 1,
            Err(ClientError::Conflict { .. }) => {
                if users.get(name.clone()).await?.is_some_and(|known| known.payload != user) {
                    out.complain(&format!("user {} exists, and stays as it is", printable(&name)));
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(restored)
}
