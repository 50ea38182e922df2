//! The table of flights of each [`Owner`].

use crate::Core;
use crate::flights::Owner;
use crate::instant::{Instant, earlier};
use crate::kernel::Kernel;
use crate::work::Table;

macro_rules! tables {
    ($($owner:ident => $($field:ident).+,)*) => {
        impl Core {
            pub(crate) fn table(&self, owner: Owner) -> &dyn Table {
                match owner {
                    $(Owner::$owner => &self.$($field).+,)*
                }
            }

            pub(super) fn table_mut(&mut self, owner: Owner) -> (&mut dyn Table, &Kernel) {
                match owner {
                    $(Owner::$owner => (&mut self.$($field).+, &self.kernel),)*
                }
            }

            /// When the next timer of any flight expires. This runs after every input, so it makes
            /// no indirect calls.
            pub(super) fn next_timer(&self) -> Option<Instant> {
                let first = None;
                $(let first = earlier(first, self.$($field).+.poll_timeout());)*
                first
            }
        }
    };
}

tables! {
    Puts => writes.puts,
    Lookups => writes.lookups,
    Conditionals => writes.conditionals,
    Imports => writes.imports,
    Producers => producers.flights,
    Reads => reads.flights,
    Served => serving.flights,
    ServedLogs => serving_logs.flights,
    LogLink => link.flights,
    LogSubscriptions => subscriptions.logs,
    Subscriptions => subscriptions.flights,
    Tail => subscriptions.tail.flights,
    Stamps => stamps.flights,
    Handoff => handoff.flights,
    AntiEntropy => comparisons.flights,
    Admission => admission.flights,
    Agreement => agreement.flights,
    Status => status.flights,
    Transfers => moves.learner.flights,
    Holdings => moves.holdings.flights,
    Operator => operator.flights,
    Backups => backups.flights,
    Across => writes.across,
    Expiries => expiries.flights,
}
