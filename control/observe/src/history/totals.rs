//! The cumulative counters of an edge, for metrics.

use std::collections::HashMap;

use proto::mesh::{Responses, Traffic};

/// Maximum cardinality of an edge's response labels. Further responses are counted by status class.
const RESPONSES_MAX: usize = 64;
/// The most characters of Envoy's response flags that are kept.
const FLAGS_LENGTH_MAX: usize = 32;

/// The counters since an edge was first reported.
#[derive(Debug, Default)]
pub(super) struct CumulativeCounters {
    pub(super) traffic: Traffic,
    /// The counts by labels. A key has neither a count nor an outcome.
    responses: HashMap<Responses, u64>,
}

impl CumulativeCounters {
    pub(super) fn add(&mut self, traffic: &Traffic, responses: &[Responses]) {
        self.traffic.add(traffic);
        // The fine latency histogram is dropped, because the metrics use Istio's buckets instead.
        self.traffic.latencies.clear();
        for Responses { code, grpc, grpc_status, flags, count, .. } in responses {
            let flags = flags.chars().take(FLAGS_LENGTH_MAX).collect();
            let labels = Responses { code: *code, grpc: *grpc, grpc_status: *grpc_status, flags, ..Default::default() };
            self.count_response(labels, *count);
        }
    }

    fn count_response(&mut self, response: Responses, count: u64) {
        let is_full = self.responses.len() >= RESPONSES_MAX && !self.responses.contains_key(&response);
        let response = if is_full {
            let code = response.code.min(999) / 100 * 100;
            Responses { code, flags: "-".to_owned(), ..Responses::default() }
        } else {
            response
        };
        let counted = self.responses.entry(response).or_default();
        *counted = counted.saturating_add(count);
    }

    pub(super) fn responses(&self) -> Vec<Responses> {
        self.responses.iter().map(|(labels, count)| Responses { count: *count, ..labels.clone() }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cardinality_of_response_labels_is_bounded() {
        let mut totals = CumulativeCounters::default();
        for code in 100..600 {
            totals.add(&Traffic::default(), &[Responses { code, count: 1, ..Responses::default() }]);
        }
        let responses = totals.responses();
        assert!(responses.len() <= RESPONSES_MAX + 10);
        assert_eq!(responses.iter().map(|one| one.count).sum::<u64>(), 500);
    }
}
