//! Erases keys of any keyspace, and enters that into the model.

use bytes::Bytes;
use rand::RngExt;
use starling_client::ChangesEvent;

use super::cluster::Access;
use super::failure::{Outcome, Problem};
use super::model::{Record, Space};
use super::retention::Retention;
use super::wait::insist;
use crate::processes::HARNESS_TIMEOUT;

/// What was erased.
#[derive(Clone, Debug)]
pub(super) enum Erasure {
    Key(Bytes),
    Prefix(Bytes),
}

impl Erasure {
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(own) => own == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }
}

impl Space {
    /// Erases the key that was written last, or all that begin with it. A consumer must be told.
    pub(super) async fn erase(&mut self, access: &Access) -> Outcome {
        let can_be_erased = |it: &&Record| !it.is_erased && it.key.is_some();
        let Some(key) = self.records.iter().rfind(can_be_erased).and_then(|it| it.key.clone())
        else {
            return Ok(());
        };
        let keyspace = access.client.keyspace(self.name());
        let (erasure, erase) = if self.random.random_ratio(1, 3) {
            (Erasure::Prefix(key.clone()), keyspace.erase_prefix(key.clone()))
        } else {
            (Erasure::Key(key.clone()), keyspace.erase(key.clone()))
        };
        let what = format!("{}: the erasure of {erasure:?}", self.title());
        let mut changes =
            insist(&what, async || Ok(keyspace.changes().prefix(key.clone()).await?)).await?;
        let keys = insist(&what, async || Ok(erase.clone().await?.keys)).await?;
        let told = async {
            while keys > 0
                && let Some(event) = changes.next().await?
            {
                match event {
                    ChangesEvent::Change(it) if !it.version.is_erased() => {}
                    _ => break,
                }
            }
            Outcome::Ok(())
        };
        tokio::time::timeout(HARNESS_TIMEOUT, told)
            .await
            .map_err(|_| Problem::Broken(format!("{what} reaches no consumer")))??;
        self.apply_erasure(erasure);
        Ok(())
    }

    pub(super) fn apply_erasure(&mut self, erasure: Erasure) {
        for record in &mut self.records {
            record.is_erased |= record.key.as_ref().is_some_and(|key| erasure.covers(key));
        }
        self.erasures.push(erasure);
        if matches!(self.retention, Retention::Bytes(_)) {
            // The log shrinks.
            self.restart_grace();
        }
    }

    /// Bytes by which its erased values can be found in files. They are random, so compression keeps them.
    pub(super) fn erased_bytes(&self) -> impl Iterator<Item = [u8; 16]> {
        let values =
            self.records.iter().filter(|it| it.is_erased).filter_map(|it| it.value.as_ref());
        values
            .filter(|it| 100 <= it.len())
            .filter_map(|it| it[it.len() / 2..].first_chunk().copied())
    }
}
