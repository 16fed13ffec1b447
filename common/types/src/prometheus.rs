//! Prometheus' text format, version 0.0.4, and `OpenMetrics` 1.0.

use std::fmt::{Display, Write};

use crate::DurationHistogram;

/// A metrics exposition, by default in the Prometheus text format.
#[derive(Debug, Default)]
pub struct Exposition {
    text: String,
    is_open_metrics: bool,
}

/// A metric family.
pub struct Family<'a> {
    exposition: &'a mut String,
    name: &'a str,
}

/// Names and values of labels.
pub type Labels<'a> = &'a [(&'a str, &'a str)];

impl Exposition {
    /// An exposition in the `OpenMetrics` format.
    pub fn open_metrics() -> Self {
        Self { text: String::new(), is_open_metrics: true }
    }

    /// The exposition as text.
    pub fn into_text(self) -> String {
        if self.is_open_metrics { self.text + "# EOF\n" } else { self.text }
    }

    /// A counter.
    pub fn counter<'a>(&'a mut self, name: &'a str, help: &str) -> Family<'a> {
        self.family(name, "counter", help)
    }

    /// A gauge.
    pub fn gauge<'a>(&'a mut self, name: &'a str, help: &str) -> Family<'a> {
        self.family(name, "gauge", help)
    }

    /// A histogram.
    pub fn histogram<'a>(&'a mut self, name: &'a str, help: &str) -> Family<'a> {
        self.family(name, "histogram", help)
    }

    fn family<'a>(&'a mut self, name: &'a str, kind: &str, help: &str) -> Family<'a> {
        // In OpenMetrics, only the samples of a counter have the suffix.
        let family = name.strip_suffix("_total").filter(|_| self.is_open_metrics && kind == "counter").unwrap_or(name);
        // Writing to a string does not fail, here and below.
        let _ = write!(self.text, "# HELP {family} {help}\n# TYPE {family} {kind}\n");
        Family { exposition: &mut self.text, name }
    }
}

impl Family<'_> {
    /// Writes the only sample, without labels.
    pub fn set(mut self, value: impl Display) {
        self.with(&[], value);
    }

    /// Writes one sample.
    pub fn with(&mut self, labels: Labels<'_>, value: impl Display) -> &mut Self {
        self.sample("", labels, None, value);
        self
    }

    /// Writes one histogram, in seconds.
    pub fn durations(&mut self, labels: Labels<'_>, durations: &DurationHistogram) -> &mut Self {
        let snapshot = durations.snapshot();
        let buckets = snapshot.cumulative.iter().map(|(bound, count)| (bound.as_secs_f64(), *count));
        self.distribution(labels, buckets, snapshot.sum.as_secs_f64(), snapshot.count)
    }

    /// Writes one histogram. `buckets`: upper bounds, ascending, each with its cumulative count. `count`: the number of
    /// all values.
    pub fn distribution(
        &mut self,
        labels: Labels<'_>,
        buckets: impl IntoIterator<Item = (impl Display, u64)>,
        sum: f64,
        count: u64,
    ) -> &mut Self {
        for (bound, count) in buckets {
            self.sample("_bucket", labels, Some(&bound.to_string()), count);
        }
        self.sample("_bucket", labels, Some("+Inf"), count);
        self.sample("_sum", labels, None, sum);
        self.sample("_count", labels, None, count);
        self
    }

    fn sample(&mut self, suffix: &str, labels: Labels<'_>, bound: Option<&str>, value: impl Display) {
        self.exposition.push_str(self.name);
        self.exposition.push_str(suffix);
        let mut before = '{';
        for (name, value) in labels.iter().copied().chain(bound.map(|bound| ("le", bound))) {
            let _ = write!(self.exposition, "{before}{name}=\"");
            escape(value, self.exposition);
            self.exposition.push('"');
            before = ',';
        }
        if before == ',' {
            self.exposition.push('}');
        }
        let _ = writeln!(self.exposition, " {value}");
    }
}

fn escape(value: &str, exposition: &mut String) {
    for character in value.chars() {
        match character {
            '\\' => exposition.push_str("\\\\"),
            '"' => exposition.push_str("\\\""),
            '\n' => exposition.push_str("\\n"),
            other => exposition.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn families_are_described_once_and_labels_escaped() {
        const BOUNDS: &[Duration] = &[Duration::from_millis(1), Duration::from_secs(2)];
        let mut exposition = Exposition::default();
        exposition.gauge("a", "What a is.").set(1.5);
        exposition.counter("b_total", "What b is.").with(&[("x", "1"), ("y", "\"\\\n")], 2).with(&[], 3);
        let durations = DurationHistogram::new(BOUNDS);
        durations.record(Duration::from_secs(1));
        exposition.histogram("c_seconds", "What c is.").durations(&[("x", "1")], &durations);
        let expected = "# HELP a What a is.\n# TYPE a gauge\na 1.5\n\
            # HELP b_total What b is.\n# TYPE b_total counter\nb_total{x=\"1\",y=\"\\\"\\\\\\n\"} 2\nb_total 3\n\
            # HELP c_seconds What c is.\n# TYPE c_seconds histogram\n\
            c_seconds_bucket{x=\"1\",le=\"0.001\"} 0\nc_seconds_bucket{x=\"1\",le=\"2\"} 1\nc_seconds_bucket{x=\"1\",le=\"+Inf\"} 1\n\
            c_seconds_sum{x=\"1\"} 1\nc_seconds_count{x=\"1\"} 1\n";
        assert_eq!(exposition.into_text(), expected);
    }
}
