//! [`Settings`]: what a life consists of.

use std::path::PathBuf;

use clap::ValueEnum;

use super::{Kind, Step};
use crate::real::workers::Library;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Determines the data, and the choices within steps.
    pub seed: u64,
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// The keyspaces: at least one, and none twice.
    pub keyspaces: Vec<Kind>,
    /// `storage.changes_bytes_max` of all nodes.
    pub change_log_mib: u16,
    /// The clients for Python and TypeScript that consume too. Python's also runs the shop.
    pub libraries: Vec<Library>,
    /// The `starling` program to run; `None` for the one beside this program.
    pub program: Option<PathBuf>,
    /// Keep data and logs even if all promises held.
    pub keep: bool,
    /// Receives progress messages.
    pub narrate: fn(&str),
}

impl Settings {
    /// The command that repeats this many steps of the run.
    pub fn replay(&self, steps: usize) -> String {
        let Self { seed, change_log_mib, .. } = self;
        let mut line =
            format!("starling-chaos life --seed {seed} --change-log-mib {change_log_mib}");
        if self.keyspaces != Kind::value_variants() {
            line += &format!(" --keyspaces {}", names(&self.keyspaces));
        }
        for library in &self.libraries {
            line += &match library {
                Library::Python { sources, interpreter } => {
                    format!(
                        " --python {} --interpreter {}",
                        sources.display(),
                        interpreter.display()
                    )
                }
                Library::TypeScript { package } => format!(" --typescript {}", package.display()),
            };
        }
        if let Some(program) = &self.program {
            line += &format!(" --program {}", program.display());
        }
        format!("{line} --only {}", names(&self.steps[..steps.min(self.steps.len())]))
    }

    pub(super) fn change_log_bytes(&self) -> usize {
        usize::from(self.change_log_mib) << 20
    }

    /// What a flood writes to all busy keyspaces together.
    pub(super) fn flood_bytes(&self) -> usize {
        3 * self.change_log_bytes().min(2 << 20)
    }
}

/// The name of a step or a keyspace on the command line.
pub(super) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("none is skipped").get_name().to_owned()
}

fn names(values: &[impl ValueEnum]) -> String {
    values.iter().map(name).collect::<Vec<_>>().join(",")
}
