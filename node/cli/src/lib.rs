//! The `starling` program's command line. A subcommand is a variant, its arguments, and a function
//! in a file of its own.
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! Invariants:
//!
//! - Every command ends in an exit code ([`exit`]; those of `node` are in its help), and every
//!   error in a text that says what to do.
//! - A command that talks to a cluster is a client like any other: it uses `starling-client`. Only
//!   `node` runs a node and only `cert` and `setup` create keys, besides `demo`, and only `storage`
//!   accesses a data directory otherwise.

pub mod append;
mod backup;
pub mod cert;
mod certificates;
pub mod changes;
pub mod client;
mod columns;
mod compression;
mod confirm;
pub mod data;
mod demo;
mod erase;
pub mod export;
pub mod export_format;
mod formula;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod groups;
pub mod hot;
pub mod import;
mod index;
pub mod input;
pub mod keyspace;
pub mod node;
mod node_changes;
mod node_log;
pub mod output;
#[cfg(test)]
#[path = "../../core/src/testing/page.rs"]
mod page;
mod queue;
mod raw_json;
mod release;
mod remarks;
mod republish;
pub mod resume;
pub mod ring;
pub mod rows;
mod schema;
mod selection;
mod setup;
pub mod status;
pub mod storage;
pub mod table;
mod transaction;
mod update;
pub mod user;

mod failure;

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use clap_complete::Shell;

pub use failure::{Failure, exit};

use output::Out;
use starling_node::io::time;

const ABOUT: &str = "\
Starling: a leaderless event database.

Every write is an event: `get` reads the newest event of a key, `history` all of them, and `changes` streams those of all keys.

Run a single node in one terminal:

  starling node --data-dir starling-data

and use it from another, in the same directory:

  starling put greeting hello
  starling get greeting
  starling history greeting
  starling changes --follow

`starling demo` starts a cluster of three nodes with sample data. In a checkout,
`scripts/cluster up` starts a cluster that keeps its data. `starling setup` prepares one for
several machines.";

const EXIT_CODES: &str = "\
Exit codes:
    0  success
    1  any other error
    2  invalid command line
    5  certificates missing or unusable
   10  no such key or keyspace
   11  nothing happened: try again later
   12  unknown: the write may have happened; read the key, or repeat the write
   13  nothing happened: change the request
   14  nothing happened: another node may accept it
   15  `status` or a restore found a node that is down or needs attention
  130  interrupted

`starling node` and `starling storage` have exit codes of their own: see their --help.";

