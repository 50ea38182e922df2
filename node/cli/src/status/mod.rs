//! `starling status`: asks the nodes for their state, waits for a condition, and judges their health.

mod table;
mod text;

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::{Args, ValueEnum};
use starling_client::{Client, ClientError, ErrorKind, Liveness, NodeId, NodeStatus};
use starling_node::io::time::{Clock, wall_s};
use starling_node::status::{DELAY_MS_MAX, Seen, json, pending_hints, ring_status};
use starling_node::units::duration_text;
use starling_wire::{DiskStage, MemberInfo};

use super::client::ConnectArgs;
use super::output::{Out, printable};
use super::{Failure, exit, release};

/// Interval between checks of an awaited condition.
const POLL: Duration = Duration::from_millis(100);

/// `starling status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Show only this node.
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Wait until this many nodes answer and see each other as alive.
    #[arg(long, value_name = "NODES")]
    wait_alive: Option<usize>,
    /// Wait until every reachable node sees this many other nodes as dead.
    #[arg(long, value_name = "NODES")]
    wait_dead: Option<usize>,
    /// Wait until no reachable node holds hints: writes that it still has to deliver to another
    /// node.
    #[arg(long)]
    wait_hints: bool,
    /// Wait until every reachable node has all its data: its answers count in reads, and its logs
    /// lack no records.
    #[arg(long)]
    wait_complete: bool,
    /// Wait until the change stream has caught up at every reachable node.
    #[arg(long)]
    wait_changes: bool,
    /// Wait until all members use this data format, or a later one.
    #[arg(long, value_name = "FORMAT")]
    wait_format: Option<u32>,
    /// How to show the nodes without --json [default: table on a terminal, otherwise lines].
    #[arg(long, ignore_case = true)]
    style: Option<Style>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Style {
    /// A table that fits 100 columns, with warnings below it.
    Table,
    /// One long line for each node, for scripts.
    Lines,
}

impl StatusArgs {
    /// Whether it waits for something, including the first node that answers.
    pub fn waits(&self) -> bool {
        self.wait_alive.is_some()
            || self.wait_dead.is_some()
            || self.wait_hints
            || self.wait_complete
            || self.wait_changes
            || self.wait_format.is_some()
    }

    fn is_met(&self, seen: &Seen) -> Result<(), String> {
        let Seen { members, statuses, releases, .. } = seen;
        if let Some(format) = self.wait_format {
            if let Some(silent) = members.iter().find(|it| !releases.contains_key(&it.node.0)) {
                return Err(format!("node {} does not answer", silent.node.0));
            }
            if let Some(reasons) = release::held_back(releases, format) {
                return Err(format!("data format {format} is not in use: {reasons}"));
            }
        }
        if self.waits() && statuses.is_empty() {
            return Err("no node answers".to_owned());
        }
        let members = |status: &NodeStatus, wanted: Liveness| {
            status.members.iter().filter(|member| member.liveness == wanted).count()
        };
        if let Some(wanted) = self.wait_alive {
            let ready =
                statuses.iter().filter(|status| members(status, Liveness::Alive) >= wanted).count();
            if ready < wanted {
                return Err(format!("{ready} nodes see {wanted} alive"));
            }
        }
        if let Some(wanted) = self.wait_dead
            && let Some(status) =
                statuses.iter().find(|status| members(status, Liveness::Dead) < wanted)
        {
            return Err(format!("node {} does not see {wanted} dead yet", status.node.0));
        }
        let is_overdue = |status: &&NodeStatus| seen.is_overdue(status.node.0);
        let needs_disks = self.wait_complete || self.wait_hints;
        if let Some(status) = statuses.iter().find(is_overdue).filter(|_| needs_disks) {
            return Err(format!("the disk of node {} does not answer", status.node.0));
        }
        let is_behind = |status: &&NodeStatus| status.disk.stage != DiskStage::Complete;
        if let Some(status) = statuses.iter().find(is_behind).filter(|_| self.wait_complete) {
            return Err(format!("node {} is {}", status.node.0, seen.disk_text(status)));
        }
        let is_delayed = |status: &&NodeStatus| DELAY_MS_MAX < status.log_delay_ms;
        if let Some(status) = statuses.iter().find(is_delayed).filter(|_| self.wait_changes) {
            return Err(format!("the change stream of node {} is behind", status.node.0));
        }
        match statuses.iter().map(pending_hints).fold(0, u64::saturating_add) {
            pending @ 1.. if self.wait_hints => {
                Err(format!("{pending} hints are still undelivered"))
            }
            _ => Ok(()),
        }
    }
}

