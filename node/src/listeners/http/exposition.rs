//! [`Exposition`]: metrics in the text format of Prometheus, version 0.0.4.
//!
//! <https://prometheus.io/docs/instrumenting/exposition_formats/>

use std::fmt::{Display, Write};

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A metric's type.
#[derive(Clone, Copy, Debug)]
pub(super) enum Type {
    /// Its name ends in `_total`.
    Counter,
    Gauge,
    Histogram,
}

#[derive(Debug, Default)]
pub(super) struct Exposition(String);

impl Exposition {
    /// Starts a metric, to be followed by its samples.
    pub(super) fn metric<'a>(&'a mut self, name: &'a str, of: Type, help: &str) -> Metric<'a> {
        let of = match of {
            Type::Counter => "counter",
            Type::Gauge => "gauge",
            Type::Histogram => "histogram",
        };
        self.push(format_args!("# HELP {name} {help}\n# TYPE {name} {of}\n"));
        Metric { text: self, name }
    }

    /// A metric with one sample.
    pub(super) fn single(&mut self, name: &str, of: Type, help: &str, value: impl Display) {
        self.metric(name, of, help).sample(&[], value);
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }

    fn push(&mut self, text: std::fmt::Arguments<'_>) {
        self.0.write_fmt(text).expect("a string takes everything");
    }
}

/// A metric whose samples are being written.
#[derive(Debug)]
pub(super) struct Metric<'a> {
    text: &'a mut Exposition,
    name: &'a str,
}

impl Metric<'_> {
    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.part("", labels, value);
    }

    /// A sample of a histogram: `suffix` is `_bucket`, `_sum` or `_count`.
    pub(super) fn part(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        let Self { text, name } = self;
        text.push(format_args!("{name}{suffix}"));
        for (at, (label, value)) in labels.iter().enumerate() {
            let before = if at == 0 { '{' } else { ',' };
            let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            text.push(format_args!("{before}{label}=\"{value}\""));
        }
        let after = if labels.is_empty() { "" } else { "}" };
        text.push(format_args!("{after} {value}\n"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let mut text = Exposition::default();
        text.single("up", Type::Gauge, "Whether.", 0.5);
        text.metric("all_total", Type::Counter, "All.").sample(&[("a", "\"\\\n"), ("b", "")], 7);
        let expected = "# HELP up Whether.\n# TYPE up gauge\nup 0.5\n\
            # HELP all_total All.\n# TYPE all_total counter\nall_total{a=\"\\\"\\\\\\n\",b=\"\"} 7\n";
        assert_eq!(text.into_text(), expected);
    }
}
