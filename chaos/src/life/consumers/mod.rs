//! [`Consumer`]: the ways to consume beside the Rust library and Kafka's records. Reading every log
//! in every way after each step would take too long, so these take turns.

mod debezium;
mod lines;
mod streams;

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

pub(super) use self::lines::of_program;
use super::cluster::Access;
use super::failure::Outcome;
use super::judge::{self, Logs};
use super::model::Space;
use super::wait::insist;
use crate::real::workers::Library;

/// A way to consume a keyspace that has a key index.
#[derive(Clone, Debug)]
pub(super) enum Consumer {
    /// The topic `KEYSPACE.debezium`.
    Debezium,
    /// HTTP's stream of changes.
    Http,
    Library(Library),
}

impl Consumer {
    /// All that a run with these libraries has.
    pub(super) fn all(libraries: &[Library]) -> Vec<Self> {
        let libraries = libraries.iter().cloned().map(Self::Library);
        [Self::Debezium, Self::Http].into_iter().chain(libraries).collect()
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Debezium => "Debezium's envelopes",
            Self::Http => "HTTP",
            Self::Library(Library::Python { .. }) => "the client for Python",
            Self::Library(Library::TypeScript { .. }) => "the client for TypeScript",
        }
    }
}

/// The consumers of each keyspace in one check. Envelopes get two keyspaces, because they also
/// depend on histories, and one of the other consumers gets a third.
///
/// The last check has those turns too, so that a run can be repeated up to its failure. In addition,
/// envelopes and HTTP get all keyspaces, and each library gets two.
pub(super) fn draw_turns(
    spaces: &[Space],
    libraries: &[Library],
    seed: u64,
    is_last: bool,
) -> Vec<Vec<Consumer>> {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut keyed: Vec<usize> =
        (0..spaces.len()).filter(|&index| spaces[index].definition.has_key_index()).collect();
    keyed.shuffle(&mut random);
    // Python and Node.js need most of a second to start, so they share half of the turns.
    let library = libraries.choose(&mut random).filter(|_| random.random::<bool>());
    let mut drawn = vec![library.cloned().map_or(Consumer::Http, Consumer::Library)];
    let mut everywhere = Vec::new();
    if is_last {
        everywhere.extend([Consumer::Debezium, Consumer::Http]);
        drawn.extend(libraries.iter().chain(libraries).cloned().map(Consumer::Library));
    } else {
        drawn.extend([Consumer::Debezium, Consumer::Debezium]);
    }
    let mut turns = vec![everywhere; spaces.len()];
    for (&index, consumer) in keyed.iter().cycle().zip(drawn) {
        turns[index].push(consumer);
    }
    turns
}

impl Space {
    /// Reads its logs as a new consumer. `earlier` is what the Rust library has just read.
    pub(super) async fn consume(
        &mut self,
        access: &Access,
        consumer: &Consumer,
        earlier: &Logs,
    ) -> Outcome<Logs> {
        let (name, what) = (self.name(), format!("its logs by {}", consumer.name()));
        match consumer {
            Consumer::Debezium => {
                let envelopes =
                    insist(&what, async || debezium::read(access, name, earlier).await).await?;
                self.apply_retention(access.clock.now_ms(), access.change_log_bytes);
                judge::changelog(self, earlier, &envelopes).map_err(|it| it.at(consumer.name()))?;
                Ok(judge::entries_of(envelopes))
            }
            Consumer::Http => insist(&what, async || streams::by_http(access, name).await).await,
            Consumer::Library(library) => {
                insist(&what, async || streams::by_library(access, library, name).await).await
            }
        }
    }
}
