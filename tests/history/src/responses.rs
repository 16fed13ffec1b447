//! Checks that every response matches the log at its revision.

use super::{
    Rule, Violation,
    log::{Log, same},
    operation::{OpResult, Operation, Request, Response},
    state::{State, range},
};

/// Replays the log once, and compares each response with the state at its revision.
pub(crate) fn check(log: &Log, operations: &[Operation]) -> Vec<Violation> {
    let mut responded: Vec<_> =
        operations.iter().filter_map(|operation| Some((operation, operation.response()?))).collect();
    responded.sort_by_key(|(operation, response)| effective_revision(operation, response));
    let mut violations = Vec::new();
    let mut state = State::default();
    let mut changes = log.iter();
    for same_revision in
        responded.chunk_by(|one, other| effective_revision(one.0, one.1).0 == effective_revision(other.0, other.1).0)
    {
        let (revision, _) = effective_revision(same_revision[0].0, same_revision[0].1);
        let (writes, reads): (Vec<_>, Vec<_>) =
            same_revision.iter().copied().partition(|(_, response)| response.result.is_change());
        // The model advances to just before this revision, because a write was applied to that state.
        while state.revision + 1 < revision {
            let Some((_, events)) = changes.next() else { break };
            state.apply(events);
        }
        violations.extend(written(log, &state, revision, &writes));
        if state.revision < revision
            && let Some((_, events)) = changes.next()
        {
            state.apply(events);
        }
        violations.extend(reads.into_iter().filter_map(|(operation, response)| read(&state, operation, response)));
    }
    violations
}

/// The revision of a response, and whether the operation only read it: a write sorts before its readers.
fn effective_revision(operation: &Operation, response: &Response) -> (i64, bool) {
    match operation.request {
        Request::Range { revision, .. } if revision > 0 => (revision, true),
        _ => (response.revision, !response.result.is_change()),
    }
}

/// Checks the writes that were acknowledged with one revision: at most one. `before` is the state before it.
fn written(log: &Log, before: &State, revision: i64, writes: &[(&Operation, &Response)]) -> Vec<Violation> {
    let mut violations = Vec::new();
    if let [(one, _), (other, _), ..] = writes {
        let what = format!("revision {revision} was acknowledged to {} and to {}", one.describe(), other.describe());
        violations.push(Violation::new(Rule::AtMostOnce, what));
    }
    for (operation, response) in writes {
        if revision > log.last() || before.revision + 1 != revision {
            let what = format!("{}, but the last revision is {}", operation.describe(), log.last());
            violations.push(Violation::new(Rule::Durable, what));
            continue;
        }
        let (expected, events) = before.clone().run(&operation.request);
        if !same(&events, log.at(revision)) {
            let what = format!("{}, but revision {revision} is {:?}", operation.describe(), log.at(revision));
            violations.push(Violation::new(Rule::Durable, what));
        } else if expected.result != response.result {
            violations.push(wrong(operation, &expected.result));
        }
    }
    violations
}

/// Checks the response to an operation that changed nothing.
fn read(state: &State, operation: &Operation, response: &Response) -> Option<Violation> {
    let (read_revision, _) = effective_revision(operation, response);
    if state.revision != read_revision || response.revision < read_revision {
        let what = format!("{}, but the last revision is {}", operation.describe(), state.revision);
        return Some(Violation::new(Rule::Consistent, what));
    }
    let expected = match &operation.request {
        Request::Range { keys, limit, .. } => range(state.select(keys), *limit),
        request => state.clone().run(request).0.result,
    };
    (expected != response.result).then(|| wrong(operation, &expected))
}

fn wrong(operation: &Operation, expected: &OpResult) -> Violation {
    Violation::new(Rule::Consistent, format!("{}, but the correct result is {expected:?}", operation.describe()))
}