/// The whole command line.
#[derive(Debug, clap::Parser)]
#[command(name = "starling", version = &*release::version().leak(), about = "Starling: a leaderless event database", long_about = ABOUT, after_help = EXIT_CODES, max_term_width = 100)]
pub struct Cli {
    #[command(flatten, next_help_heading = "Connection")]
    connect: client::ConnectArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run a node.
    Node(Box<node::NodeArgs>),
    /// Write the certificates and settings of a new, secured cluster.
    ///
    /// Creates a directory with a folder for each node, a certificate for the first admin, and the
    /// cluster's certificate authority. From their first start, the nodes require TLS and a login
    /// over QUIC, HTTP and Kafka's protocol. Prints the steps to follow.
    ///
    /// For example: `starling setup --dir orders 192.0.2.1@a 192.0.2.2@b 192.0.2.3@c`
    Setup(Box<setup::SetupArgs>),
    /// Run a cluster of three nodes with sample data and a light load, until Ctrl-C.
    ///
    /// Prints the addresses of the web console, the HTTP API and the Kafka listener, and how to add
    /// a node. The nodes listen on free ports of 127.0.0.1. Their data is in a temporary directory,
    /// which is deleted when the demo ends.
    Demo,
    #[command(flatten)]
    Client(Box<client::ClientCommand>),
    /// Back up a running cluster to a directory or S3, and restore it to any point in time.
    #[command(subcommand)]
    Backup(Box<backup::Command>),
    /// Create certificates.
    ///
    /// Nodes and clients identify themselves with certificates signed by the cluster's certificate
    /// authority. Anyone who has `ca.key` can sign more, so keep it off the nodes. Existing files
    /// are never overwritten.
    ///
    /// Certificates are valid for ten years. To renew one, copy the new files over the old ones:
    /// running nodes pick them up. To replace the authority, run `starling cert ca --replaces DIR`
    /// and follow the steps it prints.
    #[command(subcommand)]
    Cert(cert::Command),
    /// Check, dump, repair or export the data directory of a stopped node.
    #[command(subcommand)]
    Storage(storage::Command),
    /// Print shell completions.
    ///
    /// For example: `starling completions bash > /etc/bash_completion.d/starling`
    Completions {
        /// The shell to print completions for.
        #[arg(ignore_case = true)]
        shell: Shell,
    },
    /// Write a manual page for each command.
    Manual {
        /// Directory to write the pages to, such as /usr/local/share/man/man1.
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
}

/// Commands that connect to nothing, with the connection options that their help omits.
const OFFLINE: [(&str, &[&str]); 7] = [
    ("node", &["connect", "tls", "timeout", "json"]),
    ("setup", &["connect", "tls", "timeout"]),
    ("demo", &["connect", "tls", "timeout"]),
    ("cert", &["connect", "tls", "timeout"]),
    ("storage", &["connect", "tls", "timeout"]),
    ("completions", &["connect", "tls", "timeout", "json"]),
    ("manual", &["connect", "tls", "timeout", "json"]),
];

impl Cli {
    /// Parses the process's command line; an invalid one ends the process with an explanation.
    pub fn of_process() -> Self {
        let mut command = Self::documented();
        let matches = command.get_matches_mut();
        for remark in remarks::of(&command, &matches) {
            Out::new(false).complain(&remark);
        }
        Self::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut command).exit())
    }

    /// The command line with its help. Options that a subcommand defines itself are not inherited,
    /// so they can be hidden there.
    fn documented() -> clap::Command {
        let mut command = Self::command();
        let options: Vec<clap::Arg> = command.get_arguments().cloned().collect();
        for (name, hidden) in OFFLINE {
            let is_hidden = |option: &&clap::Arg| hidden.contains(&option.get_id().as_str());
            let hidden: Vec<_> =
                options.iter().filter(is_hidden).map(|option| option.clone().hide(true)).collect();
            command = command.mut_subcommand(name, |subcommand| subcommand.args(hidden));
        }
        command
    }

    /// Runs the command.
    pub fn run(self) -> ExitCode {
        let out = Out::new(self.connect.json);
        let done = match self.command {
            Command::Node(arguments) => return arguments.run(),
            Command::Setup(arguments) => setup::run(&arguments, out, time::wall_s()),
            Command::Cert(arguments) => cert::run(&arguments, out, time::wall_s()),
            Command::Storage(arguments) => storage::run(arguments, out),
            Command::Completions { shell } => completions(shell, out),
            Command::Manual { dir } => manual(&dir),
            Command::Client(command) => block_on(client::run(&self.connect, *command)),
            Command::Demo => block_on(demo::run(out)),
            Command::Backup(arguments) => block_on(backup::run(&self.connect, *arguments)),
        };
        let Err(failure) = done else { return ExitCode::SUCCESS };
        if !failure.is_quiet() {
            out.complain(&failure.to_string());
        }
        ExitCode::from(failure.exit_code())
    }
}

fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|source: io::Error| Failure::System { what: "start", source })?;
    runtime.block_on(command)
}

fn completions(shell: Shell, out: Out) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::documented(), "starling", &mut script);
    out.raw(&script)
}

fn manual(dir: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(Cli::documented(), dir))
        .map_err(Failure::file(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::documented().debug_assert();
    }

    #[test]
    fn where_nothing_connects_help_is_silent_about_it() {
        let mut command = Cli::documented();
        command.build();
        let help = |path: &[&str]| {
            let find = |command: clap::Command, name: &&str| {
                command.find_subcommand(name).unwrap().clone()
            };
            path.iter().fold(command.clone(), find).render_long_help().to_string()
        };
        for path in [&["node"][..], &["cert"], &["cert", "ca"], &["storage", "verify"]] {
            let text = help(path);
            assert!(!text.contains("--connect") && !text.contains("--timeout"), "{path:?}: {text}");
        }
        assert!(help(&["cert", "ca"]).contains("--json") && !help(&["node"]).contains("--json"));
        for (path, text) in [
            (&["import"][..], "needs no options"),
            (&["status"], "health checks"),
            (&["cert"], "--replaces"),
        ] {
            assert!(help(path).contains(text), "{path:?}: all that is written is shown");
        }
        for path in [&["put"][..], &["keyspace", "create"]] {
            assert!(help(path).contains("--connect"), "{path:?}");
        }
    }

    #[test]
    fn completions_are_made_for_every_shell() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "starling", &mut script);
            let script = String::from_utf8(script).unwrap();
            assert!(script.contains("history") && script.contains("keyspace"), "{shell}");
        }
    }
}
