//! Aggregates segments into longer buckets and fewer edges, for files and for queries alike.
//!
//! - Counters add up exactly. Gauges add up within a bucket of the input, and keep their peak over time.
//! - Memory is bounded, regardless of edge churn: a service account that reports high-cardinality names
//!   loses only its own edges.

use std::{collections::HashMap, ops::Range, sync::Arc};

use proto::{
    mesh::{Traffic, TrafficPeer},
    traffic_fields,
};
use types::names::workload_name;

use super::{
    Capacity, EdgeKey,
    block::{Block, PackedCounts},
    segment::Segment,
};

/// A time range may have this many times the edges that are allowed at one moment.
const EDGES_FACTOR: usize = 5;
/// The factor for one service account.
const SERVICE_ACCOUNT_EDGES_FACTOR: usize = 2;
/// An edge counts as one more edge against the limits for each this many bytes of its names.
const KEY_BYTES: usize = 512;

/// Which edges are not merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Grouping {
    Instances,
    /// Edges are merged if they differ only in the destination's instance or the reporter's host.
    Workloads,
    /// All edges are one.
    Mesh,
}

/// A segment that is being built.
pub(super) struct Rollup {
    /// Seconds of a bucket; 0 for a single one.
    step: u64,
    grouping: Grouping,
    capacity: Capacity,
    segment: Segment,
    /// The index of each key of the input and of the output.
    indexes: HashMap<Arc<EdgeKey>, usize>,
    weight: usize,
    /// The weighted number of edges, by namespace and service account of the reporter.
    service_account_weights: HashMap<(String, String), usize>,
    /// Edges that did not fit, once for each segment.
    pub(super) dropped_edges: u64,
    /// The start of the first bucket of the input.
    pub(super) first_bucket: Option<u64>,
    /// The start of the open bucket, and its [`Block::since_millis`].
    open: Option<(u64, u64)>,
    /// The open bucket, by index.
    sums: Vec<Option<Box<Sum>>>,
}

/// The traffic of an edge in the open bucket.
#[derive(Default)]
struct Sum {
    traffic: Traffic,
    /// The last bucket of the input, and the sum of its additive gauges.
    bucket: u64,
    gauges: [u64; 3],
}

impl Rollup {
    pub(super) fn new(step: u64, grouping: Grouping, capacity: Capacity) -> Self {
        Self {
            step,
            grouping,
            capacity,
            segment: Segment::default(),
            indexes: HashMap::new(),
            weight: 0,
            service_account_weights: HashMap::new(),
            dropped_edges: 0,
            first_bucket: None,
            open: None,
            sums: Vec::new(),
        }
    }

    /// Adds the buckets that start in `times`. Segments must come in the order of time.
    pub(super) fn add(&mut self, segment: &Segment, times: &Range<u64>, is_wanted: impl Fn(&EdgeKey) -> bool) {
        let mut indexes = vec![None; segment.keys.len()];
        for block in segment.blocks.iter().filter(|block| times.contains(&block.start)) {
            self.open_bucket_of(block);
            for (index, counts) in block.edges() {
                let Some((known, key)) = indexes.get_mut(index).zip(segment.keys.get(index)) else { break };
                if let Some(index) = *known.get_or_insert_with(|| is_wanted(key).then(|| self.index(key)).flatten()) {
                    self.sums[index].get_or_insert_default().add(counts, block.start);
                }
            }
        }
    }

    pub(super) fn finish(mut self) -> Segment {
        self.close_bucket();
        self.segment
    }

    fn open_bucket_of(&mut self, block: &Block) {
        self.first_bucket.get_or_insert(block.start);
        let start = block.start.checked_rem(self.step).map_or(0, |offset| block.start - offset);
        if self.open.is_some_and(|(open, _)| open < start) {
            self.close_bucket();
        }
        self.open.get_or_insert((start, block.since_millis));
    }

    fn close_bucket(&mut self) {
        if let Some((start, since_millis)) = self.open.take() {
            let sums = self.sums.iter().enumerate().filter_map(|(index, sum)| Some((index, &sum.as_ref()?.traffic)));
            self.segment.blocks.push(Block::new(start, since_millis, sums));
            self.sums.fill_with(|| None);
        }
    }

    /// The index in the output of a key of the input. `None` if there are too many.
    fn index(&mut self, key: &Arc<EdgeKey>) -> Option<usize> {
        if self.grouping == Grouping::Mesh {
            return if self.sums.is_empty() { self.insert(Arc::default()) } else { Some(0) };
        }
        if let Some(index) = self.indexes.get(key) {
            return Some(*index);
        }
        let TrafficPeer { workload: instance, owner, .. } = &key.destination;
        let has_detail = key.reporter_host.is_some() || !owner.is_empty() || workload_name(instance) != instance;
        if self.grouping == Grouping::Instances || !has_detail {
            return self.insert(Arc::clone(key));
        }
        let group = key.of_workloads();
        let index = self.indexes.get(&group).copied().or_else(|| self.insert(Arc::new(group)))?;
        self.indexes.insert(Arc::clone(key), index);
        Some(index)
    }

    fn insert(&mut self, key: Arc<EdgeKey>) -> Option<usize> {
        let weight = 1 + key.name_bytes() / KEY_BYTES;
        let reporter = if key.inbound { &key.destination } else { &key.source };
        let service_account = (reporter.namespace.clone(), reporter.service_account.clone());
        let service_account_weight =
            self.service_account_weights.get(&service_account).copied().unwrap_or_default() + weight;
        if self.weight + weight > self.capacity.edges.saturating_mul(EDGES_FACTOR)
            || service_account_weight > self.capacity.service_account_edges.saturating_mul(SERVICE_ACCOUNT_EDGES_FACTOR)
        {
            self.dropped_edges += u64::from(key.route.is_empty());
            return None;
        }
        self.weight += weight;
        self.service_account_weights.insert(service_account, service_account_weight);
        let index = self.sums.len();
        self.indexes.insert(Arc::clone(&key), index);
        self.segment.keys.push(key);
        self.sums.push(None);
        Some(index)
    }
}

impl Sum {
    fn add(&mut self, counts: PackedCounts<'_>, bucket: u64) {
        if std::mem::replace(&mut self.bucket, bucket) != bucket {
            self.gauges = [0; 3];
        }
        let gauges = counts.add_to(&mut self.traffic);
        // The last gauge is the longest wait, which is a maximum over edges too.
        let [peaks @ .., _] = traffic_fields!(gauges: &mut self.traffic);
        for ((sum, peak), gauge) in self.gauges.iter_mut().zip(peaks).zip(gauges) {
            *sum = sum.saturating_add(gauge);
            *peak = (*peak).max(*sum);
        }
    }
}
