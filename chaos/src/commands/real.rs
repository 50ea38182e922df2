//! `starling-chaos run`, `verify` and `scenario`: their arguments and their output.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum};
use starling_chaos::processes::HarnessError;
use starling_chaos::real::nemesis::Kind;
use starling_chaos::real::workload::WorkloadKind;
use starling_chaos::real::{
    Scenario, ScenarioError, Settings, Verdict, VerifySettings, run, verify,
};

/// Selects all kinds of faults.
const ALL: &str = "all";

#[derive(Debug, Args)]
pub(crate) struct RunArguments {
    /// Number of nodes.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Time under load and faults.
    #[arg(long, default_value = "1m", value_parser = duration)]
    duration: Duration,
    #[command(flatten)]
    load: LoadArguments,
    /// Kinds of faults, separated by commas: kill, pause, partition, latency, firewall, clock,
    /// disk, stall, wipe, clients, topology; or all of those. Also machine, which needs six
    /// or nine nodes and does not go with topology.
    #[arg(long, value_delimiter = ',', default_value = "kill,pause,partition,clock,wipe")]
    nemesis: Vec<String>,
    /// Time of a round trip between two nodes, to which faults may add.
    #[arg(long, default_value_t = 0, value_parser = round_trip_ms())]
    round_trip_ms: u64,
    /// The `starling` program to run. Defaults to `STARLING_BIN`, or to the one beside this
    /// program.
    #[arg(long)]
    program: Option<PathBuf>,
    /// Keep data and logs even if all guarantees held.
    #[arg(long)]
    keep: bool,
    /// Print the planned faults and exit.
    #[arg(long)]
    plan: bool,
}

#[derive(Debug, Args)]
struct LoadArguments {
    /// What clients do, separated by commas. `kafka` and `transfers` work only with `run`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "register,append,delete,log")]
    workload: Vec<WorkloadKind>,
    /// Number of clients, each with one request at a time.
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// Operations per second, of all clients together.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Seed of the requests and the faults. Random by default.
    #[arg(long)]
    seed: Option<u64>,
    /// Write an HTML report to this file. By default one is written only if a guarantee was broken.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArguments {
    /// Addresses of any nodes (`host:port`), separated by commas.
    #[arg(long, value_delimiter = ',', required = true, value_parser = address)]
    connect: Vec<String>,
    /// Directory with `ca.pem`, `client.pem` and `client.key`.
    #[arg(long, env = "STARLING_TLS")]
    tls: PathBuf,
    /// Duration of the load.
    #[arg(long, default_value = "1m", value_parser = duration)]
    duration: Duration,
    #[command(flatten)]
    load: LoadArguments,
}

#[derive(Debug, Args)]
pub(crate) struct ScenarioArguments {
    /// Scenarios to play. Defaults to all.
    #[arg(value_enum)]
    scenarios: Vec<Scenario>,
}

impl ScenarioArguments {
    pub(crate) fn run(self) -> ExitCode {
        let is_all = self.scenarios.is_empty();
        let wanted = if is_all { Scenario::value_variants() } else { &self.scenarios[..] };
        let mut code = ExitCode::SUCCESS;
        for scenario in wanted {
            if let Some(obstacle) = scenario.obstacle() {
                println!("{:8} {scenario}: {obstacle}", "skipped");
                if !is_all {
                    code = ExitCode::from(2);
                }
                continue;
            }
            match scenario.play(narrate) {
                Ok(seen) => println!("{:8} {scenario}: {seen}", "ok"),
                Err(error @ ScenarioError::Harness(_)) => {
                    println!("{:8} {scenario}: {error}", "error");
                    code = ExitCode::from(2);
                }
                Err(error) => {
                    println!("{:8} {scenario}: {error}", "FAILED");
                    code = ExitCode::FAILURE;
                }
            }
        }
        code
    }
}

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if duration < Duration::from_secs(1) {
        Err("less than a second".to_owned())
    } else {
        Ok(duration)
    }
}

/// Parses the time of a round trip. It must stay below the timeout of gossip's probes.
pub(super) fn round_trip_ms() -> RangedU64ValueParser {
    RangedU64ValueParser::new().range(0..=400)
}

fn address(text: &str) -> Result<String, &'static str> {
    let port = text.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    port.map(|_| text.to_owned()).ok_or("expected HOST:PORT")
}

