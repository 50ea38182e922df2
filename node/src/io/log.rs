//! The node's log: what it contains, and how it reaches standard error.
//!
//! Invariants:
//!
//! - Only the log's own thread writes to standard error, so a reader that hangs holds up no other
//!   thread. Lines that find no room are dropped and counted.
//! - A process that ends or panics waits for its last lines, but only for a few seconds.
//! - A level applies to the audit trail and to the log's own notices only if it names them.

mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use tracing::{Level, Metadata};
use tracing_subscriber::filter::Directive;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

use queue::{Queue, Share};

/// The target of the audit trail.
pub(crate) const AUDIT: &str = "audit";
/// The target of what the log says about itself.
pub const NOTICES: &str = "starling_log";

const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

static QUEUE: Queue = Queue::new();
/// Starts the log's thread at its first use; `false` if the system has no thread to spare.
static HAS_THREAD: LazyLock<bool> =
    LazyLock::new(|| thread::Builder::new().name("log".to_owned()).spawn(write_forever).is_ok());
/// 0: no request counts as slow.
static SLOW_REQUEST_US: AtomicU64 = AtomicU64::new(0);

/// How lines are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// For people.
    Text,
    /// One JSON object per line.
    Json,
}

/// The log of this process. It logs until the process ends, even if this is dropped.
pub struct Log(reload::Handle<EnvFilter, Registry>);

impl Log {
    /// Starts the log, which from now on also gets the messages of panics.
    ///
    /// # Errors
    /// Its thread cannot be started, or the process has a log already.
    pub fn start(format: Format) -> io::Result<Self> {
        if !*HAS_THREAD {
            return Err(io::Error::other("cannot start the thread of the log"));
        }
        let (filter, handle) = reload::Layer::new(filter_of("info").0);
        let filtered = tracing_subscriber::registry().with(filter);
        let lines = tracing_subscriber::fmt::layer()
            .with_ansi(io::stderr().is_terminal())
            .with_writer(QueueWriter(Share::Other));
        let started = match format {
            Format::Text => filtered.with(lines).try_init(),
            Format::Json => filtered.with(lines.json()).try_init(),
        };
        started.map_err(io::Error::other)?;
        std::panic::set_hook(Box::new(report_panic));
        Ok(Self(handle))
    }

    /// Sets what is logged: `level` has comma-separated directives.
    pub fn set_level(&self, level: &str) {
        let (filter, unreadable) = filter_of(level);
        if let Err(error) = self.0.reload(filter) {
            tracing::error!(target: NOTICES, %error, "log.level cannot be set");
        }
        for directive in unreadable {
            tracing::warn!(target: NOTICES, directive, "this part of log.level is ignored");
        }
    }
}

/// Sets how long a request may take without being logged; 0: any time.
pub fn set_slow_request_ms(ms: u64) {
    SLOW_REQUEST_US.store(ms.saturating_mul(1000), Ordering::Relaxed);
}

/// Whether a request that took this long belongs in the log.
pub(crate) fn is_slow(took_us: u64) -> bool {
    (1..took_us).contains(&SLOW_REQUEST_US.load(Ordering::Relaxed))
}

/// How many lines have not reached standard error, because it was blocked or has failed.
pub fn dropped_lines() -> u64 {
    QUEUE.dropped_lines()
}

/// Waits until all lines are written, or gives up on a reader that hangs.
pub fn flush() {
    QUEUE.wait_until_written(FLUSH_TIMEOUT);
}

/// Writes why the process or a thread ends, after all earlier lines, and [flushes](flush). This
/// works before the log is started, too.
pub fn write_last(text: &str) {
    let line = format!("{text}\n");
    if *HAS_THREAD {
        QUEUE.push(Share::Notices, line.as_bytes());
        flush();
    } else {
        // If standard error is closed, the exit code remains.
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

/// The filter for a level, and the directives that could not be read. The library's lenient parser
/// would report those on standard error.
fn filter_of(level: &str) -> (EnvFilter, Vec<&str>) {
    let mut filter = EnvFilter::new(format!("{AUDIT}=info,{NOTICES}=info"));
    let mut unreadable = Vec::new();
    for text in level.split(',').filter(|text| !text.is_empty()) {
        match text.parse::<Directive>() {
            Ok(directive) => filter = filter.add_directive(directive),
            Err(_) => unreadable.push(text),
        }
    }
    (filter, unreadable)
}

fn write_forever() {
    loop {
        QUEUE.write_waiting(&mut io::stderr(), |dropped| {
            tracing::warn!(
                target: NOTICES,
                lines = dropped.lines,
                audit_lines = dropped.audit_lines,
                "dropped lines of the log, because standard error did not take them"
            );
        });
    }
}

/// Replaces the standard report, which would wait for standard error without end.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let mut text = format!("thread '{}' {panic}", thread::current().name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("\nstack backtrace:\n{backtrace}");
    }
    write_last(&text);
}

/// Puts lines into one share of the queue. The formatter writes each line with one call.
#[derive(Clone, Copy)]
struct QueueWriter(Share);

impl MakeWriter<'_> for QueueWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, line: &Metadata<'_>) -> Self {
        Self(match line.target() {
            AUDIT if *line.level() == Level::INFO => Share::Acts,
            AUDIT => Share::Refusals,
            NOTICES => Share::Notices,
            _ => Share::Other,
        })
    }
}

impl Write for QueueWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        QUEUE.push(self.0, line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
