//! `starling-mutant`: the program `starling` with the deliberate bug that the variable
//! `STARLING_MUTATION` names, to test `starling-chaos run --program`. Without the variable it has
//! no bug.
//!
//! It needs the feature `mutations`, with which `starling` itself does not compile.

#![expect(clippy::print_stderr, reason = "this is a command line")]

use std::process::ExitCode;

use starling_cli::Cli;
use starling_mutation::{Mutation, set_for_process};

fn main() -> ExitCode {
    if let Some(name) = std::env::var_os("STARLING_MUTATION") {
        let found = Mutation::ALL.into_iter().find(|it| name == *format!("{it:?}"));
        let Some(mutation) = found else {
            eprintln!("STARLING_MUTATION {} is none of {:?}", name.display(), Mutation::ALL);
            return ExitCode::from(2);
        };
        set_for_process(mutation);
    }
    Cli::of_process().run()
}
