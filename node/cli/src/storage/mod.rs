//! `starling storage`: checks, dumps, repairs and exports the data directories of stopped nodes.
//!
//! Invariants:
//!
//! - A directory's format is checked before anything else is read or locked.
//! - The directory's lock is held: the command is refused while the node runs, and the node while
//!   the command does.
//! - Only `repair --write` changes anything; the others also work on a read-only mount.
//! - Exit codes: 0 all is well, 1 something is damaged or missing, 2 the directory could not be
//!   read.

mod directory;
mod dump;
mod export;
mod repair;
mod verify;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Failure;
use super::output::Out;
use directory::Directory;
use dump::DumpArgs;
use export::ExportArgs;
use repair::RepairArgs;

const EXIT_CODES: &str =
    "Exit codes: 0 no damage, 1 damage found, 2 the data directory cannot be read.";

/// `starling storage`.
#[derive(Debug, Subcommand)]
#[command(after_help = EXIT_CODES)]
pub(crate) enum Command {
    /// Check every file of a data directory.
    ///
    /// Reads every byte, and verifies all checksums and that the files agree with each other.
    /// Changes nothing.
    #[command(after_help = EXIT_CODES)]
    Verify {
        #[command(flatten)]
        dir: DirArg,
    },
    /// Print the records of a data directory as JSON lines.
    ///
    /// Damaged places are reported on lines of their own and skipped. Changes nothing.
    #[command(after_help = EXIT_CODES)]
    Dump(DumpArgs),
    /// Repair a damaged data directory so that the node can start again.
    ///
    /// Without --write, only shows what the repair would do and what would be lost. Nothing is
    /// deleted: unreadable files are renamed to end in `.damaged`. When the node starts, it copies
    /// the lost data from the other replicas.
    #[command(after_help = EXIT_CODES)]
    Repair(RepairArgs),
    /// Export all keyspaces from the data directories of a stopped cluster.
    ///
    /// Merges the replicas and writes DIR/KEYSPACE.jsonl for each keyspace, with its settings and
    /// every version and delete. `starling import --keep-stamps` loads such a file into a new
    /// cluster. Reads the directories of every earlier release, and damaged ones as far as
    /// possible. Changes nothing in them.
    #[command(after_help = export::EXIT_CODES)]
    Export(ExportArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DirArg {
    /// The node's data directory (`node.data_dir`).
    #[arg(long = "data-dir", visible_alias = "data", value_name = "DIR")]
    data_dir: PathBuf,
}

/// Runs the command.
pub(super) fn run(command: Command, out: Out) -> Result<(), Failure> {
    match command {
        Command::Verify { dir } => verify::run(&Directory::open(&dir.data_dir)?, out),
        Command::Dump(args) => dump::run(args, out),
        Command::Repair(args) => repair::run(&args, out),
        Command::Export(args) => export::run(&args, out),
    }
}
