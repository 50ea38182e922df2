//! [`Bounds`]: how many HTTP connections a node takes.

use crate::config::HttpConfig;
use crate::memory::MemoryPlan;

/// File descriptors that are left to storage and the other listeners, unless that is over half of all.
const FILES_KEPT: u64 = 4096;

/// The most connections at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) connections: usize,
    /// How many of them may use HTTP/2. Further clients are offered only HTTP/1.1.
    pub(super) http2: usize,
}

impl Bounds {
    /// The bounds of a process that may open this many files, if there is a limit.
    pub(super) fn of(config: &HttpConfig, plan: &MemoryPlan, files_max: Option<u64>) -> Self {
        if config.connections_max != HttpConfig::default().connections_max {
            return Self { connections: config.connections_max, http2: config.connections_max };
        }
        let free =
            files_max.and_then(|files| usize::try_from(files - FILES_KEPT.min(files / 2)).ok());
        let connections = plan.http_connections.min(free.unwrap_or(usize::MAX));
        if connections < plan.http_connections {
            tracing::info!(
                connections,
                "the limit of open files allows fewer HTTP connections than usual"
            );
        }
        Self { connections, http2: plan.http2_connections }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_leaves_files_for_storage_and_a_chosen_number_holds_as_it_is() {
        let mut config = HttpConfig::default();
        let plan = MemoryPlan::on_machine(&crate::config::Config::default(), None);
        let connections = [None, Some(65_536), Some(10_240), Some(1024)];
        assert_eq!(
            connections.map(|it| Bounds::of(&config, &plan, it).connections),
            [10_000, 10_000, 6144, 512]
        );
        assert_eq!(Bounds::of(&config, &plan, None).http2, 512);
        config.connections_max = 2000;
        assert_eq!(
            Bounds::of(&config, &plan, Some(1024)),
            Bounds { connections: 2000, http2: 2000 }
        );
    }
}
