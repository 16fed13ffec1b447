//! The result of an evaluation. All times are seconds of Unix time.

use std::collections::{BTreeMap, BTreeSet};

use types::printable;

use super::kinds::{self, Kind};

/// The most characters of a label's value or of a text.
const TEXT_LENGTH_MAX: usize = 500;
/// The proxies or resources that a description names.
const NAMED_MAX: usize = 3;
/// The problems of one kind. More are reported by one `MeshTooManyAlerts`.
pub(super) const PROBLEMS_MAX: usize = 50;

/// The labels of a problem and of its alert, which identify both: `alertname`, `severity`, `cluster`, and the subject.
pub(crate) type Labels = BTreeMap<String, String>;

/// The labels that say what has a problem. A label with an empty value is left out.
pub(super) type Subject<'a> = [(&'a str, &'a str)];

/// Something that is wrong now.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) kind: &'static Kind,
    pub(crate) labels: Labels,
    pub(crate) summary: String,
    pub(crate) description: String,
    /// The ID of its cause in the service graph; empty without one.
    pub(crate) node: String,
    /// When it began, if the observations tell that.
    pub(crate) onset: Option<u64>,
    /// Since when this member has seen it.
    pub(crate) first_seen: u64,
}

impl Problem {
    pub(super) fn describe(&mut self, description: &str) -> &mut Self {
        let text = description.trim().trim_end_matches('.');
        // The description must end with a period, because the advice on what to do is shown right after it.
        self.description = if text.is_empty() { String::new() } else { truncated(&format!("{text}.")) };
        self
    }

    /// Whether it has lasted long enough for its alert to fire.
    pub(crate) fn is_due(&self, now: u64) -> bool {
        self.kind.for_seconds.is_some_and(|seconds| now >= self.first_seen + seconds)
    }
}

/// Since when a problem has been seen.
#[derive(Clone, Copy, Debug)]
struct Seen {
    first: u64,
    /// It is the same problem if it returns by this time. So a problem that flickers at a threshold still fires its
    /// alert.
    continues_until: u64,
}

/// The problems of the mesh at one time.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    /// The trust domain.
    cluster: String,
    pub(crate) now: u64,
    /// The most severe is first.
    pub(crate) active: Vec<Problem>,
    /// Problems whose alerts do not resolve even if they are not listed, for example because another problem explains
    /// them.
    superseded: BTreeSet<Labels>,
    /// The kinds that could not be evaluated completely.
    unknown: BTreeSet<&'static str>,
    seen: BTreeMap<Labels, Seen>,
    /// By backend and member: the total of dropped items, and when it last grew.
    pub(super) dropped: BTreeMap<(String, String), (u64, Option<u64>)>,
}

fn truncated(text: &str) -> String {
    printable(text).chars().take(TEXT_LENGTH_MAX).collect()
}

impl Problems {
    pub(crate) fn new(cluster: &str, now: u64) -> Self {
        Self { cluster: cluster.to_owned(), now, ..Self::default() }
    }

    pub(super) fn labels(&self, kind: &Kind, subject: &Subject<'_>) -> Labels {
        debug_assert!(subject.iter().all(|(name, _)| kinds::SUBJECT_LABELS.contains(name)));
        let severity = kind.severity.to_string();
        let common = [("alertname", kind.name), ("severity", &severity), ("cluster", &self.cluster)];
        let all = subject.iter().copied().chain(common).filter(|(_, value)| !value.is_empty());
        all.map(|(name, value)| (name.to_owned(), truncated(value))).collect()
    }

    /// Adds a problem. Of several with the same kind and subject, the first one is listed.
    pub(crate) fn add(&mut self, kind: &'static Kind, subject: &Subject<'_>, summary: &str) -> &mut Problem {
        let position = self.active.len();
        self.active.push(Problem {
            kind,
            labels: self.labels(kind, subject),
            summary: truncated(summary),
            description: String::new(),
            node: String::new(),
            onset: None,
            first_seen: self.now,
        });
        &mut self.active[position]
    }

    /// Adds one problem for all of `affected`, if there are any.
    pub(super) fn add_group(&mut self, kind: &'static Kind, summary: &str, mut affected: impl Iterator<Item = String>) {
        let named: Vec<_> = affected.by_ref().take(NAMED_MAX).collect();
        if !named.is_empty() {
            let summary = format!("{summary}: {} in all.", named.len() + affected.count());
            self.add(kind, &[], &summary).describe(&named.join("; "));
        }
    }

