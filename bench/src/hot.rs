//! What a hot key does to the others, and what counting keys costs.
//!
//! The other keys get a tenth of the requests, first alone and then beside one key that gets the
//! rest. That key has a client and a thread of its own, so the two do not wait for each other here.

use std::hint::black_box;

use clap::Args;
use serde_json::json;
use starling_core::Instant;
use starling_event::Partitioning;
use starling_node::load::{Kind, Load, Touch};

use crate::block_on;
use crate::cpu::cpu_us;
use crate::load::{self, LoadArgs};
use crate::workload::key_bytes;

/// Requests that are counted to find out what that costs: enough for the clock of processor time.
const COUNTED: u64 = 10_000_000;

/// `starling-bench hot`.
#[derive(Clone, Debug, Args)]
pub(crate) struct HotArgs {
    /// Requests per second of all keys together. Choose more than the cluster can take.
    #[arg(long, default_value_t = 40_000, value_parser = clap::value_parser!(u32).range(10..))]
    overload: u32,
    #[command(flatten)]
    load: LoadArgs,
}

/// Runs both phases, and returns the report.
pub(crate) fn run(args: &HotArgs) -> Result<String, String> {
    let others = args.load.at_rate(args.overload / 10);
    let hot = args.load.on_one_key().at_rate(args.overload - args.overload / 10);
    let alone = block_on(load::run(&others))?;
    let (beside, hot) = std::thread::scope(|scope| {
        let hot = scope.spawn(|| block_on(load::run(&hot)));
        (block_on(load::run(&others.after_filling())), hot.join().expect("a load does not panic"))
    });
    let (beside, hot, counting_ns) = (beside?, hot?, counting_ns());
    if args.load.json {
        let (alone, beside, hot) = (alone.to_json(), beside.to_json(), hot.to_json());
        let report =
            json!({ "alone": alone, "beside": beside, "hot": hot, "counting_ns": counting_ns });
        return Ok(format!("{report}\n"));
    }
    Ok(format!(
        "The other keys alone:\n{}\nThe other keys beside the hot one:\n{}\nThe hot key:\n{}\nCounting a request takes {counting_ns} ns of processor time.\n",
        alone.to_text(),
        beside.to_text(),
        hot.to_text(),
    ))
}

/// What a node spends on counting one request, when no key is hot and so each takes a new slot.
fn counting_ns() -> u64 {
    let keys: Vec<_> = (0..100_000).map(|number| key_bytes(number, 16)).collect();
    let (mut load, own) = (Load::new(128, 1), [std::process::id()]);
    let before = cpu_us(&own);
    for (number, key) in (0..COUNTED).zip(keys.iter().cycle()) {
        let now = Instant(25 * number);
        let partition = Partitioning::new(black_box("bench"), 16, 1024).partition_of(key);
        if let Some(ticket) =
            load.admit(now, Touch { kind: Kind::Read, keyspace: 1, partition, key })
        {
            load.release(ticket);
        }
        load.answered(now, Kind::Read, 1, Some(number % 5000));
    }
    black_box(&load);
    cpu_us(&own).saturating_sub(before) * 1000 / COUNTED
}
