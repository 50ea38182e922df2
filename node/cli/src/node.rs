//! `starling node`: runs a node until it is told to stop.
//!
//! Prints one line on standard output, `listening on <address>`, when it accepts connections. The
//! log goes to standard error.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;

use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use starling_client::transport::Resolver;
use tokio::signal::unix::{Signal as Unix, SignalKind, signal};

use crate::node_log;
use crate::release::COMMIT;
use starling_node::NodeError;
use starling_node::config::{Address, Config, ConfigError};
use starling_node::io::log;
use starling_node::server::run;

/// Lower limits of open files to try, highest first, if the system refuses the hard limit. macOS
/// reports that limit as unlimited, but refuses more than `kern.maxfilesperproc`, which depends on
/// the machine. Its older versions refuse more than `OPEN_MAX`, which is 10,240.
const FILE_LIMIT_FALLBACKS: [u64; 7] = [1 << 20, 245_760, 122_880, 61_440, 24_576, 10_240, 4096];

/// Raises the limit of open files as far as the system allows: each log segment needs a descriptor.
pub(super) fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let set = |current: Option<u64>| setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    let Err(error) = set(limit.maximum) else { return };
    if !fallback_file_limits(limit).into_iter().any(|files| set(Some(files)).is_ok()) {
        tracing::warn!(%error, "the limit of open files stays as it is");
    }
}

/// The fallbacks that lie between the soft and the hard limit. A limit of `None` is unlimited.
fn fallback_file_limits(limit: Rlimit) -> Vec<u64> {
    let soft = limit.current.unwrap_or(u64::MAX);
    let hard = limit.maximum.unwrap_or(u64::MAX);
    FILE_LIMIT_FALLBACKS.into_iter().filter(|&files| soft < files && files < hard).collect()
}

/// Keeps SIGHUP from ending a node that is still starting. Tokio's handler outlives this runtime,
/// and the node listens to it once it has certificates to reload.
fn survive_hangups() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    runtime.block_on(async { signal(SignalKind::hangup()).map(drop) })
}

const EXIT_CODES: &str = "\
Settings come from the configuration file, then from the environment (STARLING_<SECTION>__<FIELD>, such as STARLING_NODE__LISTEN), \
then from flags; later ones win. --print-config shows the result. On SIGHUP, the node reads its certificates, log.level and \
log.slow_request_ms again.

Exit codes:
  0  stopped by SIGTERM or SIGINT, or removed from the cluster
  1  any other error
  2  invalid command line or configuration, or the cluster refuses to admit the node
  3  the data directory is in use, belongs to another node or cluster, belongs to a node that
     was removed or declared dead, or was written by a newer release
  4  address cannot be used, or no seed answers
  5  certificates missing or unusable
  6  storage failed or is damaged";

/// Exit code of a node that was told to stop twice.
const NOT_WAITED: i32 = 1;

/// The arguments of `starling node`. Common settings have their own flags; `--set` covers the rest.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub struct NodeArgs {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "STARLING_CONFIG")]
    config: Option<PathBuf>,
    /// Data directory (`node.data_dir`).
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// UDP address to listen on; port 0 picks a free one (`node.listen`).
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<Address>,
    /// Address that others use to reach this node (`node.advertise`).
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<Address>,
    /// TCP address for HTTP: data, the console, metrics and health checks (`http.listen`).
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<Address>,
    /// This node's id (`node.id`).
    #[arg(long)]
    id: Option<u64>,
    /// The cluster's name (`cluster.name`).
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// A founding member of the cluster; repeat the option for each one, including this node
    /// (`cluster.members`).
    #[arg(long = "member", value_name = "ID@HOST:PORT[@ZONE[@WEIGHT]]")]
    members: Vec<String>,
    /// If the data directory is empty, join the cluster through the running member at this address;
    /// can be repeated (`cluster.join`). The new node stores no data until you run
    /// `starling ring add`.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    join: Vec<Address>,
    /// The zone of this node, when it joins a cluster (`node.zone`).
    #[arg(long)]
    zone: Option<String>,
    /// This node's share of the keys relative to the other nodes, when it joins a cluster
    /// (`node.weight`).
    #[arg(long)]
    weight: Option<u32>,
    /// Directory with ca.pem, node.pem and node.key (`tls.dir`).
    #[arg(long, value_name = "DIR")]
    tls_dir: Option<PathBuf>,
    /// Log level: error, warn, info, debug, trace or off (`log.level`).
    #[arg(long, value_name = "LEVEL")]
    log: Option<String>,
    /// Log format (`log.format`).
    #[arg(long, value_name = "FORMAT", value_parser = ["text", "json"], ignore_case = true)]
    log_format: Option<String>,
    /// Set any other setting; can be repeated.
    #[arg(long = "set", value_name = "SECTION.FIELD=VALUE")]
    settings: Vec<String>,
    /// Print the resulting settings as a configuration file and exit.
    #[arg(long)]
    print_config: bool,
}

impl NodeArgs {
    /// Runs the node.
    pub fn run(self) -> ExitCode {
        let Err(error) = self.serve() else {
            log::flush();
            return ExitCode::SUCCESS;
        };
        log::write_last(&format!("starling: {error}"));
        ExitCode::from(error.exit_code())
    }

