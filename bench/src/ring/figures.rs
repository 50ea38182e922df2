//! [`Figures`]: what a run has measured, as rows for `scripts/bench`.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::{Duration, Instant};

const MIB: f64 = 1_048_576.0;

/// What was measured of one change.
pub(super) struct Moved {
    /// From its target to its switch.
    pub(super) time: Range<Instant>,
    pub(super) copying: Duration,
    /// Its longest joint epoch.
    pub(super) joint: Duration,
    /// Bytes that the nodes have copied.
    pub(super) bytes: f64,
    /// Bytes by which the shares of the nodes have grown: no way to the new layout copies less.
    pub(super) bytes_min: f64,
    /// From the switch until nodes that stay had freed what they lost; `None` if none lost anything.
    pub(super) freed_after: Option<Duration>,
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct Figures {
    /// The rows of each change.
    rows: Vec<(String, f64)>,
    slowdown_max: f64,
    bytes: f64,
    bytes_min: f64,
    joint_max: Duration,
    freed_after_max: Duration,
    /// Of the change without load, in bytes per second.
    rate: f64,
}

impl Figures {
    /// Adds a change under load, with the 99th percentiles of puts during it and without it.
    pub(super) fn add(
        &mut self,
        title: &str,
        moved: &Moved,
        during: Option<Duration>,
        without: Option<Duration>,
    ) {
        let mut row = |what, figure| self.rows.push((format!("{title}: {what}"), figure));
        row("duration, s", (moved.time.end - moved.time.start).as_secs_f64());
        row("moved, MiB", moved.bytes / MIB);
        row("moved, of the minimum", moved.bytes / moved.bytes_min);
        row("joint epoch, at most, s", moved.joint.as_secs_f64());
        if let Some((during, without)) = during.zip(without) {
            row("p99 of puts, ms", during.as_secs_f64() * 1000.0);
            row("p99 of puts without a move, ms", without.as_secs_f64() * 1000.0);
            self.slowdown_max = self.slowdown_max.max(during.div_duration_f64(without));
        }
        self.bytes += moved.bytes;
        self.bytes_min += moved.bytes_min;
        self.joint_max = self.joint_max.max(moved.joint);
        self.freed_after_max = self.freed_after_max.max(moved.freed_after.unwrap_or_default());
    }

    /// Adds the change without load and without a throttle, whose copying was paused until `resumed`.
    pub(super) fn add_idle(&mut self, moved: &Moved, resumed: Instant) {
        let copying = moved.time.start + moved.copying - resumed;
        // What was copied twice does not count.
        self.rate = moved.bytes.min(moved.bytes_min) / copying.as_secs_f64();
    }

    /// A title and a figure in each line, with a tab between them.
    pub(super) fn finish(
        self,
        (requests, failures): (u64, u64),
        written: usize,
        consumed: usize,
    ) -> String {
        let summary = [
            ("requests at QUORUM", number(requests)),
            ("failed requests", number(failures)),
            ("acknowledged writes, all read back", number(written as u64)),
            ("events of a Kafka group, all at their offsets", number(consumed as u64)),
            ("p99 of puts in the worst move, of that without", self.slowdown_max),
            ("copy rate of an unthrottled learner, idle, MiB/s", self.rate / MIB),
            ("bytes moved, of the minimum", self.bytes / self.bytes_min),
            ("longest joint epoch, at most, s", self.joint_max.as_secs_f64()),
            ("space of tables is free after, s", self.freed_after_max.as_secs_f64()),
        ];
        let rows = self.rows.iter().map(|(title, figure)| (title.as_str(), *figure));
        let mut text = String::new();
        for (title, figure) in summary.into_iter().chain(rows) {
            let _ = writeln!(text, "{title}\t{figure}");
        }
        text
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts and sizes, far below 2^52")]
pub(super) fn number(count: u64) -> f64 {
    count as f64
}
