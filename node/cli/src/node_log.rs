//! Starts the log of `starling node`, and applies its settings again on every SIGHUP.
//!
//! Invariant: settings that cannot be read change nothing. They are read on a thread of their own,
//! so a file on a slow disk does not hold up the node.

use std::{io, thread};

use starling_node::config::{Config, ConfigError, LogConfig, LogFormat};
use starling_node::io::log::{self, Format, Log, NOTICES};
use tokio::signal::unix::{SignalKind, signal};

/// Starts the log with these settings.
pub(super) fn start(config: &LogConfig) -> io::Result<Log> {
    let log = Log::start(match config.format {
        LogFormat::Text => Format::Text,
        LogFormat::Json => Format::Json,
    })?;
    apply(&log, config);
    Ok(log)
}

/// From now on, calls `load` on every SIGHUP and applies what has changed since `in_use`.
pub(super) fn follow_settings(
    log: Log,
    mut in_use: LogConfig,
    load: impl Fn() -> Result<Config, ConfigError> + Send + 'static,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut hangups = runtime.block_on(async { signal(SignalKind::hangup()) })?;
    let follow = move || {
        while runtime.block_on(hangups.recv()).is_some() {
            match load() {
                Ok(config) => {
                    // The format stays: a program that reads the log relies on it.
                    let wanted = LogConfig { format: in_use.format, ..config.log };
                    if wanted != in_use {
                        apply(&log, &wanted);
                        let LogConfig { level, slow_request_ms, .. } = &wanted;
                        tracing::info!(target: NOTICES, level, slow_request_ms, "the log has new settings");
                        in_use = wanted;
                    }
                }
                Err(error) => {
                    // As a string, because the error of a file has several lines.
                    let error = error.to_string();
                    tracing::warn!(target: NOTICES, error, "the log keeps its settings, and a restart would fail");
                }
            }
        }
    };
    thread::Builder::new().name("log-settings".to_owned()).spawn(follow).map(drop)
}

fn apply(log: &Log, config: &LogConfig) {
    log.set_level(&config.level);
    log::set_slow_request_ms(config.slow_request_ms);
}
