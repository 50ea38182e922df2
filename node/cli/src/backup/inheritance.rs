//! [`Inheritance`]: which erasures a restored keyspace gets, and how it gets them.
//!
//! Nodes keep every erasure for good, so a restore avoids copying them. If all erasures of some
//! keyspace in the cluster are wanted, the restored keyspace inherits them by one record. Such a
//! *donor* is usually the keyspace that was backed up. In another cluster, it is the keyspace that
//! an earlier restore has copied the erasures to, even if that has been purged since.

use std::collections::{BTreeMap, BTreeSet};

use starling_client::ClientError;
use starling_client::backup::Restore;
use starling_clock::Stamp;
use starling_event::{Erasure, KeyspaceId, Scope};

/// What an erasure does, in whichever keyspace.
type Effect = (Stamp, Scope);

/// The erasures that a backup target or a cluster knows. The two are kept apart, because the keyspace
/// `default` has the same id in all clusters.
#[derive(Debug, Default)]
struct Source {
    /// The erasures of keys and prefixes.
    by_keyspace: BTreeMap<KeyspaceId, Vec<Erasure>>,
    /// The records of [`Scope::Inherited`].
    inherited: Vec<Erasure>,
}

impl Source {
    fn new(erasures: Vec<Erasure>) -> Self {
        let mut source = Self::default();
        for erasure in erasures {
            match erasure.scope {
                Scope::Key(_) | Scope::Prefix(..) => {
                    source.by_keyspace.entry(erasure.keyspace).or_default().push(erasure);
                }
                Scope::Inherited(_) => source.inherited.push(erasure),
                Scope::Obsolete => {}
            }
        }
        source
    }

    fn own(&self) -> impl Iterator<Item = &Erasure> {
        self.by_keyspace.values().flatten()
    }

    /// The erasures that keyspaces whose names have this hash have inherited.
    fn inherited_by(&self, name: u64) -> impl Iterator<Item = &Erasure> {
        self.inherited_through(move |record| record.name == name)
    }

    /// The erasures of one keyspace, with those that it has inherited.
    fn erasures_of(&self, keyspace: KeyspaceId) -> impl Iterator<Item = &Erasure> {
        let own = self.by_keyspace.get(&keyspace).into_iter().flatten();
        own.chain(self.inherited_through(move |record| record.keyspace == keyspace))
    }

    /// The erasures that some of the records of inheritance stand for.
    fn inherited_through(
        &self,
        counts: impl Fn(&Erasure) -> bool,
    ) -> impl Iterator<Item = &Erasure> {
        let mut donors = BTreeMap::<KeyspaceId, Stamp>::new();
        for erasure in self.inherited.iter().filter(|it| counts(it)) {
            if let Scope::Inherited(donor) = erasure.scope {
                let until = donors.entry(donor).or_default();
                *until = erasure.before.max(*until);
            }
        }
        donors.into_iter().flat_map(move |(donor, until)| {
            self.by_keyspace.get(&donor).into_iter().flatten().filter(move |it| it.before <= until)
        })
    }
}

