//! [`Bounds`]: how many HTTP connections a node takes.

use crate::config::HttpConfig;

/// Connections of HTTP/2 by default. Each can take the memory of 32 connections of HTTP/1.1.
const HTTP2_USUAL: usize = 512;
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
    pub(super) fn of(config: &HttpConfig, files_max: Option<u64>) -> Self {
        if config.connections_max != HttpConfig::default().connections_max {
            return Self { connections: config.connections_max, http2: config.connections_max };
        }
        let free =
            files_max.and_then(|files| usize::try_from(files - FILES_KEPT.min(files / 2)).ok());
        let connections = config.connections_max.min(free.unwrap_or(usize::MAX));
        if connections < config.connections_max {
            tracing::info!(
                connections,
                "the limit of open files allows fewer HTTP connections than usual"
            );
        }
        Self { connections, http2: HTTP2_USUAL }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_leaves_files_for_storage_and_a_chosen_number_holds_as_it_is() {
        let mut config = HttpConfig::default();
        let connections = [None, Some(65_536), Some(10_240), Some(1024)];
        assert_eq!(
            connections.map(|it| Bounds::of(&config, it).connections),
            [10_000, 10_000, 6144, 512]
        );
        assert_eq!(Bounds::of(&config, None).http2, 512);
        config.connections_max = 2000;
        assert_eq!(Bounds::of(&config, Some(1024)), Bounds { connections: 2000, http2: 2000 });
    }
}
