//! Prints what each node of an idle simulated cluster sends in a second, as a Markdown table.
//!
//! `cargo run --profile sim -p starling-sim --example chatter [NODES]...`

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "it is a program")]

use std::process::ExitCode;

use starling_sim::scale::{Chatter, Size, chatter, filled};

/// One round of anti-entropy and of tombstones.
const SECONDS: u64 = 60;

fn main() -> ExitCode {
    let parse =
        |argument: String| argument.parse().ok().filter(|nodes| (3..=1_000).contains(nodes));
    let Some(asked) = std::env::args().skip(1).map(parse).collect::<Option<Vec<u64>>>() else {
        eprintln!("each argument is a number of nodes, from 3 to 1000");
        return ExitCode::from(2);
    };
    println!("| nodes | messages | packets of gossip |\n|---:|---:|---:|");
    for nodes in if asked.is_empty() { vec![3, 12, 50, 200] } else { asked } {
        let mut script = filled(1, Size { nodes, partitions: 1_024, keyspaces: 2, keys: 1_000 });
        script.run_ms(10_000);
        let Chatter { messages, gossip } = chatter(&mut script, SECONDS);
        println!("| {nodes} | {messages} | {gossip} |");
    }
    ExitCode::SUCCESS
}
