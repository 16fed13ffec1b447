//! Checks etcd's guarantees for watches.

use std::collections::HashSet;

use super::{
    Rule, Violation,
    log::Log,
    watch::{Change, Event, Notification, Watch},
};

/// Checks all guarantees for all watches.
pub(crate) fn check(log: &Log, watches: &[Watch]) -> Vec<Violation> {
    watches.iter().flat_map(|watch| check_one(log, watch)).collect()
}

fn check_one(log: &Log, watch: &Watch) -> Vec<Violation> {
    let mut violations = one_by_one(log, watch);
    violations.extend(in_sequence(watch));
    violations.extend(without_gaps(log, watch));
    violations.extend(bookmarks(log, watch));
    violations.into_iter().map(|(rule, what)| Violation::new(rule, format!("{}: {what}", watch.name()))).collect()
}

type RuleViolation = (Rule, String);

/// Checks each event by itself.
fn one_by_one(log: &Log, watch: &Watch) -> Vec<RuleViolation> {
    let first = watch.first().unwrap_or(i64::MAX);
    let check = |event: &Event| {
        let of = |rule, why: &str| Some((rule, format!("{why}: {event:?}")));
        if !watch.spec.matches(event) {
            return of(Rule::Filtered, "was not requested");
        }
        if event.revision < first {
            return of(Rule::Resumable, &format!("is from before revision {first}"));
        }
        let Some(known) = log.at(event.revision).iter().find(|known| known.key() == event.key()) else {
            return of(Rule::Complete, "is not in the log");
        };
        if known.change != event.change {
            let rule = if same_except_create_revision_and_version(&known.change, &event.change) {
                Rule::Created
            } else {
                Rule::Complete
            };
            return of(rule, &format!("should be {:?}", known.change));
        }
        let prev = known.prev.as_ref().filter(|_| watch.spec.prev);
        (event.prev.as_ref() != prev).then(|| (Rule::PrevKv, format!("should come with {prev:?}: {event:?}")))
    };
    watch.events().filter_map(check).collect()
}

fn same_except_create_revision_and_version(one: &Change, other: &Change) -> bool {
    match (one, other) {
        (Change::Put(one), Change::Put(other)) => (&one.key, &one.value) == (&other.key, &other.value),
        _ => false,
    }
}

/// Checks the order of events, duplicates, events after a progress notification, and split revisions.
fn in_sequence(watch: &Watch) -> Vec<RuleViolation> {
    let mut violations = Vec::new();
    let mut seen = HashSet::new();
    let mut last = 0;
    let mut bookmark = 0;
    for (_, notification) in &watch.notifications {
        let events = match notification {
            Notification::Events { events, .. } => events,
            Notification::Progress { revision } => {
                bookmark = bookmark.max(*revision);
                continue;
            }
            Notification::Created { .. } | Notification::Canceled { .. } => continue,
        };
        let before = last;
        for event in events {
            let revision = event.revision;
            if !seen.insert((revision, event.key())) {
                violations.push((Rule::Unique, format!("was delivered twice: {event:?}")));
            } else if revision < last {
                violations.push((Rule::Ordered, format!("was delivered after revision {last}: {event:?}")));
            } else if revision == before {
                violations
                    .push((Rule::Atomic, format!("is in another response than the rest of its revision: {event:?}")));
            }
            if revision <= bookmark {
                violations.push((Rule::Bookmarkable, format!("was delivered after progress {bookmark}: {event:?}")));
            }
            last = last.max(revision);
        }
    }
    violations
}

/// Checks that no event up to the last one is missing.
fn without_gaps(log: &Log, watch: &Watch) -> Vec<RuleViolation> {
    let (Some(first), Some(last)) = (watch.first(), watch.events().map(|event| event.revision).max()) else {
        return Vec::new();
    };
    let first_delivered = watch.events().map(|event| event.revision).min().unwrap_or(last);
    missing(log, watch, first, last)
        .map(|event| {
            let rule = if event.revision < first_delivered { Rule::Resumable } else { Rule::Reliable };
            (rule, format!("was not delivered: {event:?}"))
        })
        .collect()
}

/// Checks that all earlier events were delivered before a progress notification.
fn bookmarks(log: &Log, watch: &Watch) -> Vec<RuleViolation> {
    let Some(first) = watch.first() else { return Vec::new() };
    let mut delivered = first - 1;
    let mut violations = Vec::new();
    for (_, response) in &watch.notifications {
        match response {
            Notification::Events { events, .. } => {
                delivered = events.last().map_or(delivered, |event| delivered.max(event.revision));
            }
            Notification::Progress { revision } => {
                let late = log.between(delivered + 1, *revision).find(|event| watch.spec.matches(event));
                violations.extend(
                    late.map(|event| (Rule::Bookmarkable, format!("is missing at progress {revision}: {event:?}"))),
                );
                delivered = delivered.max(*revision);
            }
            Notification::Created { .. } | Notification::Canceled { .. } => {}
        }
    }
    violations
}

/// Requested events from revision `first` to `last` that the watch did not receive.
fn missing<'a>(log: &'a Log, watch: &'a Watch, first: i64, last: i64) -> impl Iterator<Item = &'a Event> {
    let delivered: HashSet<_> = watch.events().map(|event| (event.revision, event.key())).collect();
    let wanted = log.between(first, last).filter(|event| watch.spec.matches(event));
    wanted.filter(move |event| !delivered.contains(&(event.revision, event.key())))
}
