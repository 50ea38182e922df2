//! `starling-bench ring`: grows a cluster from one node to three and five, replaces a killed node
//! and shrinks to three, all under load, and measures what clients notice.
//!
//! Invariants:
//!
//! - The ring is changed by `scripts/cluster`, as an operator would.
//! - A run in which an acknowledged write is missing, or an offset has changed, yields no figures.

mod consumer;
mod figures;
mod nodes;
mod phases;
mod traffic;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use starling_client::{
    Client, ClientConfig, ClientError, Credentials, KeyspaceSettings, NodeId, RingPhase, TlsFiles,
};

use crate::load::now;
use consumer::Consumer;
use figures::{Figures, Moved};
use nodes::Nodes;
use traffic::Traffic;

const KEYSPACE: &str = "bench-ring";
/// How long to wait for the space of what has moved away.
const FREE_TIMEOUT: Duration = Duration::from_mins(3);
/// Bytes that a table takes for an event beside key and value, with room for uneven partitions.
const TABLE_OVERHEAD: f64 = 64.0;
/// Longer than a new node waits before it copies anything.
const ADMISSION: Duration = Duration::from_secs(6);
const POLL: Duration = Duration::from_millis(100);

/// `starling-bench ring`.
#[derive(Clone, Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct RingArgs {
    /// The script `scripts/cluster`.
    #[arg(long)]
    script: PathBuf,
    /// The directory of a new cluster of one node, which that script has started.
    #[arg(long, env = "STARLING_CLUSTER_DIR")]
    dir: PathBuf,
    /// Number of keys that are written before the ring changes.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    key_count: u64,
    /// Size of a value, in bytes.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..))]
    value_size: u16,
    /// Requests per second; half are puts of new keys, and half are gets.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(2..))]
    rate: u32,
    /// Duration of the load before and after each change, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
}

/// Why a run failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RingError {
    /// The certificates are unusable.
    #[error(transparent)]
    Tls(#[from] starling_client::TlsError),
    /// The cluster returned an error.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A file, a connection or a program failed.
    #[error("{0}: {1}")]
    Io(String, std::io::Error),
    /// Something is not as promised.
    #[error("{0}")]
    Wrong(String),
}

impl RingError {
    fn io(what: &str) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::Io(what.to_owned(), error)
    }
}

/// A change of the ring.
struct Step {
    title: &'static str,
    /// Arguments of `scripts/cluster`, one command after another.
    commands: &'static [&'static [&'static str]],
}

/// None of the nodes that clients were told about at first is left in the end.
const UNDER_LOAD: [Step; 5] = [
    Step { title: "1 to 3 nodes", commands: &[&["add", "-n", "2", "--replication", "3"]] },
    Step { title: "3 to 5 nodes", commands: &[&["add", "-n", "2"]] },
    Step { title: "killed node replaced", commands: &[&["kill", "2"], &["replace", "2"]] },
    Step { title: "5 to 4 nodes", commands: &[&["remove", "1"]] },
    Step { title: "4 to 3 nodes", commands: &[&["remove", "4"]] },
];
/// With three nodes the new one copies everything.
const IDLE: Step = Step { title: "idle node replaced", commands: &[&["replace", "3"]] };
/// Tells the phases once it is a member, as it stays. Until then node 1 does.
const WITNESS: NodeId = NodeId(5);

/// Runs all changes; returns a title and a figure in each line, with a tab between them.
pub(crate) async fn run(args: &RingArgs) -> Result<String, RingError> {
    let nodes = Nodes::new(args.script.clone(), args.dir.clone());
    let credentials = Credentials::from_files(&TlsFiles::of_client(&args.dir.join("tls")))?;
    let mut config = ClientConfig::new([nodes.address(NodeId(1))?], credentials);
    config.in_flight_max = traffic::WAITING_MAX;
    let client = Client::connect(config).await?;
    if client.nodes() != [NodeId(1)] {
        return Err(RingError::Wrong("the cluster must have one node".to_owned()));
    }
    let defaults = KeyspaceSettings::default();
    let settings = KeyspaceSettings { name: KEYSPACE.into(), replication: 1, ..defaults };
    client.create_keyspace(settings).await?;
    let partitions = client.homes(KEYSPACE).await?.len();
    let mut consumer = Consumer::start(&nodes.broker(NodeId(1))?, &args.dir, partitions).await?;
    let traffic = Arc::new(Traffic::new(client.keyspace(KEYSPACE), args));
    say(&format!("writing {} keys", args.key_count));
    traffic.fill().await?;
    consumer.wait_for(args.key_count).await?;

    let run = Run { args, nodes, client, traffic };
    let mut figures = Figures::default();
    let load = tokio::spawn(Arc::clone(&run.traffic).run(args.rate));
    let mut before = run.calm().await;
    for step in &UNDER_LOAD {
        let moved = run.change(step).await?;
        let after = run.calm().await;
        let p99 = |time: &Range<Instant>| run.traffic.p99(time);
        figures.add(step.title, &moved, p99(&moved.time), p99(&before).max(p99(&after)));
        before = after;
    }
    run.traffic.stop();
    load.await.expect("the load does not panic");
    let (moved, resumed) = run.change_unthrottled().await?;
    figures.add_idle(&moved, resumed);

    say("reading everything back");
    let written = run.traffic.read_back().await?;
    let consumed = consumer.check(&run.client.keyspace(KEYSPACE), &written).await?;
    let (requests, failures) = run.traffic.counts();
    run.client.close().await;
    Ok(figures.finish((requests, failures), written.len(), consumed))
}

struct Run<'a> {
    args: &'a RingArgs,
    nodes: Nodes,
    client: Client,
    traffic: Arc<Traffic>,
}

