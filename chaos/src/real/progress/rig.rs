//! [`Rig`]: one cluster, which goes through each fault in turn.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join;
use starling_client::{Client, ClientConfig, NodeId};
use starling_sim::check::{Guarantee, Violation};
use tokio::time::{sleep, timeout};

use super::clients::{Clients, Listeners, create_keyspaces};
use super::kind::{Kind, ROUNDS};
use super::probes::Probes;
use super::{Fault, Outcome, ProgressSettings, http};
use crate::processes::{HARNESS_TIMEOUT, HarnessError, ProcessCluster, free_addresses};
use crate::real::cluster::Cluster;
use crate::real::proxy::Proxy;
use crate::real::recorder::Recorder;
use crate::real::run::{client_error, wait_until_well};
use crate::real::time::{Clock, micros};
use crate::real::{kafka, nemesis, workers};

const NODES: u16 = 3;
/// How long the clients work before a fault, so that it finds requests in flight.
const CALM: Duration = Duration::from_millis(300);
/// Requests begin for this much longer than the bound of the fault.
const MARGIN: Duration = Duration::from_millis(500);
/// How long they begin after the fault, since the node's return has a bound too.
const AFTERMATH: Duration = Duration::from_millis(1_500);
/// G26 gives more time to a node that was slow this recently, so no fault hits such a node.
const REST: Duration = Duration::from_secs(15);
/// Pause between two checks of whether a node is ready.
const POLL: Duration = Duration::from_millis(50);

/// See the module documentation.
pub(super) struct Rig<'a> {
    settings: &'a ProgressSettings,
    cluster: Cluster,
    clock: Clock,
    listeners: Vec<Listeners>,
    outcome: Outcome,
}

impl<'a> Rig<'a> {
    /// Starts the nodes, without waiting for them.
    pub(super) fn start(settings: &'a ProgressSettings) -> Result<Self, HarnessError> {
        // The seed is unused, since no link loses or reorders datagrams.
        let network = Proxy::start(&free_addresses(NODES)?, 0)?;
        network.set_round_trip(settings.round_trip);
        let processes =
            ProcessCluster::prepare_at(&network.places, "", settings.program.as_deref())?;
        let clock = Clock::start();
        let recorder = Rc::new(Recorder::new(clock, settings.narrate));
        let delays_syncs = settings.faults.iter().any(|fault| fault.is_of_disk());
        let kinds = delays_syncs.then_some(nemesis::Kind::Stall);
        let mut cluster = Cluster::new(processes, network, recorder, kinds.as_slice())?;
        let mut listeners = Vec::new();
        for (index, http) in workers::listen(&mut cluster)?.into_iter().enumerate() {
            let kafka = kafka::listen(&mut cluster.processes, index)?;
            listeners.push(Listeners { node: cluster.id(index), http, kafka });
            cluster.start(index)?;
        }
        Ok(Self { settings, cluster, clock, listeners, outcome: Outcome::default() })
    }

    pub(super) async fn run(mut self) -> Result<Outcome, HarnessError> {
        let ran = Box::pin(self.try_all()).await;
        if ran.is_err() || self.settings.keep || !self.outcome.violations.is_empty() {
            self.cluster.processes.keep_files();
            self.outcome.files = Some(self.cluster.processes.path().to_owned());
        }
        match ran {
            Ok(()) => Ok(self.outcome),
            Err(error) => {
                let files = self.cluster.processes.path().display();
                self.cluster.recorder.say(&format!("data and logs: {files}"));
                Err(error)
            }
        }
    }

    async fn try_all(&mut self) -> Result<(), HarnessError> {
        let settings = self.settings;
        let mut config = self.cluster.client_config()?;
        config.request_timeout = HARNESS_TIMEOUT;
        let client =
            Client::connect(config.clone()).await.map_err(client_error("first connection"))?;
        let nodes: Vec<NodeId> = self.listeners.iter().map(|it| it.node).collect();
        wait_until_well(&client, &nodes).await?;
        create_keyspaces(&client).await.map_err(client_error("the keyspaces"))?;

        let rounds = ROUNDS.map(|_| Cell::new(0));
        let mut rested_at_us = vec![0; nodes.len()];
        for (turn, &fault) in settings.faults.iter().enumerate() {
            let victim = turn % nodes.len();
            self.clock.until(rested_at_us[victim]).await;
            wait_until_well(&client, &nodes).await?;
            let clients = Box::pin(self.connect(config.clone(), victim)).await?;
            let probes = Probes { clients, clock: self.clock, rounds: &rounds };
            probes.warm_up().await?;
            Box::pin(self.try_one(fault, victim, &probes)).await?;
            rested_at_us[victim] = self.clock.now_us() + micros(REST);
        }
        Ok(())
    }

    /// New clients, which have not learned from earlier faults to avoid a node.
    async fn connect(&self, config: ClientConfig, victim: usize) -> Result<Clients, HarnessError> {
        let mut sound = self.listeners.clone();
        sound.remove(victim);
        Clients::connect(config, sound).await.map_err(client_error("the clients' connection"))
    }

    /// Brings a fault about, lets it last, and ends it, while the clients work.
    async fn try_one(
        &mut self,
        fault: Fault,
        victim: usize,
        probes: &Probes<'_>,
    ) -> Result<(), HarnessError> {
        let round_trip = self.settings.round_trip;
        let note = format!("node {}: {fault}; round trip {round_trip:?}", self.cluster.id(victim));
        self.cluster.recorder.say(&note);
        self.outcome.begin(fault);
        let bound = fault.bound(round_trip);
        let times = self.settings.bounds_times;
        let failover = |kind: Kind| if fault.silences() { kind.failover() } else { Duration::ZERO };
        let during = |kind: Kind| times * (bound + failover(kind));
        let beginning = async {
            sleep(CALM).await;
            fault.begin(&mut self.cluster, victim)
        };
        let (waits, begun) = join(probes.work(CALM + bound + MARGIN, &during), beginning).await;
        begun?;
        self.outcome.judge(waits, self.clock.now_us(), &note);
        if fault == Fault::StalledDisk {
            self.expect_readiness(victim, 503, times * bound, &note).await;
        }

        self.cluster.heal()?;
        let note = format!("{note}; after the fault has ended");
        let waits = probes.work(AFTERMATH, &|_| times * Fault::bound_of_return(round_trip)).await;
        self.outcome.judge(waits, self.clock.now_us(), &note);
        self.expect_readiness(victim, 200, HARNESS_TIMEOUT, &note).await;
        Ok(())
    }

    /// Records a violation unless `/health/ready` of a node answers with this status in time.
    async fn expect_readiness(&mut self, index: usize, status: u16, within: Duration, note: &str) {
        let Listeners { node, http: address, .. } = self.listeners[index];
        let mut last = "no answer".to_owned();
        let asking = async {
            loop {
                last = match http::ask(address, "GET /health/ready", "").await {
                    Ok(answer) if answer.status == status => return,
                    Ok(answer) => format!("{}: {}", answer.status, answer.body.trim()),
                    Err(error) => error.to_string(),
                };
                sleep(POLL).await;
            }
        };
        if timeout(within, asking).await.is_err() {
            self.outcome.violations.push(Violation {
                guarantee: Guarantee::Progress,
                at_us: self.clock.now_us(),
                what: format!("/health/ready of node {node} has not said {status} in {within:?}"),
                evidence: vec![note.to_owned(), last],
            });
        }
    }
}
