//! Mistakes in a configuration, as users see them.

use super::Code;

/// A mistake: its place, a message, and a suggestion.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    /// The name of the source; empty for a resource that is already stored.
    pub(crate) source: String,
    /// From 1; 0 if unknown.
    pub(crate) line: u32,
    /// Path inside the resource: `spec.http[0].route[1].weight`.
    pub(crate) field: String,
    pub(crate) message: String,
    /// What to do; may be empty.
    pub(crate) suggestion: String,
    /// For example `VirtualService default/reviews`; empty if the document has no valid kind.
    pub(crate) resource: String,
    /// Its class, if Istio has a more specific one than "invalid" or "without effect".
    pub(crate) code: Option<Code>,
}

/// The least similarity of two words, from 0 to 1, to suggest one for the other.
const SIMILARITY_MIN: f64 = 0.75;

/// The candidate that is most similar to `word`, if any is similar enough.
pub(crate) fn closest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let lower = word.to_ascii_lowercase();
    candidates
        .into_iter()
        .map(|candidate| (strsim::jaro_winkler(&lower, &candidate.to_ascii_lowercase()), candidate))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|(left, _), (right, _)| left.total_cmp(right))
        .map(|(_, candidate)| candidate)
}