fn effect(erasure: &Erasure) -> Effect {
    (erasure.before, erasure.scope)
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Inheritance {
    target: Source,
    cluster: Source,
}

impl Inheritance {
    pub(super) fn new(of_target: Vec<Erasure>, of_cluster: Vec<Erasure>) -> Self {
        Self { target: Source::new(of_target), cluster: Source::new(of_cluster) }
    }

    /// Gives a keyspace that is restored from `old_name` as `new_name` its erasures.
    pub(super) async fn apply(
        &self,
        restore: &Restore,
        old_name: &str,
        new_name: &str,
    ) -> Result<(), ClientError> {
        let mut missing = self.wanted(old_name, new_name);
        // A standby gets erasures again and again, and must not copy those that it has.
        for had in self.cluster.erasures_of(KeyspaceId(restore.id())) {
            missing.remove(&effect(had));
        }
        for (donor, erasures) in self.donors(&missing) {
            let until = erasures.iter().map(|it| it.before).max().unwrap_or_default();
            if !restore.inherit(donor.0, until).await? {
                break;
            }
            for erasure in erasures {
                missing.remove(&effect(erasure));
            }
        }
        // The oldest go first. Then a concurrent restore that takes this keyspace for its donor
        // inherits only the erasures that it has seen.
        let copies: Vec<Erasure> = missing.into_values().collect();
        restore.erase(&copies).await
    }

    /// The erasures that apply. They go by names, because a restore changes the id.
    fn wanted(&self, old_name: &str, new_name: &str) -> BTreeMap<Effect, Erasure> {
        let [old, new] = [old_name, new_name].map(Erasure::hash_name);
        let all = || self.target.own().chain(self.cluster.own());
        // An earlier restore under the new name may have copied the erasures of an unrelated keyspace.
        // Only those that were made under that name itself count. No copy names a partition.
        let of_others: BTreeSet<Effect> = all().filter(|it| it.name != new).map(effect).collect();
        let is_original = |it: &Erasure| it.partition.is_some() || !of_others.contains(&effect(it));
        all()
            .filter(|it| it.name == old || (it.name == new && is_original(it)))
            .chain(self.target.inherited_by(old))
            .chain(self.cluster.inherited_by(old))
            .map(|it| (effect(it), *it))
            .collect()
    }

    /// The keyspaces to inherit from, with their erasures.
    ///
    /// Reads look at every donor, so each must have at least half of the erasures that are still
    /// missing. The rest is copied, which makes a larger donor for the next restore. So the number
    /// of donors, and of the copies of an erasure, grows only with the logarithm of the erasures.
    fn donors(&self, wanted: &BTreeMap<Effect, Erasure>) -> Vec<(KeyspaceId, &[Erasure])> {
        let candidates: Vec<(KeyspaceId, &[Erasure])> = self
            .cluster
            .by_keyspace
            .iter()
            .filter(|(_, erasures)| erasures.iter().all(|it| wanted.contains_key(&effect(it))))
            .map(|(id, erasures)| (*id, erasures.as_slice()))
            .collect();
        let mut missing: BTreeSet<Effect> = wanted.keys().copied().collect();
        let mut donors = Vec::new();
        loop {
            let gain = |erasures: &[Erasure]| {
                erasures.iter().filter(|it| missing.contains(&effect(it))).count()
            };
            let best = candidates.iter().map(|it| (gain(it.1), *it)).max_by_key(|it| it.0);
            let best = best.filter(|it| it.0 > 0 && missing.len() <= 2 * it.0);
            let Some((_, (donor, erasures))) = best else { return donors };
            for erasure in erasures {
                missing.remove(&effect(erasure));
            }
            donors.push((donor, erasures));
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};

    use super::*;

    /// The erasure of key `number`, at that many milliseconds.
    fn erasure(keyspace: u64, name: &str, number: u64) -> Erasure {
        Erasure {
            keyspace: KeyspaceId(keyspace),
            name: Erasure::hash_name(name),
            partition: None,
            scope: Scope::Key(number.into()),
            before: Stamp::new(HybridTime::new(number, 0), NodeId(1)),
        }
    }

    fn numbers(inheritance: &Inheritance, old_name: &str, new_name: &str) -> Vec<u64> {
        let wanted = inheritance.wanted(old_name, new_name);
        wanted.values().map(|it| it.before.time.physical_ms()).collect()
    }

    #[test]
    fn a_name_has_what_it_has_inherited_in_the_same_cluster() {
        let heir = Erasure { scope: Scope::Inherited(KeyspaceId(1)), ..erasure(2, "copy", 20) };
        let of_target = vec![erasure(1, "default", 10), erasure(1, "default", 30), heir];
        let inheritance = Inheritance::new(of_target, vec![erasure(1, "default", 15)]);
        assert_eq!(numbers(&inheritance, "copy", "new"), [10]);
        assert!(numbers(&inheritance, "unrelated", "copy").is_empty());
    }

    #[test]
    fn the_new_name_has_its_own_erasures_even_if_they_were_copied_elsewhere() {
        let own = Erasure { partition: Some(3), ..erasure(2, "customers", 20) };
        let copies = [erasure(2, "customers", 10), erasure(3, "drill", 20)];
        let of_cluster = [[erasure(1, "people", 10), own], copies].concat();
        let inheritance = Inheritance::new(Vec::new(), of_cluster);
        assert_eq!(numbers(&inheritance, "unrelated", "customers"), [20]);
    }

    #[test]
    fn a_keyspace_with_an_unwanted_erasure_is_no_donor() {
        let of_cluster = vec![erasure(2, "other", 5), erasure(2, "other", 10)];
        let inheritance = Inheritance::new(vec![erasure(1, "people", 10)], of_cluster);
        assert!(inheritance.donors(&inheritance.wanted("people", "drill")).is_empty());
    }

    #[test]
    fn nightly_drills_in_another_cluster_need_few_copies_and_few_donors() {
        let mut of_cluster = Vec::new();
        for night in 1..=64 {
            let name = format!("drill-{night}");
            let of_target = (1..=200 + night).map(|it| erasure(0, "people", it)).collect();
            let inheritance = Inheritance::new(of_target, of_cluster.clone());
            let mut missing = inheritance.wanted("people", &name);
            let donors = inheritance.donors(&missing);
            assert!(donors.len() <= 7, "{night}");
            for inherited in donors.iter().flat_map(|it| it.1) {
                missing.remove(&effect(inherited));
            }
            let copy = |it: &Erasure| erasure(night, &name, it.before.time.physical_ms());
            of_cluster.extend(missing.values().map(copy));
        }
        assert!((264..=200 + 64 * 7).contains(&of_cluster.len()), "{}", of_cluster.len());
    }
}
