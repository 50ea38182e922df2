//! `starling changes --node` and `--summary`: what nodes applied, from their own change logs.

use std::collections::BTreeMap;

use serde_json::{Map, json};
use starling_client::{
    ChangesCursor, ChangesFrom, Client, NodeChange, NodeChangesEvent, NodeId, Provenance,
};

use super::Failure;
use super::changes::{ChangesArgs, From};
use super::output::{Out, printable};
use starling_node::io::time::utc;
use starling_node::json;

/// A place in the change log of a node was given without the node.
pub(super) fn needs_node(cursor: ChangesCursor) -> Failure {
    let is_bare = cursor.log == ChangesCursor::CURRENT_LOG;
    let place = if is_bare { cursor.sequence.to_string() } else { cursor.to_string() };
    Failure::Usage(format!("{place} is a place in the change log of a node: name it by --node"))
}

/// Runs the command, for all nodes unless one is named.
pub(super) async fn run(client: &Client, out: Out, args: &ChangesArgs) -> Result<(), Failure> {
    let node = args.node.map(NodeId);
    let from = match &args.from() {
        From::Earliest => ChangesFrom::Oldest,
        From::Latest => ChangesFrom::Now,
        From::Node(cursor) if node.is_none() => return Err(needs_node(*cursor)),
        From::Node(cursor) => ChangesFrom::Cursor(*cursor),
        From::When(when) => ChangesFrom::Stamp(when.first().into()),
        From::Snapshot => {
            let problem = "the change log of a node has no snapshots: omit --node";
            return Err(Failure::Usage(problem.to_owned()));
        }
        From::Logs(_) => {
            let problem = "this cursor is not a place in the change log of a node: omit --node";
            return Err(Failure::Usage(problem.to_owned()));
        }
    };
    let mut changes = client.changes().from(from).follow(args.follow);
    changes = changes.prefix(args.prefix.clone());
    if let Some(keyspace) = args.keyspace() {
        changes = changes.keyspace(keyspace);
    }
    let left = args.limit.unwrap_or(u64::MAX);
    let mut printer = Printer { out, left, args, summary: BTreeMap::new() };
    'nodes: for node in node.map_or_else(|| client.nodes(), |node| vec![node]) {
        let mut changes = changes.clone().node(node);
        while let Some(event) = changes.next().await? {
            if !printer.print(event)? {
                break 'nodes;
            }
        }
    }
    printer.finish()
}

struct Printer<'a> {
    out: Out,
    left: u64,
    args: &'a ChangesArgs,
    summary: BTreeMap<&'static str, u64>,
}

impl Printer<'_> {
    /// Returns `false` after the last change that was requested.
    fn print(&mut self, event: NodeChangesEvent) -> Result<bool, Failure> {
        match event {
            NodeChangesEvent::Batch { node, changes, next, .. } => {
                for (at, change) in changes.iter().enumerate() {
                    // The records of a producer's batch share a sequence: no cursor may skip the rest.
                    let is_last =
                        changes.get(at + 1).is_none_or(|it| it.sequence != change.sequence);
                    let next =
                        ChangesCursor { sequence: change.sequence + u64::from(is_last), ..next };
                    self.change(node, change, next)?;
                    self.left -= 1;
                    if self.left == 0 {
                        return Ok(false);
                    }
                }
            }
            NodeChangesEvent::Gap { node, from, to } => self.gap(node, from, to)?,
            NodeChangesEvent::End { .. } => {}
        }
        Ok(true)
    }

    fn gap(&self, node: NodeId, from: ChangesCursor, to: ChangesCursor) -> Result<(), Failure> {
        let (reason, text) = if from.log == to.log {
            let (first, last) = (from.sequence, to.sequence.saturating_sub(1));
            ("retention", format!("changes {first} to {last} are past their retention"))
        } else {
            let text = format!(
                "{from} belongs to another log (another node's, or this node's before its disk was replaced); starting from the beginning of the current one"
            );
            ("another-log", text)
        };
        let (from, to) = (from.to_string(), to.to_string());
        let json = json!({ "node": node.0, "gap": { "from": from, "to": to, "reason": reason } });
        self.out.notice(&json, &format!("gap in the changes of node {node}: {text}"))
    }

    /// Prints a change. `next`: where to continue after it.
    fn change(
        &mut self,
        node: NodeId,
        change: &NodeChange,
        next: ChangesCursor,
    ) -> Result<(), Failure> {
        if self.args.summary {
            *self.summary.entry(provenance_name(change.provenance)).or_default() += 1;
            return Ok(());
        }
        let (keyspace, key, stamp) =
            (&change.keyspace, printable(&change.key), change.version.stamp);
        if self.args.ids {
            return self.out.raw(format!("{keyspace}\t{key}\t{stamp}\n").as_bytes());
        }
        let mut json = Map::new();
        json.insert("node".to_owned(), node.0.into());
        json.insert("sequence".to_owned(), change.sequence.into());
        json.insert("cursor".to_owned(), next.to_string().into());
        json.insert("keyspace".to_owned(), keyspace.as_str().into());
        json.insert("key".to_owned(), json::bytes(&change.key));
        json.insert("partition".to_owned(), change.partition.into());
        json.insert("provenance".to_owned(), provenance_name(change.provenance).into());
        let previous = change.previous.map(|stamp| stamp.to_string());
        json.insert("previous".to_owned(), previous.into());
        let again = change.again.map(|stamp| stamp.to_string());
        json.insert("again".to_owned(), again.into());
        json.extend(json::version(&change.version));
        self.out.value(&json.into(), || {
            let time = utc(stamp.time.physical_ms());
            let (way, action) = (provenance_name(change.provenance), change.version.action.name());
            let payload = printable(&change.version.payload);
            format!(
                "node {node} #{}  {time}  {way}  {action} {keyspace}/{key}  {payload}\n",
                change.sequence
            )
        })
    }

    fn finish(self) -> Result<(), Failure> {
        if self.args.summary {
            self.out.value(&json!(self.summary), || {
                let lines =
                    self.summary.iter().map(|(way, count)| format!("   {count:>8} by {way}\n"));
                lines.collect()
            })?;
        }
        Ok(())
    }
}

/// The name of a provenance.
pub(crate) fn provenance_name(provenance: Provenance) -> &'static str {
    match provenance {
        Provenance::Write => "write",
        Provenance::Hint => "hint",
        Provenance::ReadRepair => "read-repair",
        Provenance::AntiEntropy => "anti-entropy",
        Provenance::Transfer => "transfer",
        Provenance::Expiry => "expiry",
        Provenance::Log => "log",
        Provenance::Forgotten => "forgotten",
    }
}
