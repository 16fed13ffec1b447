//! Failing closed: deleting, renaming or corrupting the rule, Secret, provider or grant that a protection refers to
//! never lets a denied request reach its backend.

use std::collections::HashSet;

use compiler::Snapshot;
use proptest::{
    arbitrary::any,
    prop_assert,
    sample::{Index, select},
    strategy::Strategy,
};
use resources::{Id, Kind, Record, StoredResource, Version};

use crate::{
    grammar::documents,
    proxy::{Outcome, SharedProxy},
    search::search,
    world::{Case, ENTRIES, parse},
};

const HOST: &str = "bank.test";
const PROTECTED_PATHS: [&str; 2] = ["/admin", "/admin/a"];

const CLOSES_FOR_RULE: &str = "the loss of a rule closes a route";
const CLOSES_FOR_RESOURCE: &str = "the loss of a resource closes a route";
const SERVES_REST: &str = "a path without a protection is served";

#[derive(Clone, Debug)]
enum Damage {
    RenameRule,
    DeleteRule,
    /// Replaces a text in the bank's documents.
    Edit(&'static str, &'static str),
    Delete(Id),
    Rename(Id),
    /// The store holds a value that cannot be decoded.
    Corrupt(Id),
}

impl Damage {
    /// The damages to the rule in `(( ))`, and those to the other resources of a text from `data/protected.txt`.
    fn all(bank: &str) -> (Vec<Self>, Vec<Self>) {
        let edits = [("{auth: ", "{other: "), ("-with-32-bytes", ""), ("[{name: auth, envoy", "[{name: other, envoy")];
        let edits = edits.into_iter().filter(|(from, _)| bank.contains(*from));
        let mut of_resources: Vec<_> = edits.map(|(from, to)| Self::Edit(from, to)).collect();
        for id in documents(&intact(bank)).map(|document| parse(document).id) {
            if matches!(id.kind, Kind::Secret | Kind::Service | Kind::ReferenceGrant | Kind::ConfigMap) {
                of_resources.extend([Self::Delete(id.clone()), Self::Rename(id.clone()), Self::Corrupt(id)]);
            }
        }
        (if bank.contains("((") { vec![Self::RenameRule, Self::DeleteRule] } else { Vec::new() }, of_resources)
    }

    /// The damaged mesh.
    fn apply(&self, case: &Case) -> Snapshot {
        let mut snapshot = case.entry.mesh(&match self {
            Self::RenameRule => with_rule(&case.bank, |rule| rule.replacen("name: web", "name: open", 1)),
            Self::DeleteRule => with_rule(&case.bank, |_| String::new()),
            Self::Edit(from, to) => intact(&case.bank).replace(*from, to),
            Self::Delete(_) | Self::Rename(_) | Self::Corrupt(_) => intact(&case.bank),
        });
        match self {
            Self::Delete(id) => snapshot.remove(id),
            Self::Rename(id) => {
                let mut stored = StoredResource::clone(snapshot.get(id).expect("the bank has written it"));
                stored.resource.id.name.push_str("-renamed");
                snapshot.remove(id);
                snapshot.replace(stored);
            }
            Self::Corrupt(id) => {
                let version =
                    Version { created: snapshot.revision, modified: snapshot.revision, generation: 2, lease: None };
                snapshot.load(Record::decode(id.into(), version, Ok(b"corrupt".as_slice())));
            }
            Self::RenameRule | Self::DeleteRule | Self::Edit(..) => {}
        }
        snapshot
    }
}

fn intact(bank: &str) -> String {
    with_rule(bank, str::to_owned)
}

fn with_rule(bank: &str, change: impl Fn(&str) -> String) -> String {
    let Some((before, rest)) = bank.split_once("((") else { return bank.to_owned() };
    let (rule, after) = rest.split_once("))").expect("the marks come in pairs");
    format!("{before}{}{after}", change(rule))
}

/// The request has no credentials, so an authorization service denies it.
fn reaches_backend(outcome: &Outcome) -> bool {
    outcome.reply.is_none() && outcome.authorizers.is_empty() && is_forwarded(outcome)
}

fn is_forwarded(outcome: &Outcome) -> bool {
    outcome.backends.iter().any(|name| name.starts_with("outbound|"))
}

fn damaged_cases() -> impl Strategy<Value = (Case, Damage)> {
    // A sidecar enforces no protection of a route, because its workload could evade it.
    let gateways = ENTRIES.into_iter().filter(|entry| !entry.is_sidecar()).collect();
    (Case::strategy(gateways, "protected", 1), select(vec![true, false]), any::<Index>()).prop_map(
        |(case, prefers_rule, index)| {
            let (of_rule, of_resources) = Damage::all(&case.bank);
            let damages = if prefers_rule && !of_rule.is_empty() { of_rule } else { of_resources };
            (case, index.get(&damages).clone())
        },
    )
}

#[test]
fn a_damaged_protection_lets_no_denied_request_through() {
    let mut checked = HashSet::new();
    search(&damaged_cases(), &[CLOSES_FOR_RULE, CLOSES_FOR_RESOURCE, SERVES_REST], |(case, damage), witnesses| {
        let key = (case.entry, case.bank.clone());
        if !checked.contains(&key) {
            let mut proxy = SharedProxy::new(case.entry, case.entry.mesh(&intact(&case.bank)));
            for path in PROTECTED_PATHS {
                let outcome = proxy.request(HOST, path);
                let is_protected = is_forwarded(&outcome) && !reaches_backend(&outcome);
                prop_assert!(is_protected, "without the damage, {} has no protected route: {:?}", path, outcome);
            }
            witnesses.note(SERVES_REST, reaches_backend(&proxy.request(HOST, "/")));
            checked.insert(key);
        }
        let mut proxy = SharedProxy::new(case.entry, case.with_tenant(damage.apply(&case)));
        let is_of_rule = matches!(damage, Damage::RenameRule | Damage::DeleteRule);
        for path in PROTECTED_PATHS {
            let outcome = proxy.request(HOST, path);
            prop_assert!(!reaches_backend(&outcome), "GET {}{} is served: {:?}", HOST, path, outcome);
            witnesses.note(if is_of_rule { CLOSES_FOR_RULE } else { CLOSES_FOR_RESOURCE }, !is_forwarded(&outcome));
        }
        Ok(())
    });
}
