//! Fault injection for real processes: a cluster of `starling` nodes on this machine, used through
//! the public client library while processes, networks, clocks and disks fail, and judged by the
//! same checkers as the simulator.
//!
//! | file | contents |
//! |---|---|
//! | `run.rs`, `settings.rs`, `verdict.rs` | one run, from the first start to the verdict |
//! | `verify.rs` | the same load and checkers on a cluster that somebody else runs |
//! | `schedule.rs`, `nemesis/` | the faults and their times; one kind of fault per file |
//! | `workload/`, `load.rs` | the requests of clients; the sessions that send them |
//! | `recorder.rs`, `tails.rs`, `watch.rs` | record requests, answers, change logs and nodes |
//! | `consumers.rs` | consumers of the logs of a keyspace |
//! | `groups.rs` | members of consumer groups |
//! | `kafka.rs` | clients of Kafka's protocol |
//! | `workers/` | the clients for Python and TypeScript, with faults and checkers of their own |
//! | `cluster/` | the processes, what can be broken about them, and how they come and go |
//! | `operator.rs`, `rings.rs` | change the ring; record its epochs |
//! | `disk.rs`, `syncs.rs` | their disks |
//! | `proxy.rs`, `ports.rs`, `firewall.rs` | their network |
//! | `progress/` | how long requests wait while one node has a fault |
//! | `scenario/` | regression scenarios |
//! | `judge.rs` | limits that only apply to processes |
//!
//! Invariants:
//!
//! - A seed determines the schedule and the workload. The results differ from run to run, because
//!   clocks and threads are real.
//! - All times are microseconds of the recorder's `time::Clock`.
//! - Everything started is stopped, unmounted and removed at the end; only the files of a failed
//!   run stay.

mod cluster;
mod consumers;
pub(crate) mod disk;
mod firewall;
mod groups;
mod judge;
pub(crate) mod kafka;
mod load;
pub mod nemesis;
mod operator;
mod ports;
pub mod progress;
mod proxy;
mod recorder;
mod replicas;
mod rings;
pub(crate) mod run;
mod scenario;
mod schedule;
mod settings;
pub(crate) mod syncs;
mod tails;
pub(crate) mod time;
mod transfers;
mod verdict;
mod verify;
mod watch;
pub mod workers;
pub mod workload;

pub use run::run;
pub use scenario::{Scenario, ScenarioError};
pub use settings::Settings;
pub use verdict::Verdict;
pub use verify::{VerifySettings, verify};