    fn serve(&self) -> Result<(), NodeError> {
        survive_hangups().map_err(NodeError::System)?;
        let config = self.load()?;
        if self.print_config {
            return match io::stdout().write_all(config.to_toml().as_bytes()) {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
                written => written.map_err(NodeError::System),
            };
        }
        let started = node_log::start(&config.log).map_err(NodeError::System)?;
        // The environment and the flags cannot change, and a pipe cannot be read twice.
        if self.config.as_ref().is_some_and(|file| file.is_file()) {
            let arguments = self.clone();
            node_log::follow_settings(started, config.log.clone(), move || arguments.load())
                .map_err(NodeError::System)?;
        }
        raise_file_limit();
        loop {
            match run(&config, COMMIT, Resolver::default(), say_ready, stop_signal()) {
                Err(error @ (NodeError::SetBack | NodeError::DamagedTable)) => {
                    tracing::error!(%error, "starting again");
                }
                Err(NodeError::HashedPlacement) => {
                    tracing::info!("the cluster has a hashed placement: starting again with that");
                }
                ended => return ended,
            }
        }
    }

    fn load(&self) -> Result<Config, ConfigError> {
        let environment = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        Config::load(self.config.as_deref(), environment, &self.flags()?)
    }

    fn flags(&self) -> Result<Vec<(String, String)>, ConfigError> {
        let mut flags = Vec::new();
        for setting in &self.settings {
            let parts = setting.split_once('=').filter(|(name, _)| name.contains('.'));
            let (name, value) = parts.ok_or_else(|| ConfigError::Flag(setting.clone()))?;
            flags.push((name.to_owned(), value.to_owned()));
        }
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let address = |address: &Option<Address>| address.as_ref().map(Address::to_string);
        let members = (!self.members.is_empty()).then(|| self.members.join(","));
        let seeds: Vec<&str> = self.join.iter().map(Address::as_str).collect();
        let named = [
            ("node.data_dir", path(&self.data_dir)),
            ("node.listen", address(&self.listen)),
            ("node.advertise", address(&self.advertise)),
            ("http.listen", address(&self.http)),
            ("node.id", self.id.map(|id| id.to_string())),
            ("cluster.name", self.cluster.clone()),
            ("cluster.members", members),
            ("cluster.join", (!seeds.is_empty()).then(|| seeds.join(","))),
            ("node.zone", self.zone.clone()),
            ("node.weight", self.weight.map(|weight| weight.to_string())),
            ("tls.dir", path(&self.tls_dir)),
            ("log.level", self.log.clone()),
            ("log.format", self.log_format.clone()),
        ];
        let named = named.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        flags.extend(named);
        Ok(flags)
    }
}

/// Prints the address on a thread of its own, because standard output may be a blocked pipe.
fn say_ready(address: SocketAddr) {
    let say = move || {
        // Whoever waits for this line then finds the start of the node in its log.
        log::flush();
        let mut out = io::stdout().lock();
        let said = writeln!(out, "listening on {address}").and_then(|()| out.flush());
        if let Err(error) = said {
            tracing::warn!(%error, "nobody reads standard output");
        }
    };
    if let Err(error) = thread::Builder::new().name("ready".to_owned()).spawn(say) {
        tracing::warn!(%error, "the address cannot be printed");
    }
}

/// Ready at the first SIGTERM or SIGINT. The second one ends the process at once, like a crash:
/// acknowledged writes are in the log.
async fn stop_signal() {
    // Without a handler, exceeding a file size limit (`ulimit -f`) would end the process; with one,
    // the write fails.
    if let Err(error) = signal(SignalKind::from_raw(Signal::XFSZ.as_raw())) {
        tracing::warn!(%error, "a limit on the size of files would end this node");
    }
    let signals = signal(SignalKind::terminate())
        .and_then(|terminate| Ok((terminate, signal(SignalKind::interrupt())?)));
    match signals {
        Ok((mut terminate, mut interrupt)) => {
            either(&mut terminate, &mut interrupt).await;
            tokio::spawn(async move {
                either(&mut terminate, &mut interrupt).await;
                tracing::warn!("told twice to stop: not waiting for what is in flight");
                log::flush();
                std::process::exit(NOT_WAITED);
            });
        }
        Err(error) => {
            tracing::error!(%error, "signals cannot be received: the node can only be killed");
            std::future::pending::<()>().await;
        }
    }
}

async fn either(terminate: &mut Unix, interrupt: &mut Unix) {
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

#[cfg(test)]
mod file_limit_tests {
    use super::{FILE_LIMIT_FALLBACKS, Rlimit, fallback_file_limits};

    #[test]
    fn fallbacks_neither_lower_the_soft_limit_nor_reach_the_hard_limit() {
        let fallbacks = |current, maximum| fallback_file_limits(Rlimit { current, maximum });
        // The defaults of macOS.
        assert_eq!(fallbacks(Some(256), None), FILE_LIMIT_FALLBACKS);
        assert_eq!(fallbacks(Some(4096), Some(61_440)), [24_576, 10_240]);
        assert!(fallbacks(Some(1024), Some(1024)).is_empty());
        assert!(fallbacks(None, None).is_empty());
    }
}
