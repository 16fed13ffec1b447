//! Checks that operations had the necessary permissions, while permissions change.
//!
//! Owns: every requested change of permissions, with the time of its request and its response; and from that, what the
//!       user can have been permitted at any time.
//!
//! - No key is in two ranges, and one administrator makes all changes, one after another.
//! - A change without a response may take effect at any time after its request. What it grants may be permitted from
//!   then on.
//! - After a revocation is acknowledged, no operation that begins later may succeed. This does not hold for
//!   serializable reads, which the user does not make.

use std::{ops::RangeInclusive, time::Duration};

use client::{Password, User};
use history::{Change as KeyChange, History, Keys, Operation, Outcome, Request, Watch};

/// Client IDs of the user. All other clients are the administrator, who has all permissions.
pub(crate) const USERS: RangeInclusive<u32> = 602..=699;

pub(crate) const ROOT: &str = "root";

/// The user with all permissions.
pub(crate) fn root() -> User {
    user(ROOT)
}

/// The user with this name. Every user's password is its name.
pub(crate) fn user(name: &str) -> User {
    User { name: name.to_owned(), password: Password::new(name.to_owned()) }
}

/// What an operation does with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessKind {
    Read,
    Write,
}

/// What is permitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) read: bool,
    pub(crate) write: bool,
}

impl Grant {
    pub(crate) const NOTHING: Self = Self { read: false, write: false };
    pub(crate) const READ: Self = Self { read: true, write: false };
    pub(crate) const WRITE: Self = Self { read: false, write: true };
    pub(crate) const ALL: Self = Self { read: true, write: true };

    fn has(self, access: AccessKind) -> bool {
        match access {
            AccessKind::Read => self.read,
            AccessKind::Write => self.write,
        }
    }
}

/// What is granted or revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    /// The user's role.
    Role,
    /// The role's access to the keys with this prefix.
    Range(String),
}

/// A change of permissions.
#[derive(Clone, Debug)]
struct Change {
    resource: Resource,
    grant: Grant,
    requested: Duration,
    /// When the change was acknowledged. `None` if its outcome is unknown.
    acknowledged: Option<Duration>,
}

/// All changes, in the order of their requests.
#[derive(Debug, Default)]
pub(crate) struct PermissionTracker {
    changes: Vec<Change>,
    /// Authentication is enabled.
    enabled: bool,
    /// Ranges that are being granted and revoked.
    ranges: Vec<Resource>,
    /// Counts ranges, so that each gets a new name.
    named: usize,
    /// Ranges that lost their write permission, in the order of the acknowledgements.
    revoked: Vec<String>,
}

