//! An independent check by porcupine, which does not rely on revisions: is there an order of all operations that
//! respects real time, and in which a simple store gives every response?
//!
//! Indeterminate calls are included if the log shows their effect. Reads of old revisions and serializable reads are
//! not included.

use std::marker::PhantomData;

use porcupine_rs::{Model, check_operations, check_operations_info};

use super::{
    Rule, Violation,
    indeterminate::Assignment,
    log::Log,
    operation::{Keys, OpResult, Operation, Request},
    state::State,
    watch::Event,
};

type TimedStep<'a> = porcupine_rs::Operation<StoreModel<'a>>;

/// Searches for a linearization. If there is none, the violation says how far the search came.
pub(crate) fn check(log: &Log, operations: &[Operation], found: &Assignment) -> Option<Violation> {
    let lease_expiries: Vec<_> =
        found.lease_expiries.iter().map(|revision| (*revision, deletions(log.at(*revision)))).collect();
    let responded = operations.iter().filter_map(|operation| Step::of(operation, found));
    let steps: Vec<_> = responded
        .chain(lease_expiries.iter().map(|(revision, request)| Step::lease_expiry(*revision, request)))
        .collect();
    if check_operations(&steps) {
        return None;
    }
    let (_, info) = check_operations_info(&steps);
    Some(Violation::new(Rule::Linearizable, stuck(&steps, &info.partial_linearizations[0])))
}

/// Describes where the search got stuck.
fn stuck(steps: &[TimedStep<'_>], orders: &[Vec<usize>]) -> String {
    let longest = orders.iter().max_by_key(|order| order.len()).map_or(&[][..], Vec::as_slice);
    let left = steps.iter().enumerate().filter(|(at, _)| !longest.contains(at)).map(|(_, step)| step);
    let next = left.min_by_key(|step| step.return_time).map(|step| step.op.request);
    let count = longest.len();
    let total = steps.len();
    format!("no linearization has more than {count} of {total} operations; the next one is {next:?}")
}

/// An operation for the search.
#[derive(Clone, Copy, Debug)]
struct Step<'a> {
    request: &'a Request,
    revision: i64,
    /// The operation's result. `None` if it got no response.
    result: Option<&'a OpResult>,
}

impl<'a> Step<'a> {
    fn of(operation: &'a Operation, found: &Assignment) -> Option<TimedStep<'a>> {
        let is_past = matches!(operation.request, Request::Range { revision, .. } if revision > 0);
        if is_past || operation.request.is_serializable() {
            return None;
        }
        let called = operation.called.order;
        let request = &operation.request;
        if let Some(response) = operation.response() {
            let step = Self { request, revision: response.revision, result: Some(&response.result) };
            return Some(step.between(called, operation.returned?.order));
        }
        let revision = *found.revisions.get(&operation.id)?;
        Some(Self { request, revision, result: None }.between(called, u64::MAX))
    }

    /// The expiry of a lease, at any time.
    fn lease_expiry(revision: i64, request: &'a Request) -> TimedStep<'a> {
        Self { request, revision, result: None }.between(0, u64::MAX)
    }

    /// Sets the time of call and return. An indeterminate call returns at infinity.
    fn between(self, called: u64, returned: u64) -> TimedStep<'a> {
        let time = |order| i64::try_from(order).unwrap_or(i64::MAX);
        TimedStep { client_id: None, call_time: time(called), return_time: time(returned), op: self, metadata: None }
    }
}

/// The model for porcupine.
#[derive(Clone)]
struct StoreModel<'a>(PhantomData<&'a ()>);

impl<'a> Model for StoreModel<'a> {
    type State = State;
    type Op = Step<'a>;
    type Metadata = ();

    fn init() -> State {
        State::default()
    }

    fn step(state: &State, step: &Step<'a>) -> (bool, State) {
        let mut state = state.clone();
        let (response, _) = state.run(step.request);
        let is_match =
            response.revision == step.revision && step.result.is_none_or(|result| *result == response.result);
        (is_match, state)
    }
}

/// A transaction with the same deletions as these events.
fn deletions(events: &[Event]) -> Request {
    let delete = |event: &Event| Request::Delete { keys: Keys::One(event.key().to_owned()), prev: false };
    Request::Txn { compares: Vec::new(), success: events.iter().map(delete).collect(), failure: Vec::new() }
}