/// Checks that the report can be written, before a long run.
pub(super) fn check_report(report: Option<&Path>) -> Result<(), ExitCode> {
    let Some(path) = report else { return Ok(()) };
    std::fs::File::options().create(true).append(true).open(path).map(drop).map_err(|error| {
        eprintln!("--report {}: {error}", path.display());
        ExitCode::from(2)
    })
}

pub(super) fn narrate(line: &str) {
    eprintln!("{line}");
}

pub(super) fn draw_seed() -> u64 {
    use rand::TryRng;
    // Without randomness any seed will do. 32 bits, because people copy it.
    rand::rngs::SysRng.try_next_u32().unwrap_or(1).into()
}

/// Parses the kinds of faults. `all` skips, with a message, those that this machine does not
/// support.
fn kinds(names: &[String]) -> Result<Vec<Kind>, String> {
    let mut kinds = Vec::new();
    for name in names {
        if name == ALL {
            let possible = Kind::value_variants().iter().filter(|kind| match kind.obstacle() {
                Some(obstacle) => {
                    eprintln!("skipping {kind}: {obstacle}");
                    false
                }
                None => true,
            });
            // Machines need a cluster of their own shape.
            kinds.extend(possible.filter(|kind| **kind != Kind::Machine));
        } else if !name.is_empty() && name != "none" {
            let kind = Kind::from_str(name, false).map_err(|_| {
                let known: Vec<String> =
                    Kind::value_variants().iter().map(ToString::to_string).collect();
                format!("{name}: expected {ALL}, none, or some of {}", known.join(", "))
            })?;
            if let Some(obstacle) = kind.obstacle() {
                return Err(format!("{kind}: {obstacle}"));
            }
            kinds.push(kind);
        }
    }
    kinds.sort_unstable();
    kinds.dedup();
    Ok(kinds)
}

impl RunArguments {
    pub(crate) fn run(self) -> ExitCode {
        let kinds = match kinds(&self.nemesis) {
            Ok(kinds) => kinds,
            Err(problem) => {
                eprintln!("--nemesis {problem}");
                return ExitCode::from(2);
            }
        };
        let settings = Settings {
            seed: self.load.seed.unwrap_or_else(draw_seed),
            nodes: self.nodes,
            duration: self.duration,
            workloads: self.load.workload.clone(),
            kinds,
            round_trip: Duration::from_millis(self.round_trip_ms),
            clients: self.load.clients,
            rate: self.load.rate,
            program: self.program.clone(),
            environment: Vec::new(),
            keep: self.keep,
            narrate,
        };
        if self.plan {
            print!("{}", settings.plan());
            return ExitCode::SUCCESS;
        }
        if let Err(code) = check_report(self.load.report.as_deref()) {
            return code;
        }
        let replay = settings.replay();
        eprintln!("{replay}");
        conclude(run(&settings), &replay, self.load.report)
    }
}

impl VerifyArguments {
    pub(crate) fn run(self) -> ExitCode {
        if let Err(code) = check_report(self.load.report.as_deref()) {
            return code;
        }
        let seed = self.load.seed.unwrap_or_else(draw_seed);
        let settings = VerifySettings {
            connect: self.connect,
            tls: self.tls,
            seed,
            duration: self.duration,
            workloads: self.load.workload,
            clients: self.load.clients,
            rate: self.load.rate,
            narrate,
        };
        let replay = format!("repeat the command with --seed {seed}, and cause the same faults");
        conclude(verify(&settings), &replay, self.load.report)
    }
}

pub(super) fn conclude(
    verdict: Result<Verdict, HarnessError>,
    replay: &str,
    report: Option<PathBuf>,
) -> ExitCode {
    let verdict = match verdict {
        Ok(verdict) => verdict,
        Err(error) => {
            eprintln!("could not run: {error}");
            return ExitCode::from(2);
        }
    };
    for violation in &verdict.violations {
        println!("{violation}\n");
    }
    println!("{}", verdict.summary());
    if let Some(files) = &verdict.files {
        println!("data and logs: {}", files.display());
    }
    let usual = || {
        let name = format!("starling-chaos-{}.html", std::process::id());
        (!verdict.violations.is_empty()).then(|| std::env::temp_dir().join(name))
    };
    if let Some(path) = report.or_else(usual) {
        match std::fs::write(&path, verdict.report("", replay)) {
            Ok(()) => println!("report: {}", path.display()),
            Err(error) => eprintln!("report {}: {error}", path.display()),
        }
    }
    if verdict.violations.is_empty() {
        println!("all guarantees held");
        return ExitCode::SUCCESS;
    }
    println!("to repeat this run: {replay}");
    ExitCode::FAILURE
}
