//! The results of a run: counts, latencies in HDR histograms, processor time of the servers.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde_json::{Value, json};

/// Largest recorded latency, in microseconds: one minute.
const LATENCY_US_MAX: u64 = 60_000_000;

/// Latencies and errors of one kind of operation.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    latency_us: Histogram<u64>,
    errors: u64,
    last_error: Option<String>,
}

impl Measured {
    pub(crate) fn new() -> Self {
        let latency_us = Histogram::new_with_bounds(1, LATENCY_US_MAX, 3);
        let latency_us = latency_us.expect("1 us to a minute at three digits is a valid histogram");
        Self { latency_us, errors: 0, last_error: None }
    }

    /// Records a successful operation.
    pub(crate) fn record(&mut self, latency: Duration) {
        let us = u64::try_from(latency.as_micros()).unwrap_or(LATENCY_US_MAX);
        self.latency_us.saturating_record(us.max(1));
    }

    /// Records a failed operation.
    pub(crate) fn record_error(&mut self, error: String) {
        self.errors += 1;
        self.last_error = Some(error);
    }

    /// Number of successful operations.
    pub(crate) fn count(&self) -> u64 {
        self.latency_us.len()
    }

    /// Number of failed operations.
    pub(crate) fn errors(&self) -> u64 {
        self.errors
    }

    fn to_json(&self, elapsed: Duration) -> Value {
        let q = |quantile| self.latency_us.value_at_quantile(quantile);
        json!({
            "operations": self.count(),
            "errors": self.errors,
            "last_error": self.last_error,
            "per_second": rate(self.count(), elapsed),
            "latency_us": {
                "p50": q(0.5), "p90": q(0.9), "p99": q(0.99), "p999": q(0.999),
                "max": self.latency_us.max(), "mean": self.latency_us.mean(),
            },
        })
    }

    pub(crate) fn line(&self, name: &str, elapsed: Duration) -> String {
        let ms = |quantile| micros_as_ms(self.latency_us.value_at_quantile(quantile));
        format!(
            "{name:<6} {:>9.0}/s  p50 {:>7.3} ms  p90 {:>7.3}  p99 {:>7.3}  p99.9 {:>7.3}  max {:>8.3}  errors {}",
            rate(self.count(), elapsed),
            ms(0.5),
            ms(0.9),
            ms(0.99),
            ms(0.999),
            micros_as_ms(self.latency_us.max()),
            self.errors,
        )
    }
}

/// What all clients of a run have measured.
#[derive(Clone, Debug)]
pub(crate) struct Results {
    pub(crate) puts: Measured,
    pub(crate) gets: Measured,
    /// Writes, until a consumer of the changes had them.
    pub(crate) arrived: Measured,
    last_success: Instant,
    /// The longest time in which no request succeeded.
    pause: Duration,
}

impl Results {
    pub(crate) fn new(now: Instant) -> Self {
        let [puts, gets, arrived] = std::array::from_fn(|_| Measured::new());
        Self { puts, gets, arrived, last_success: now, pause: Duration::ZERO }
    }

    pub(crate) fn record_success(&mut self, now: Instant) {
        self.pause = self.pause.max(now - self.last_success);
        self.last_success = now;
    }
}

/// The results of a run.
#[derive(Debug)]
pub(crate) struct Report {
    /// A description of the run.
    pub(crate) title: String,
    /// Its duration.
    pub(crate) elapsed: Duration,
    pub(crate) results: Results,
    /// Processor time of the processes given by `--pid`, in microseconds.
    pub(crate) server_cpu_us: Option<u64>,
    /// Processor time of the generator itself, in microseconds.
    pub(crate) own_cpu_us: u64,
}

impl Report {
    /// The report as JSON.
    pub(crate) fn to_json(&self) -> Value {
        let Results { puts, gets, arrived, pause, .. } = &self.results;
        json!({
            "title": self.title,
            "elapsed_ms": u64::try_from(self.elapsed.as_millis()).unwrap_or(u64::MAX),
            "put": puts.to_json(self.elapsed),
            "get": gets.to_json(self.elapsed),
            "change": arrived.to_json(self.elapsed),
            "longest_pause_us": pause.as_micros(),
            "server_cpu_us": self.server_cpu_us,
            "own_cpu_us": self.own_cpu_us,
        })
    }

    /// The report as text.
    pub(crate) fn to_text(&self) -> String {
        let Results { puts, gets, arrived, pause, .. } = &self.results;
        let mut text = format!("{}\n", self.title);
        for (name, measured) in [("put", puts), ("get", gets), ("change", arrived)] {
            if measured.count() + measured.errors() > 0 {
                text += &format!("  {}\n", measured.line(name, self.elapsed));
            }
            if let Some(error) = &measured.last_error {
                text += &format!("        last error: {error}\n");
            }
        }
        if puts.count() + gets.count() > 0 {
            text +=
                &format!("  longest time without a success {:.1} ms\n", pause.as_secs_f64() * 1e3);
        }
        let operations = (puts.count() + gets.count()).max(1);
        if let Some(cpu) = self.server_cpu_us {
            let (server, own) = (cpu / operations, self.own_cpu_us / operations);
            text += &format!("  cpu   servers {server} us an operation, generator {own} us\n");
        }
        text
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts of a run, far below 2^52")]
fn rate(count: u64, elapsed: Duration) -> f64 {
    count as f64 / elapsed.as_secs_f64().max(f64::EPSILON)
}

#[expect(clippy::cast_precision_loss, reason = "at most a minute in microseconds")]
fn micros_as_ms(us: u64) -> f64 {
    us as f64 / 1000.0
}
