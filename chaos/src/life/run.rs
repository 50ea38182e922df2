//! [`Life`]: one run, from the first start to the last check.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join_all;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::bank::Bank;
use super::cluster::{Access, Cluster};
use super::consumers::draw_turns;
use super::failure::{Failure, Outcome, Problem};
use super::model::Space;
use super::settings::{Settings, name};
use super::shop::Shop;
use super::wait::insist;
use super::{Step, files, judge};
use crate::processes::{HarnessError, io_error};
use crate::real::run::interrupted;
use crate::real::time::Clock;

/// The tellers begin this long before a step, so that its first fault meets transactions.
const TELLERS_LEAD: Duration = Duration::from_millis(40);

/// A run in progress.
pub(super) struct Life<'a> {
    pub(super) settings: &'a Settings,
    pub(super) random: ChaCha8Rng,
    pub(super) cluster: &'a mut Cluster,
    /// The clusters before restores, for their logs and backups.
    pub(super) retired: &'a mut Vec<Cluster>,
    pub(super) access: Access,
    pub(super) spaces: Vec<Space>,
    /// Keyspaces that wait for an undrop.
    pub(super) dropped: Vec<Space>,
    /// `None` if the run has no client for Python.
    pub(super) shop: Option<Shop>,
}

/// Takes a cluster through the steps, and judges it after each.
///
/// # Errors
/// The first [`Failure`]. The nodes' data and logs are then kept, and `narrate` is told where.
pub fn run(settings: &Settings) -> Result<(), Failure> {
    let mut begun = 0;
    host(settings, &mut begun).map_err(|problem| {
        let step = settings.steps[..begun].last().map_or("start".to_owned(), name);
        Failure {
            moment: format!("seed {}, step {begun} ({step})", settings.seed),
            problem: Box::new(problem),
            replay: settings.replay(begun.max(1)),
        }
    })
}

/// Owns the clusters, so that they end however the life does. Counts steps in `begun`.
fn host(settings: &Settings, begun: &mut usize) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(io_error("runtime"))?;
    let (mut cluster, mut retired) = (Cluster::start(settings)?, Vec::new());
    let living = Box::pin(async {
        let mut life = Life {
            settings,
            random: ChaCha8Rng::seed_from_u64(settings.seed),
            access: cluster.connect(Clock::start()).await?,
            // The directory of the first cluster lasts as long as the life.
            shop: Shop::install(settings, cluster.processes.path())?,
            cluster: &mut cluster,
            retired: &mut retired,
            spaces: Vec::new(),
            dropped: Vec::new(),
        };
        life.create_missing().await?;
        let mut bank = Bank::open(&life.access.client, settings.seed).await?;
        if life.shop.is_none() {
            life.say("the shop is left out: it needs --python");
        }
        life.tell_shop(&["open"]).await?;
        for step in &settings.steps {
            *begun += 1;
            life.say(&format!("step {begun}: {}", name(step)));
            Box::pin(life.take_beside(*step, &mut bank)).await?;
            Box::pin(life.check(&mut bank, *begun == settings.steps.len())).await?;
        }
        Ok::<_, Problem>(())
    });
    let lived = runtime.block_on(async {
        tokio::select! {
            lived = living => Ok(lived),
            () = interrupted() => Err(HarnessError::Machine("interrupted".to_owned())),
        }
    })?;
    // A node that has failed explains what its clients saw.
    let lived = match (lived, cluster.check_processes()) {
        (Err(problem), Err(cause)) => Err(problem.at(&cause.to_string())),
        (lived, checked) => lived.and(checked),
    };
    if lived.is_err() || settings.keep {
        for Cluster { processes, .. } in retired.iter_mut().chain([&mut cluster]) {
            processes.keep_files();
            (settings.narrate)(&format!("data and logs: {}", processes.path().display()));
        }
    }
    lived
}

