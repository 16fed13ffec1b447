//! The metrics model that every exporter converts to its own format.

/// A metric with its labels.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Series {
    /// The name of the metric, for example `istio_requests_total`.
    pub(crate) name: &'static str,
    /// The metric's HELP text.
    pub(crate) help: &'static str,
    /// The labels, in which each name occurs once.
    pub(crate) labels: Vec<(&'static str, String)>,
    pub(crate) value: Sample,
}

/// The value of a metric.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Sample {
    /// A monotonic counter.
    Counter(f64),
    /// An instantaneous value.
    Gauge(f64),
    Histogram(Histogram),
}

/// Observations, counted in buckets.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Histogram {
    /// Upper bounds of the buckets, ascending. One more bucket has no bound.
    pub(crate) bounds: Vec<f64>,
    /// The observations in each bucket: not cumulative, one more than `bounds`.
    pub(crate) counts: Vec<u64>,
    /// The sum of all observations.
    pub(crate) sum: f64,
}

impl Histogram {
    /// The upper bound of each bucket with the number of observations up to it. The last bound is infinite.
    pub(crate) fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> + '_ {
        let bounds = self.bounds.iter().copied().chain([f64::INFINITY]);
        let mut total = 0;
        bounds.zip(&self.counts).map(move |(bound, count)| {
            total += count;
            (bound, total)
        })
    }

    /// The number of observations.
    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

/// A bound as Prometheus writes it, for the label `le`.
pub(crate) fn bound_text(bound: f64) -> String {
    if bound.is_infinite() { "+Inf".to_owned() } else { bound.to_string() }
}