    pub(super) fn supersede(&mut self, kind: &Kind, subject: &Subject<'_>) {
        self.superseded.insert(self.labels(kind, subject));
    }

    pub(crate) fn mark_unknown(&mut self, kinds: &[&'static Kind]) {
        self.unknown.extend(kinds.iter().map(|kind| kind.name));
    }

    /// For kinds whose input is missing: their problems stay as they were, so that the list does not turn green.
    pub(super) fn keep_previous(&mut self, previous: &Self, kinds: &[&'static Kind]) {
        self.mark_unknown(kinds);
        self.active.extend(kinds.iter().flat_map(|kind| previous.of_kind(kind)).cloned());
    }

    /// Whether a suspected problem is certain enough to be listed: it is listed already, or it has been suspected for
    /// `seconds`.
    pub(super) fn confirm(&mut self, previous: &Self, kind: &Kind, subject: &Subject<'_>, seconds: u64) -> bool {
        let labels = self.labels(kind, subject);
        let first = previous.first_seen(kind, subject).unwrap_or(self.now);
        let is_listed = previous.of_kind(kind).any(|problem| problem.labels == labels);
        self.supersede(kind, subject);
        self.seen.insert(labels, Seen { first, continues_until: self.now });
        is_listed || self.now.saturating_sub(first) >= seconds
    }

    pub(super) fn is_unknown(&self, kind: &Kind) -> bool {
        self.unknown.contains(kind.name)
    }

    pub(crate) fn of_kind(&self, kind: &Kind) -> impl Iterator<Item = &Problem> {
        self.active.iter().filter(move |problem| problem.kind.name == kind.name)
    }

    /// Since when this member has seen a problem. `None` if it is new.
    pub(super) fn first_seen(&self, kind: &Kind, subject: &Subject<'_>) -> Option<u64> {
        self.seen.get(&self.labels(kind, subject)).map(|seen| seen.first)
    }

    /// Whether the problem of an alert is known to be over.
    pub(crate) fn is_resolved(&self, labels: &Labels) -> bool {
        let is_unknown = labels.get("alertname").is_some_and(|name| self.unknown.contains(name.as_str()));
        !is_unknown && !self.superseded.contains(labels) && self.active.iter().all(|problem| problem.labels != *labels)
    }

    /// Completes an evaluation: bounds and sorts the problems, and takes their starts from the evaluation before.
    #[must_use]
    pub(crate) fn following(mut self, previous: &Self) -> Self {
        let mut distinct = BTreeSet::new();
        self.active.retain(|problem| distinct.insert(problem.labels.clone()));
        // New problems must not displace the older ones, whose alerts would resolve.
        self.active.sort_by_key(|problem| previous.seen.get(&problem.labels).map_or(u64::MAX, |seen| seen.first));
        let mut counts = BTreeMap::<_, usize>::new();
        self.active.retain(|problem| {
            let count = counts.entry(problem.kind.name).or_default();
            *count += 1;
            *count <= PROBLEMS_MAX
        });
        for (name, count) in counts.into_iter().filter(|(_, count)| *count > PROBLEMS_MAX) {
            if kinds::named(name).is_some_and(|kind| kind.for_seconds.is_some()) {
                let summary = format!("There are {count} problems {name}, of which {PROBLEMS_MAX} are listed.");
                self.add(kinds::TOO_MANY, &[("rule", name)], &summary);
            }
        }
        self.active.sort_by_cached_key(|problem| kinds::ALL.iter().position(|kind| kind.name == problem.kind.name));
        let continuing = previous.seen.iter().filter(|(_, seen)| self.now < seen.continues_until);
        self.seen.extend(continuing.map(|(labels, seen)| (labels.clone(), *seen)));
        for problem in &mut self.active {
            problem.first_seen = previous.seen.get(&problem.labels).map_or(self.now, |seen| seen.first);
            // A gap that is short in comparison with the `for` of its alert does not make it a new problem.
            let continues_until = self.now + problem.kind.for_seconds.unwrap_or_default() / 5;
            self.seen.insert(problem.labels.clone(), Seen { first: problem.first_seen, continues_until });
        }
        self
    }
}
