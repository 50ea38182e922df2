//! The erasures that a target knows. They belong to no series, and are never pruned: a restore applies them to any backup.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use starling_client::Client;
use starling_event::{Erasure, Scope};
use xxhash_rust::xxh3::xxh3_128;

use super::inheritance::Inheritance;
use super::target::Target;
use crate::Failure;

const FOLDER: &str = "erasures";
/// Erasures in an object.
const COUNT_MAX: usize = 1 << 16;
/// Objects that are read at a time.
const READS: usize = 16;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Erasures {
    known: BTreeSet<Erasure>,
    /// The objects that they were read from.
    objects: BTreeSet<String>,
    /// By object, what is wrong with it.
    damaged: Vec<(String, String)>,
    /// That of the cluster's erasures when they were last stored.
    digest: u64,
}

fn name_of(bytes: &[u8]) -> String {
    format!("{FOLDER}/{:032x}", xxh3_128(bytes))
}

impl Erasures {
    pub(super) async fn read(target: &Target) -> Result<Self, Failure> {
        let mut all = Self::default();
        all.refresh(target).await?;
        Ok(all)
    }

    /// Reads the objects that it lacks.
    pub(super) async fn refresh(&mut self, target: &Target) -> Result<(), Failure> {
        let mut names = target.objects(FOLDER).await?;
        names.retain(|name| !self.objects.contains(name));
        // An interrupted write leaves a longer one.
        names.retain(|name| {
            name.rsplit_once('/')
                .is_some_and(|(_, it)| it.len() == 32 && u128::from_str_radix(it, 16).is_ok())
        });
        let read = async |name: &String| {
            let bytes = target.get(name, (COUNT_MAX * Erasure::SIZE) as u64).await?;
            let erasures = Erasure::decode_all(&bytes).filter(|_| name_of(&bytes) == *name);
            erasures.ok_or_else(|| target.damaged(name, "its checksum does not match"))
        };
        let mut objects = stream::iter(&names).map(read).buffered(READS).zip(stream::iter(&names));
        self.damaged.clear();
        while let Some((object, name)) = objects.next().await {
            match object {
                Err(Failure::Damaged(what)) => self.damaged.push((name.clone(), what)),
                object => {
                    self.known.extend(object?);
                    self.objects.insert(name.clone());
                }
            }
        }
        Ok(())
    }

    /// How many there are. That only grows.
    pub(super) fn count(&self) -> usize {
        self.known.len()
    }

    /// Fails if some may be missing.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let Some((_, what)) = self.damaged.first() else { return Ok(()) };
        Err(Failure::Damaged(format!(
            "{what}. Delete it, and take a backup: that stores the cluster's erasures again. If the cluster is lost, a restore without that object brings back the values that it had erased"
        )))
    }

    /// Stores those of the cluster that the target lacks.
    pub(super) async fn store(&mut self, client: &Client, target: &Target) -> Result<(), Failure> {
        let Some(mut new) = client.erasures_unless(self.digest).await? else { return Ok(()) };
        let digest = Erasure::digest(&new);
        new.retain(|it| it.scope != Scope::Obsolete && !self.known.contains(it));
        for erasures in new.chunks(COUNT_MAX) {
            let bytes = Erasure::encode_all(erasures);
            let name = name_of(&bytes);
            if self.damaged.iter().any(|(damaged, _)| *damaged == name) {
                target.delete(FOLDER, vec![name.clone()]).await?;
            }
            target.put(&name, bytes).await?;
            self.known.extend(erasures);
        }
        self.digest = digest;
        Ok(())
    }

    /// The target's erasures, and those of the cluster, which may be later than the last backup.
    pub(super) async fn with_those_of(&self, client: &Client) -> Result<Inheritance, Failure> {
        let of_cluster = client.erasures_unless(0).await?.unwrap_or_default();
        Ok(Inheritance::new(self.known.iter().copied().collect(), of_cluster))
    }

    /// By the hash of a keyspace's name, the time of its latest erasure in milliseconds.
    pub(super) fn latest_ms(&self) -> BTreeMap<u64, u64> {
        let mut latest = BTreeMap::<_, u64>::new();
        for Erasure { name, before, .. } in &self.known {
            let ms = latest.entry(*name).or_default();
            *ms = before.time.physical_ms().max(*ms);
        }
        latest
    }
}
