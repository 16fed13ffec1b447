//! A correct store with clients, which produces correct histories.

use rand::{RngExt, rngs::Xoshiro256PlusPlus};

use crate::{
    Event, History, Keys, Notification, Outcome, Recorder, Request, WatchSpec,
    recorder::{Call, WatchId},
    state::State,
};

const MEMBER: &str = "member";

/// A store whose clients are all in this thread.
pub(crate) struct CorrectStore {
    recorder: Recorder,
    state: State,
    watches: Vec<(WatchId, WatchSpec)>,
    waiting: Vec<(Call, Request)>,
    executed: Vec<(Call, Outcome)>,
}

impl CorrectStore {
    pub(crate) fn new() -> Self {
        let watches = Vec::new();
        let waiting = Vec::new();
        let executed = Vec::new();
        Self { recorder: Recorder::new(|| 0), state: State::default(), watches, waiting, executed }
    }

    pub(crate) fn history(&self) -> History {
        self.recorder.history()
    }

    /// Starts a watch. Its start revision must not be in the past.
    pub(crate) fn watch(&mut self, spec: WatchSpec) {
        let opened = self.recorder.watch(99, MEMBER, spec.clone());
        self.recorder.notified(opened, Notification::Created { revision: self.state.revision });
        self.watches.push((opened, spec));
    }

    /// Sends progress to all watches.
    pub(crate) fn progress(&self) {
        for (opened, _) in &self.watches {
            self.recorder.notified(*opened, Notification::Progress { revision: self.state.revision });
        }
    }

    /// Makes a call that completes immediately.
    pub(crate) fn issue(&mut self, request: &Request) {
        let call = self.recorder.call(1, MEMBER, request.clone());
        let outcome = self.apply(request);
        self.recorder.returned(call, outcome);
    }

    /// Makes a call that is applied, but its response is lost.
    pub(crate) fn indeterminate(&mut self, request: &Request) {
        let call = self.recorder.call(1, MEMBER, request.clone());
        self.apply(request);
        self.recorder.returned(call, Outcome::Unknown("the response is lost".into()));
    }

    /// Makes a call whose request is lost.
    pub(crate) fn lost(&self, request: Request) {
        let call = self.recorder.call(1, MEMBER, request);
        self.recorder.returned(call, Outcome::Unknown("the call is lost".into()));
    }

    pub(crate) fn rejected(&self, request: Request) {
        let call = self.recorder.call(1, MEMBER, request);
        self.recorder.returned(call, Outcome::Failed("rejected".into()));
    }

    /// Applies a request and notifies the watchers, without a recorded call.
    pub(crate) fn apply(&mut self, request: &Request) -> Outcome {
        if let Request::Range { keys, revision, limit, .. } = request
            && *revision > 0
        {
            return self.past(keys, *revision, *limit);
        }
        let (response, events) = self.state.run(request);
        for (opened, spec) in &self.watches {
            let wanted = events.iter().filter(|event| spec.matches(event)).cloned();
            let events: Vec<_> =
                wanted.map(|event| Event { prev: event.prev.filter(|_| spec.prev), ..event }).collect();
            if !events.is_empty() {
                self.recorder.notified(*opened, Notification::Events { revision: response.revision, events });
            }
        }
        Outcome::Succeeded(response)
    }

    /// The response to a read of an old revision, computed from the events of watch 0.
    fn past(&self, keys: &Keys, revision: i64, limit: i64) -> Outcome {
        let mut then = State::default();
        let events: Vec<_> =
            self.history().watches[0].events().filter(|event| event.revision <= revision).cloned().collect();
        then.apply(&events);
        let read = Request::Range { keys: keys.clone(), revision: 0, serializable: false, limit };
        let mut response = then.run(&read).0;
        response.revision = self.state.revision;
        Outcome::Succeeded(response)
    }

    /// Starts a call.
    pub(crate) fn call(&mut self, client: u32, request: Request) {
        let call = self.recorder.call(client, MEMBER, request.clone());
        self.waiting.push((call, request));
    }

    /// Applies a random waiting request, without responding.
    pub(crate) fn execute(&mut self, rng: &mut Xoshiro256PlusPlus) {
        if self.waiting.is_empty() {
            return;
        }
        let (call, request) = self.waiting.swap_remove(rng.random_range(0..self.waiting.len()));
        let outcome = self.apply(&request);
        self.executed.push((call, outcome));
    }

    /// Responds to a random applied request. Sometimes the response is lost.
    pub(crate) fn respond(&mut self, rng: &mut Xoshiro256PlusPlus) {
        if self.executed.is_empty() {
            return;
        }
        let (call, outcome) = self.executed.swap_remove(rng.random_range(0..self.executed.len()));
        let lost = rng.random_range(0..8) == 0;
        let outcome = if lost { Outcome::Unknown("the response is lost".into()) } else { outcome };
        self.recorder.returned(call, outcome);
    }
}
