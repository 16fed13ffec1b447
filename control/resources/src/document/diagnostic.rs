//! Errors in a configuration, as users see them.

use super::Code;

/// An error: its location, a message, and a suggestion.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Diagnostic {
    /// The name of the source; empty for a resource that is already stored.
    pub source: String,
    /// The line number, counted from 1; 0 if unknown.
    pub line: u32,
    /// Path inside the resource: `spec.http[0].route[1].weight`.
    pub field: String,
    /// What is wrong.
    pub message: String,
    /// What to do; may be empty.
    pub suggestion: String,
    /// For example `VirtualService default/reviews`; empty if the document has no valid kind.
    pub resource: String,
    /// Its class, if Istio has a more specific one than "invalid" or "without effect".
    pub code: Option<Code>,
}

/// The minimum similarity of two words, from 0 to 1, to suggest one for the other.
const SIMILARITY_MIN: f64 = 0.75;

/// The candidate that is most similar to `word`, if any is similar enough.
pub fn closest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let lower = word.to_ascii_lowercase();
    candidates
        .into_iter()
        .map(|candidate| (strsim::jaro_winkler(&lower, &candidate.to_ascii_lowercase()), candidate))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|(left, _), (right, _)| left.total_cmp(right))
        .map(|(_, candidate)| candidate)
}

/// A suggestion to write the candidate that is most similar to `word`. Empty if none is similar.
pub fn did_you_mean<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> String {
    closest(word, candidates).map_or_default(|similar| format!("did you mean {similar:?}?"))
}