/// Connects; while no node answers, retries until the timeout.
///
/// # Errors
/// The error of the last attempt.
pub(super) async fn connect_with_retries(connect: &ConnectArgs) -> Result<Client, Failure> {
    let clock = Clock::start();
    let has_time = || Duration::from_micros(clock.mono().0) < connect.timeout;
    let may_pass = |error: &Failure| !matches!(error.exit_code(), exit::TLS | exit::CHANGE_REQUEST);
    loop {
        match connect.connect().await {
            Err(error) if may_pass(&error) && has_time() => tokio::time::sleep(POLL).await,
            connected => return connected,
        }
    }
}

/// Runs `status`.
pub(super) async fn status(
    client: &Client,
    out: Out,
    args: StatusArgs,
    timeout: Duration,
) -> Result<(), Failure> {
    let clock = Clock::start();
    loop {
        let looked = look(client, &args).await;
        let met = match &looked {
            Err(Failure::Client(error))
                if args.waits() && error.kind() != ErrorKind::ChangeRequest =>
            {
                Err(error.to_string())
            }
            Err(_) => Ok(()),
            Ok(seen) => args.is_met(seen),
        };
        match met {
            Ok(()) => {
                let seen = looked?.complete(client).await;
                print(out, args.style, &seen)?;
                return match trouble(&seen, wall_s()) {
                    Some(trouble) if !args.waits() => Err(Failure::Unhealthy(trouble)),
                    _ => Ok(()),
                };
            }
            Err(mut missing) if Duration::from_micros(clock.mono().0) >= timeout => {
                if let Ok(seen) = looked
                    && args.wait_complete
                {
                    // Only the usage tells which logs lack records.
                    missing = args.is_met(&seen.with_usage(client).await).err().unwrap_or(missing);
                }
                let timeout = duration_text(timeout);
                return Err(Failure::Waited(format!("waited {timeout}, and {missing}")));
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}

async fn look(client: &Client, args: &StatusArgs) -> Result<Seen, Failure> {
    let topology = client.topology().await?;
    let only = args.node.map(NodeId);
    let is_wanted = |member: &&MemberInfo| only.is_none_or(|only| member.node.0 == only);
    let members: Vec<MemberInfo> = topology.members.iter().filter(is_wanted).cloned().collect();
    if let Some(only) = only.filter(|_| members.is_empty()) {
        if ring_status(client, &topology).await.is_some_and(|ring| ring.member(only).is_some()) {
            let what = format!("node {only} stores no data: see `starling ring status`");
            return Err(Failure::Incomplete(what));
        }
        return Err(ClientError::UnknownNode(only).into());
    }
    Ok(Seen::ask(client, topology, members).await)
}

/// What is wrong with the members, if anything.
fn trouble(seen: &Seen, now_s: u64) -> Option<String> {
    let serious = seen.findings(now_s).into_iter().filter(|finding| finding.is_serious);
    let problems = serious.map(|finding| printable(finding.problem.as_bytes()));
    problems.reduce(|all, problem| format!("{all}, {problem}"))
}

fn print(out: Out, style: Option<Style>, seen: &Seen) -> Result<(), Failure> {
    let default = if io::stdout().is_terminal() { Style::Table } else { Style::Lines };
    out.value(&json::render(seen, wall_s()), || match style.unwrap_or(default) {
        Style::Table => table::render(seen),
        Style::Lines => text::render(seen),
    })
}
