//! A standby in a new cluster follows the backups, and is promoted.

use super::super::cluster::Cluster;
use super::super::failure::Outcome;
use super::super::run::Life;

impl Life<'_> {
    /// A planned move as in `docs/moving.md`, or else a failover as in `docs/standby.md`.
    pub(super) async fn switch_over(&mut self, is_planned: bool) -> Outcome {
        let target = self.cluster.backups();
        let standby = Cluster::start(self.settings)?;
        standby.wait_until_well().await?;
        standby.run(&["status", "--wait-format", "6"]).await?;
        for _ in 0..2 {
            self.back_up().await?;
            standby.run(&["backup", "follow", &target, "--once"]).await?;
            self.work_between_backups().await?;
        }
        self.tell_shop(&["mark"]).await?;
        if is_planned {
            for (_, keyspace) in self.access.client.keyspace_definitions().await? {
                let name = keyspace.settings().name.as_str();
                if !name.starts_with('_') {
                    self.cluster.run(&["keyspace", "alter", name, "--read-only"]).await?;
                }
            }
        }
        self.back_up().await?;
        let keys = self.scratch_keys().await?;
        if !is_planned {
            // The failover loses these orders, and their customers repeat them.
            self.tell_shop(&["trade"]).await?;
            self.spaces.iter_mut().for_each(|space| space.has_failed_over = true);
        }
        self.go_to(standby).await?;
        self.cluster.run(&["backup", "promote", &target]).await?;
        self.go_on_restored(&keys).await
    }
}
