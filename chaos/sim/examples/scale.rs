//! Prints what it costs to add a node to simulated rings of several sizes, as a Markdown table.
//!
//! `cargo run --profile sim -p starling-sim --example scale [NODES,KEYSPACES]...`

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "it is a program")]

use std::process::ExitCode;

use starling_sim::scale::{Cost, Size, measure};

const SIZES: [(u64, usize); 6] = [(6, 2), (12, 2), (24, 2), (50, 2), (12, 20), (12, 100)];

fn parse(argument: &str) -> Option<(u64, usize)> {
    let (nodes, keyspaces) = argument.split_once(',')?;
    Some((nodes.parse().ok().filter(|it| 3 <= *it)?, keyspaces.parse().ok().filter(|it| 2 <= *it)?))
}

fn main() -> ExitCode {
    let Some(asked) = std::env::args().skip(1).map(|it| parse(&it)).collect::<Option<Vec<_>>>()
    else {
        eprintln!("each argument is NODES,KEYSPACES: at least 3 nodes and 2 keyspaces");
        return ExitCode::from(2);
    };
    println!(
        "| nodes | keyspaces | replicas moved | minimum | bytes moved | minimum | messages | about the ring | agreed value, bytes | change, ms | joint epoch, ms |\n{}|",
        "|---".repeat(11)
    );
    for (nodes, keyspaces) in if asked.is_empty() { SIZES.to_vec() } else { asked } {
        let (_, cost) = measure(1, Size { nodes, partitions: 1_024, keyspaces, keys: 10_000 });
        let Cost { replicas, replicas_min, bytes, bytes_min, messages, ring_messages, .. } = cost;
        println!(
            "| {nodes} | {keyspaces} | {replicas} | {replicas_min} | {bytes} | {bytes_min} | {messages} | {ring_messages} | {} | {} | {} |",
            cost.value_bytes, cost.change_ms, cost.joint_ms
        );
    }
    ExitCode::SUCCESS
}