impl PermissionTracker {
    /// Records that authentication is enabled.
    pub(crate) fn enable(&mut self) {
        self.enabled = true;
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Returns `count` ranges with known permissions. Keeps the current ones as long as their permissions are known.
    pub(crate) fn ranges(&mut self, count: usize) -> Vec<Resource> {
        let mut ranges = std::mem::take(&mut self.ranges);
        ranges.retain(|range| self.settled(range).is_some());
        while ranges.len() < count {
            ranges.push(self.new_range());
        }
        self.ranges.clone_from(&ranges);
        ranges
    }

    /// A range with a new name.
    pub(crate) fn new_range(&mut self) -> Resource {
        self.named += 1;
        Resource::Range(format!("p{}.", self.named))
    }

    /// Records a change that was made, or whose outcome is unknown.
    pub(crate) fn change(
        &mut self,
        resource: Resource,
        grant: Grant,
        requested: Duration,
        acknowledged: Option<Duration>,
    ) {
        match &resource {
            Resource::Range(range) if acknowledged.is_some() && !grant.write => self.revoked.push(range.clone()),
            Resource::Range(_) | Resource::Role => {}
        }
        self.changes.push(Change { resource, grant, requested, acknowledged });
    }

    /// The range that was revoked last, and the number of revocations so far.
    pub(crate) fn revoked(&self) -> (usize, Option<&str>) {
        (self.revoked.len(), self.revoked.last().map(String::as_str))
    }

    /// The current permissions of a resource. `None` if they are unknown.
    pub(crate) fn settled(&self, resource: &Resource) -> Option<Grant> {
        let mut changes = self.changes.iter().filter(|change| change.resource == *resource);
        changes.try_fold(Grant::NOTHING, |_, change| change.acknowledged.map(|_| change.grant))
    }

    /// Operations that were wrongly permitted.
    pub(crate) fn check(&self, history: &History) -> Vec<String> {
        let of_users = history.operations.iter().filter(|operation| USERS.contains(&operation.client));
        of_users
            .filter(|operation| took_effect(operation, history))
            .filter_map(|operation| self.violation(operation))
            .collect()
    }

    /// Describes why an operation must not have succeeded, if so.
    fn violation(&self, operation: &Operation) -> Option<String> {
        let requested = Duration::from_nanos(operation.called.ns);
        let done = operation.response().and(operation.returned).map_or(Duration::MAX, |at| Duration::from_nanos(at.ns));
        let forbidden = |(access, keys): &(AccessKind, Keys)| !self.is_permitted(*access, keys, (requested, done));
        let (access, keys) = needs(&operation.request).into_iter().find(forbidden)?;
        Some(format!(
            "{access:?} of {keys:?} was not permitted between {requested:?} and {done:?}: {}",
            operation.describe()
        ))
    }

    /// Whether an access can have been permitted at some moment of a span.
    fn is_permitted(&self, access: AccessKind, keys: &Keys, span: (Duration, Duration)) -> bool {
        let covers = |resource: &Resource| match (resource, keys) {
            (Resource::Role, _) | (Resource::Range(_), Keys::All) => false,
            (Resource::Range(range), Keys::One(key) | Keys::Prefix(key)) => key.starts_with(range.as_str()),
        };
        self.may_be_granted(access, |resource| *resource == Resource::Role, span)
            && self.may_be_granted(access, covers, span)
    }

    fn may_be_granted(
        &self,
        access: AccessKind,
        applies_to: impl Fn(&Resource) -> bool,
        (requested, done): (Duration, Duration),
    ) -> bool {
        self.changes.iter().enumerate().any(|(at, given)| {
            let is_revoked = |later: &Change| {
                let is_in_force = later.acknowledged.is_some_and(|at| at < requested);
                given.acknowledged.is_some()
                    && later.resource == given.resource
                    && !later.grant.has(access)
                    && is_in_force
            };
            let in_time = given.grant.has(access) && given.requested <= done;
            applies_to(&given.resource) && in_time && !self.changes[at + 1..].iter().any(is_revoked)
        })
    }
}

/// Whether an operation took effect. Without a response, it did if a watch showed its value.
fn took_effect(operation: &Operation, history: &History) -> bool {
    match &operation.outcome {
        Outcome::Succeeded(_) => true,
        Outcome::Failed(_) => false,
        Outcome::Unknown(_) => {
            let values = values(&operation.request);
            let events = history.watches.iter().flat_map(Watch::events);
            let mut changes = events.map(|event| &event.change);
            changes.any(|change| matches!(change, KeyChange::Put(kv) if values.contains(&kv.value.as_str())))
        }
    }
}

/// The values that a request may put. They are unique.
fn values(request: &Request) -> Vec<&str> {
    match request {
        Request::Put { value, .. } => vec![value],
        Request::Txn { success, failure, .. } => success.iter().chain(failure).flat_map(values).collect(),
        Request::Range { .. } | Request::Delete { .. } => Vec::new(),
    }
}

/// The permissions that a request needs, in all of its branches.
fn needs(request: &Request) -> Vec<(AccessKind, Keys)> {
    match request {
        Request::Range { keys, .. } => vec![(AccessKind::Read, keys.clone())],
        Request::Put { key, prev, .. } => written(&Keys::One(key.clone()), *prev),
        Request::Delete { keys, prev } => written(keys, *prev),
        Request::Txn { compares, success, failure } => {
            let compared = compares.iter().map(|compare| (AccessKind::Read, Keys::One(compare.key.clone())));
            compared.chain(success.iter().chain(failure).flat_map(needs)).collect()
        }
    }
}

/// A write that returns the previous value also needs read permission.
fn written(keys: &Keys, prev: bool) -> Vec<(AccessKind, Keys)> {
    let read = prev.then(|| (AccessKind::Read, keys.clone()));
    [(AccessKind::Write, keys.clone())].into_iter().chain(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn range() -> Resource {
        Resource::Range("p1.".to_owned())
    }

    /// The role is granted. The range is granted by a call from 10 to 11, and revoked by one from 20 to 21.
    fn tracker() -> PermissionTracker {
        let mut tracker = PermissionTracker::default();
        tracker.change(Resource::Role, Grant::ALL, at(1), Some(at(2)));
        tracker.change(range(), Grant::ALL, at(10), Some(at(11)));
        tracker.change(range(), Grant::NOTHING, at(20), Some(at(21)));
        tracker
    }

    fn is_permitted(tracker: &PermissionTracker, from: u64, to: u64) -> bool {
        tracker.is_permitted(AccessKind::Write, &Keys::One("p1.0".to_owned()), (at(from), at(to)))
    }

    #[test]
    fn a_permission_lasts_from_its_request_to_the_acknowledged_revocation() {
        let spans = [(5, 9, false), (5, 10, true), (12, 13, true), (21, 22, true), (22, 30, false)];
        for (from, to, expected) in spans {
            assert_eq!(is_permitted(&tracker(), from, to), expected, "{from}..{to}");
        }
    }

    #[test]
    fn a_change_without_a_response_may_take_effect_at_any_time() {
        let mut tracker = tracker();
        tracker.change(range(), Grant::ALL, at(30), None);
        tracker.change(range(), Grant::NOTHING, at(40), Some(at(41)));
        assert!(!is_permitted(&tracker, 22, 29) && is_permitted(&tracker, 50, 51));
        assert_eq!(tracker.settled(&range()), None);
    }

    #[test]
    fn a_permission_covers_only_its_keys() {
        let tracker = tracker();
        let span = (at(12), at(13));
        let one = |key: &str| Keys::One(key.to_owned());
        assert!(tracker.is_permitted(AccessKind::Read, &Keys::Prefix("p1.".to_owned()), span));
        for keys in [one("p2.0"), one("p"), one("k0"), Keys::Prefix("p".to_owned()), Keys::All] {
            assert!(!tracker.is_permitted(AccessKind::Read, &keys, span), "{keys:?}");
        }
        assert_eq!(tracker.settled(&Resource::Range("p9.".to_owned())), Some(Grant::NOTHING));
    }

    #[test]
    fn a_permission_needs_the_role_and_has_a_kind() {
        let mut tracker = PermissionTracker::default();
        tracker.change(Resource::Role, Grant::ALL, at(1), Some(at(2)));
        tracker.change(range(), Grant::ALL, at(3), Some(at(4)));
        tracker.change(Resource::Role, Grant::NOTHING, at(5), Some(at(6)));
        assert!(is_permitted(&tracker, 6, 7) && !is_permitted(&tracker, 7, 8));
        tracker.change(Resource::Role, Grant::ALL, at(8), Some(at(9)));
        assert!(is_permitted(&tracker, 9, 10));
        tracker.change(range(), Grant::READ, at(11), Some(at(12)));
        assert!(!is_permitted(&tracker, 13, 14));
        assert!(tracker.is_permitted(AccessKind::Read, &Keys::One("p1.0".to_owned()), (at(13), at(14))));
        assert_eq!(tracker.settled(&range()), Some(Grant::READ));
    }

    #[test]
    fn a_transaction_needs_the_permissions_of_all_branches() {
        let key = || "p1.0".to_owned();
        let delete = Request::Delete { keys: Keys::One(key()), prev: false };
        let success = vec![Request::put(key(), "v"), delete];
        let txn = Request::Txn { compares: Vec::new(), success, failure: vec![Request::read(Keys::All)] };
        let needed: Vec<AccessKind> = needs(&txn).into_iter().map(|(access, _)| access).collect();
        assert_eq!(needed, [AccessKind::Write, AccessKind::Read, AccessKind::Write, AccessKind::Read]);
    }
}