impl Life<'_> {
    pub(super) fn say(&self, line: &str) {
        let tenths = self.access.clock.now_us() / 100_000;
        (self.settings.narrate)(&format!("{:4}.{} s  {line}", tenths / 10, tenths % 10));
    }

    /// Lets the shop take these actions, if there is one. Returns what one replica may keep for it.
    pub(super) async fn tell_shop(&self, actions: &[&str]) -> Outcome<usize> {
        match &self.shop {
            Some(shop) => shop.act(&self.access, actions).await,
            None => Ok(0),
        }
    }

    /// Takes a step while the bank and the shop trade.
    async fn take_beside(&mut self, step: Step, bank: &mut Bank) -> Outcome {
        bank.has_holes |= matches!(step, Step::Grow | Step::Failover);
        // These steps replace the cluster, and with it the tellers' client.
        if matches!(step, Step::Restore | Step::Lose | Step::Move | Step::Failover) {
            bank.mark_past_unrestorable();
            return self.take(step).await;
        }
        let (client, is_over) = (self.access.client.clone(), Cell::new(false));
        let shop = self.shop.clone();
        let access = self.access.clone();
        let shopping = async {
            match &shop {
                Some(shop) => shop.accompany(&access, step).await,
                None => Ok(()),
            }
        };
        let taking = async {
            tokio::time::sleep(TELLERS_LEAD).await;
            Box::pin(self.take(step)).await.map(|()| is_over.set(true))
        };
        tokio::try_join!(
            taking,
            Box::pin(bank.trade(&client, step, &is_over)),
            Box::pin(shopping)
        )?;
        if matches!(step, Step::Backup | Step::Prune) {
            bank.drill(self.cluster, &client, None).await?;
            if bank.has_holes {
                // The step may have taken a whole backup. If logs have holes, that backup cannot restore
                // earlier times, so the drill needs transfers that come after it.
                bank.mark_past_unrestorable();
                is_over.set(false);
                let ending = async {
                    tokio::time::sleep(TELLERS_LEAD).await;
                    is_over.set(true);
                };
                tokio::join!(Box::pin(bank.trade(&client, step, &is_over)), ending).0?;
            }
            self.back_up().await?;
            let at_ms = bank.draw_moment();
            bank.drill(self.cluster, &client, at_ms).await?;
        }
        Ok(())
    }

    /// Every log takes a write, everything is as in the model, and the operator is told that all
    /// is well.
    async fn check(&mut self, bank: &mut Bank, is_last: bool) -> Outcome {
        let seed = self.random.next_u64();
        let turns = draw_turns(&self.spaces, &self.settings.libraries, seed, is_last);
        try_join_all(self.spaces.iter_mut().zip(turns).map(async |(space, turn)| {
            space.touch(&self.access).await?;
            space.check(&self.access, &turn).await?;
            space.commit(&self.access).await
        }))
        .await?;
        bank.audit(&self.access).await?;
        let shop_bytes = self.tell_shop(&["check"]).await?;
        self.cluster.check_processes()?;
        insist("a good status", async || self.cluster.run(&["status"]).await).await?;
        // A node that has just healed may still lack its votes, and the next fault would stop its logs.
        self.cluster.wait_until_well().await?;
        let kept = self.spaces.iter().chain(&self.dropped).map(Space::kept_bytes);
        let kept = kept.sum::<usize>() + bank.kept_bytes() + shop_bytes;
        let used = insist("space to come back", async || {
            let dirs = self.cluster.members.iter().map(|&it| self.cluster.node(it).data_dir());
            let used: Vec<usize> = dirs.map(|dir| files::used(&dir)).collect();
            judge::disks(&used, kept, self.access.change_log_bytes).map(|()| used)
        })
        .await?;
        let used: Vec<usize> = used.iter().map(|bytes| bytes >> 20).collect();
        let writes: usize = self.spaces.iter().map(|space| space.records.len()).sum();
        self.say(&format!(
            "  ok: {writes} writes; MiB in the model {}, on the disks {used:?}",
            kept >> 20
        ));
        Ok(())
    }
}