impl Run<'_> {
    /// Lets the load run without a change.
    async fn calm(&self) -> Range<Instant> {
        let began = now();
        tokio::time::sleep(Duration::from_secs(self.args.seconds)).await;
        began..now()
    }

    /// Makes the idle change; also returns when its learner was allowed to copy. It is held back at
    /// first, so that the time in which a new node is admitted does not count as copying.
    async fn change_unthrottled(&self) -> Result<(Moved, Instant), RingError> {
        let ring = self.client.ring();
        ring.throttle(Some(0)).await?;
        let resuming = async {
            while ring.status().await?.phase == RingPhase::Stable {
                tokio::time::sleep(POLL).await;
            }
            tokio::time::sleep(ADMISSION).await;
            let resumed = now();
            ring.throttle(None).await?;
            Ok(resumed)
        };
        tokio::try_join!(self.change(&IDLE), resuming)
    }

    /// Changes the ring, and waits for the space of what has moved away.
    async fn change(&self, step: &Step) -> Result<Moved, RingError> {
        say(step.title);
        let before = self.shares().await?;
        let copied_before = self.copied(&before).await?;
        let witness = if before.contains_key(&WITNESS) { WITNESS } else { NodeId(1) };
        let (address, events) = (self.nodes.address(witness)?, self.traffic.written());
        let commands = async {
            for command in step.commands {
                self.nodes.run(command).await?;
            }
            Ok(())
        };
        let phases = phases::watch(&address, commands).await?;
        let after = self.shares().await?;
        if self.client.homes(KEYSPACE).await?.iter().any(|homes| homes.len() != 3) {
            return Err(RingError::Wrong(format!("{}: there are not three replicas", step.title)));
        }
        let copied = self.copied(&after).await?;
        let more = |(node, bytes): (&NodeId, &f64)| bytes - copied_before.get(node).unwrap_or(&0.0);
        let gain = |(node, share): (&NodeId, &f64)| share - before.get(node).unwrap_or(&0.0);
        let gained: f64 = after.iter().map(gain).filter(|gain| *gain > 0.0).sum();
        let losers = after.iter().filter(|it| gain(*it) < 0.0).map(|(node, share)| (*node, *share));
        let freed = self.freed(&losers.collect::<Vec<_>>()).await?;
        Ok(Moved {
            bytes: copied.iter().map(more).sum(),
            bytes_min: gained * self.traffic.bytes_of(events),
            copying: phases.copying,
            joint: phases.joint,
            freed_after: freed.map(|at| at - phases.time.end),
            time: phases.time,
        })
    }

    /// The part of the keyspace's partitions that each node is a replica of.
    async fn shares(&self) -> Result<BTreeMap<NodeId, f64>, RingError> {
        let homes = self.client.homes(KEYSPACE).await?;
        let mut counts: BTreeMap<NodeId, u64> =
            self.client.nodes().into_iter().map(|node| (node, 0)).collect();
        homes.iter().flatten().for_each(|node| *counts.entry(*node).or_default() += 1);
        let all = figures::number(homes.len() as u64);
        Ok(counts.into_iter().map(|(node, count)| (node, figures::number(count) / all)).collect())
    }

    /// The bytes that each of these nodes has copied so far.
    async fn copied(&self, of: &BTreeMap<NodeId, f64>) -> Result<BTreeMap<NodeId, f64>, RingError> {
        let mut copied = BTreeMap::new();
        for &node in of.keys() {
            let metrics = nodes::metrics(&self.nodes.address(node)?).await?;
            copied.insert(node, nodes::metric(&metrics, "starling_ring_copied_bytes_total")?);
        }
        Ok(copied)
    }

    /// When the tables of these nodes were no larger than their shares of all events, or the wait
    /// ended; `None` if there are no nodes.
    async fn freed(&self, shares: &[(NodeId, f64)]) -> Result<Option<Instant>, RingError> {
        let began = now();
        let size = figures::number(traffic::KEY_SIZE as u64) + f64::from(self.args.value_size);
        for &(node, share) in shares {
            let limit =
                || share * figures::number(self.traffic.written()) * (size + TABLE_OVERHEAD);
            while limit() < figures::number(self.nodes.table_bytes(node)?) {
                if FREE_TIMEOUT < began.elapsed() {
                    say(&format!("gave up waiting: node {node} still holds what has moved away"));
                    return Ok(Some(now()));
                }
                tokio::time::sleep(POLL).await;
            }
        }
        Ok((!shares.is_empty()).then(now))
    }
}

/// Tells what the run is doing.
fn say(what: &str) {
    // Without standard error there is nobody to tell.
    let _ = writeln!(std::io::stderr().lock(), "  {what}");
}
