//! [`Shop`]: a whole application in Python, as the manual teaches it. Each of its orders must be
//! paid exactly once, and a Kafka group's copy must equal its keyspaces.
//!
//! The shop judges itself. This file only starts it.
//!
//! | file | contents |
//! |---|---|
//! | `run_shop.py`, `actions.py` | the command line, and what a life asks of the shop |
//! | `premises.py`, `ledger.py` | the keyspaces and the queues; what the cluster has answered |
//! | `customers.py`, `billing.py`, `mailing.py`, `kafka_copy.py` | checkouts; payments; mails; the Kafka group |
//! | `verdict.py` | the judge |
//! | `polling.py`, `workers.py` | wait for conditions, and for empty queues |

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::cluster::Access;
use super::consumers::of_program;
use super::failure::{Outcome, Problem};
use super::{Settings, Step};
use crate::processes::io_error;
use crate::real::workers::Library;

/// As in `premises.py`.
pub(super) const KEYSPACES: [&str; 5] =
    ["shop-orders", "shop-accounts", "shop-stock", "shop-payments", "shop-mails"];

const PROGRAM: &str = "run_shop.py";
const FILES: [(&str, &str); 11] = [
    (PROGRAM, include_str!("run_shop.py")),
    ("actions.py", include_str!("actions.py")),
    ("billing.py", include_str!("billing.py")),
    ("customers.py", include_str!("customers.py")),
    ("kafka_copy.py", include_str!("kafka_copy.py")),
    ("ledger.py", include_str!("ledger.py")),
    ("mailing.py", include_str!("mailing.py")),
    ("polling.py", include_str!("polling.py")),
    ("premises.py", include_str!("premises.py")),
    ("verdict.py", include_str!("verdict.py")),
    ("workers.py", include_str!("workers.py")),
];
/// The shop bounds each of its waits, so only a client that hangs takes this long.
const RUN_MAX: Duration = Duration::from_mins(10);
/// What the 13 writes of an order leave at a replica, with their retries, locks and statuses.
const CHECKOUT_BYTES: usize = 20 << 10;

/// The installed program. Its state is in its directory, so all clones are the same shop.
#[derive(Clone)]
pub(super) struct Shop {
    dir: PathBuf,
    interpreter: PathBuf,
    /// The directory that has the package `starling`.
    client: PathBuf,
    seed: u64,
}

impl Shop {
    /// Writes the program to a directory in `parent`; `None` if the run has no client for Python.
    pub(super) fn install(settings: &Settings, parent: &Path) -> Outcome<Option<Self>> {
        let python = settings.libraries.iter().find_map(|library| match library {
            Library::Python { sources, interpreter } => Some((sources, interpreter)),
            Library::TypeScript { .. } => None,
        });
        let Some((sources, interpreter)) = python else { return Ok(None) };
        let dir = parent.join("shop");
        fs::create_dir(&dir).map_err(io_error("the shop's directory"))?;
        for (name, text) in FILES {
            fs::write(dir.join(name), text).map_err(io_error(name))?;
        }
        Ok(Some(Self {
            dir,
            interpreter: interpreter.clone(),
            client: sources.clone(),
            seed: settings.seed,
        }))
    }

    /// Takes these actions of `run_shop.py`. Returns the bytes that a replica may keep for it.
    pub(super) async fn act(&self, access: &Access, actions: &[&str]) -> Outcome<usize> {
        let mut command = Command::new(&self.interpreter);
        command.arg("-B").arg(self.dir.join(PROGRAM)).env("PYTHONPATH", &self.client);
        command.arg("--dir").arg(&self.dir).arg("--seed").arg(self.seed.to_string());
        command.arg("--nodes").arg(access.addresses.join(","));
        command.arg("--brokers").arg(access.brokers.join(",")).args(actions);
        // A proxy of this machine must not come between the client and the nodes.
        command.env("no_proxy", "*").env("NO_PROXY", "*");
        let Ok(ended) = tokio::time::timeout(RUN_MAX, of_program(&mut command)).await else {
            return Err(Problem::Broken(format!("the shop does not finish {actions:?}")));
        };
        let lines = ended.map_err(|problem| problem.at("the shop"))?;
        let checkouts = lines.last().and_then(|line| line["checkouts"].as_u64());
        let checkouts = checkouts.and_then(|count| usize::try_from(count).ok());
        checkouts
            .map(|count| count * CHECKOUT_BYTES)
            .ok_or_else(|| Problem::Broken(format!("the shop has printed {lines:?}")))
    }

    /// Trades during a step, or undergoes what the step does to other keyspaces.
    pub(super) async fn accompany(&self, access: &Access, step: Step) -> Outcome {
        let action = match step {
            // These steps tell the shop what to do, because it must rest at the restored time.
            Step::Restore | Step::Lose | Step::Rewind | Step::Move | Step::Failover => {
                return Ok(());
            }
            // Its workers and its group must be stopped.
            Step::Grow => return Ok(()),
            Step::Drop | Step::Undrop => "drop",
            Step::Age => "age",
            _ => "trade",
        };
        self.act(access, &[action]).await.map(drop)
    }
}
