use resources::kinds::{cluster_peer::ClusterPeer, peer_state::PeerState};

use super::*;
use crate::testing::{peer_resource, resource};

const WEST: Candidate<'_> =
    Candidate { name: "west", has_chosen_name: true, trust_domain: "west.example", confirmed: "" };
const CONFIRMED: Candidate<'_> = Candidate { confirmed: "west.example", ..WEST };

fn peer(name: &str, trust_domain: &str) -> Resource {
    peer_resource(name, Spec::ClusterPeer(ClusterPeer { trust_domain: trust_domain.to_owned(), ..Default::default() }))
}

#[test]
fn what_refers_to_a_name_or_a_trust_domain_needs_a_confirmation() {
    let policy =
        |source| ("security.istio.io/v1 AuthorizationPolicy", format!("{{rules: [{{from: [{{source: {source}}}]}}]}}"));
    let route = |host| {
        (
            "networking.istio.io/v1 VirtualService",
            format!("{{hosts: [a], http: [{{route: [{{destination: {{host: {host}}}}}]}}]}}"),
        )
    };
    let export = |spec: &str| ("meshstore.io/v1 ServiceExport", spec.to_owned());
    for ((kind, spec), is_reference) in [
        (export("{to: [west]}"), true),
        (policy("{principals: [west.example/ns/a/sa/b]}"), true),
        (policy("{trustDomains: [west.example]}"), true),
        (route("a.b.west.mesh"), true),
        (route("db-0.west.db.shop.svc.clusterset.local"), true),
        (export("{}"), false),
        (export("{to: [north]}"), false),
        (policy("{trustDomains: [south-west.example, west.example.com]}"), false),
        (route("west.shop.svc.clusterset.local"), false),
    ] {
        let resources = [resource(kind, &spec)];
        assert_eq!(admit(WEST, resources.iter()).is_err(), is_reference, "{spec}");
        assert_eq!(admit(CONFIRMED, resources.iter()), Ok(0), "{spec}");
    }
}

#[test]
fn only_a_confirmation_replaces_a_peer_and_it_resets_the_trust() {
    let left = PeerState { trust_domain: "west.example".to_owned(), trust_resets: 4, ..Default::default() };
    for (known, trust_resets) in [(peer("west", "west.example"), 1), (peer_resource("west", Spec::PeerState(left)), 5)]
    {
        let refusal = admit(WEST, [&known].into_iter()).unwrap_err().to_string();
        assert!(refusal.ends_with("confirm it by --trust-domain west.example"), "{refusal}");
        assert_eq!(admit(CONFIRMED, [&known].into_iter()), Ok(trust_resets));
    }
}

#[test]
fn a_confirmation_covers_only_what_the_administrator_has_stated() {
    let admitted = |candidate, known: Resource| admit(candidate, [&known].into_iter());
    assert_eq!(admitted(CONFIRMED, peer("west", "other.example")), Err(Refusal::NameTaken));
    assert_eq!(admitted(Candidate { has_chosen_name: false, ..CONFIRMED }, peer("west", "other.example")), Ok(1));
    assert_eq!(admitted(CONFIRMED, peer("north", "west.example")), Err(Refusal::TrustDomainTaken("north".to_owned())));
    let other = admitted(Candidate { confirmed: "partner.example", ..WEST }, peer("north", "north.example"));
    assert!(matches!(other, Err(Refusal::OtherTrustDomain { .. })));
}
