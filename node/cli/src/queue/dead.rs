//! `starling queue dead`: lists, retries and drops the jobs that have failed for good.

use clap::{Args, Subcommand};
use serde_json::json;
use starling_client::{Client, ClientError, DeadLetter, Queue};
use starling_node::json::time;
use starling_node::queues::dead_letter_json;
use starling_wire::QUEUE_BATCH_MAX;

use super::QueueArg;
use crate::Failure;
use crate::output::{Out, count, printable};

/// The partition and the offset of a dead letter.
type Place = (u32, u64);

/// `starling queue dead`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List dead letters, with their values and their last errors.
    List {
        #[command(flatten)]
        queue: QueueArg,
        /// Stop after this many letters.
        #[arg(long, value_name = "NUMBER")]
        limit: Option<u64>,
    },
    /// Make jobs of dead letters again, with all their attempts.
    ///
    /// A letter whose value is no longer kept stays. The exit code is 10 if a letter that is
    /// named was not retried.
    Retry(Letters),
    /// Forget dead letters.
    Drop(Letters),
}

#[derive(Debug, Args)]
pub(crate) struct Letters {
    #[command(flatten)]
    queue: QueueArg,
    /// The letters, as `dead list` names them.
    #[arg(value_name = "PARTITION/OFFSET", value_parser = parse_place, required_unless_present = "all")]
    places: Vec<Place>,
    /// All dead letters of the queue.
    #[arg(long, conflicts_with = "places")]
    all: bool,
}

/// What happens to a letter that is taken off the list.
#[derive(Clone, Copy)]
enum Fate {
    Retry,
    Drop,
}

impl Fate {
    /// Returns how many of the letters it has changed.
    async fn apply(self, queue: &Queue, places: &[Place]) -> Result<u64, ClientError> {
        let changed = match self {
            Self::Retry => queue.retry_dead(places).await?,
            Self::Drop => queue.drop_dead(places).await?,
        };
        Ok(changed.into())
    }
}

pub(super) async fn run(client: &Client, out: Out, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { queue, limit } => {
            list(&queue.of(client), out, limit.unwrap_or(u64::MAX)).await
        }
        Command::Retry(letters) => remove(client, out, letters, Fate::Retry).await,
        Command::Drop(letters) => remove(client, out, letters, Fate::Drop).await,
    }
}

async fn list(queue: &Queue, out: Out, mut left: u64) -> Result<(), Failure> {
    let mut after = None;
    while left > 0 {
        let limit = u32::try_from(left).unwrap_or(u32::MAX).min(QUEUE_BATCH_MAX);
        let page = queue.dead_letters(after, limit).await?;
        for letter in &page.letters {
            out.value(&dead_letter_json(letter), || letter_text(letter))?;
        }
        left = left.saturating_sub(page.letters.len() as u64);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(())
}

fn letter_text(letter: &DeadLetter) -> String {
    let DeadLetter { partition, offset, .. } = letter;
    let key = printable(&letter.key);
    let event = match &letter.version {
        Some(version) if version.is_erased() => format!("{key}  (erased)"),
        Some(it) => format!("{} {key}  {}", it.action.name(), printable(&it.payload)),
        None => format!("{key}  (the value is no longer kept)"),
    };
    format!(
        "{partition}/{offset}  {}  {event}\n  after {}{}: {}\n",
        time(letter.died),
        count(letter.attempts.into(), "attempt"),
        if letter.is_in_log { "" } else { ", no longer in the log" },
        printable(letter.error.as_bytes())
    )
}

async fn remove(client: &Client, out: Out, letters: Letters, fate: Fate) -> Result<(), Failure> {
    let queue = letters.queue.of(client);
    let (wanted, changed) = if letters.all {
        remove_all(&queue, fate).await?
    } else {
        let mut places = letters.places;
        places.sort_unstable();
        places.dedup();
        (places.len() as u64, fate.apply(&queue, &places).await?)
    };
    let (effect, reason) = match fate {
        Fate::Retry => ("retried", "dead letter that can be retried"),
        Fate::Drop => ("dropped", "dead letter"),
    };
    out.value(&json!({ "changed": changed }), || {
        format!("{} {effect}\n", count(changed, "dead letter"))
    })?;
    if wanted <= changed {
        return Ok(());
    }
    let missed = wanted - changed;
    if !letters.all {
        return Err(Failure::Missing(format!("{reason} at {missed} of these places")));
    }
    out.complain(&format!("{missed} could not be {effect}: see `starling queue dead list`"));
    Ok(())
}

/// Goes through the letters once, so a job that dies again meanwhile stays dead. Returns how many
/// letters there were, and how many of them it has changed.
async fn remove_all(queue: &Queue, fate: Fate) -> Result<(u64, u64), ClientError> {
    let mut listed = 0;
    let mut changed = 0;
    let mut after = None;
    loop {
        let page = queue.dead_letters(after, QUEUE_BATCH_MAX).await?;
        let places: Vec<Place> = page.letters.iter().map(|it| (it.partition, it.offset)).collect();
        listed += places.len() as u64;
        changed += fate.apply(queue, &places).await?;
        after = page.next;
        if after.is_none() {
            return Ok((listed, changed));
        }
    }
}

pub(super) fn parse_place(text: &str) -> Result<Place, &'static str> {
    let place = text.split_once('/').and_then(|(partition, offset)| {
        partition.parse::<u32>().ok().zip(offset.parse::<u64>().ok())
    });
    place.ok_or("expected a partition and an offset, such as 3/1042")
}
