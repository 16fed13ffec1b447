//! The name that the instances of a workload share.
//!
//! - A recorded name always wins. Only an instance without one gets a name that is guessed from its own.

use proto::mesh::TrafficPeer;
use types::names::workload_name;

/// The workload of an instance. `owner`: its recorded name, or empty.
pub fn workload_of_instance<'a>(instance: &'a str, owner: &'a str) -> &'a str {
    if owner.is_empty() { workload_name(instance) } else { owner }
}

pub(crate) fn workload_of(peer: &TrafficPeer) -> &str {
    workload_of_instance(&peer.workload, &peer.owner)
}

/// Istio's canonical service of a peer.
pub(crate) fn canonical_service(peer: &TrafficPeer) -> &str {
    [&peer.canonical_service, &peer.app]
        .into_iter()
        .find(|name| !name.is_empty())
        .map_or_else(|| workload_of(peer), String::as_str)
}

/// Makes a peer stand for all instances of its workload.
pub(crate) fn remove_instance(peer: &mut TrafficPeer) {
    peer.workload = workload_of(peer).to_owned();
    // The owner stays only where a later guess would shorten the name. Otherwise one workload would have two edges: one
    // from the proxies that know its owner, and one from those that do not.
    let is_safe_to_guess = workload_name(&peer.workload) == peer.workload;
    peer.owner = if is_safe_to_guess { String::new() } else { peer.workload.clone() };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_workload_is_guessed_at_most_once() {
        for (instance, owner, workload, remaining_owner) in [
            ("db-0", "db", "db", ""),
            ("db-0", "", "db-0", ""),
            ("web-7d4b9c8f6d-x7k2p", "web", "web", ""),
            ("web-7d4b9c8f6d-x7k2p", "", "web", ""),
            ("api-xk2bq-7d4b9c8f6d-x7k2p", "api-xk2bq", "api-xk2bq", "api-xk2bq"),
            ("api-xk2bq", "api-xk2bq", "api-xk2bq", "api-xk2bq"),
        ] {
            let mut peer = TrafficPeer { workload: instance.into(), owner: owner.into(), ..TrafficPeer::default() };
            for _ in 0..2 {
                remove_instance(&mut peer);
                assert_eq!([&peer.workload, &peer.owner], [workload, remaining_owner], "{instance} {owner:?}");
            }
        }
    }
}
