use resources::kinds::{cluster_peer::ClusterPeer, peer_state::PeerState};

use super::*;
use crate::testing::{peer_resource, resource};

const WEST: Candidate<'_> =
    Candidate { name: "west", has_chosen_name: true, trust_domain: "west.example", confirmed: "" };
const CONFIRMED: Candidate<'_> = Candidate { confirmed: "west.example", ..WEST };
const NAMED: Candidate<'_> = Candidate { has_chosen_name: false, ..CONFIRMED };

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
        assert_eq!(admit(WEST, resources.iter(), &[]).is_err(), is_reference, "{spec}");
        assert_eq!(admit(NAMED, resources.iter(), &[]), Ok(0), "{spec}");
    }
}

#[test]
fn only_a_confirmation_replaces_a_peer_and_it_resets_the_trust() {
    let left = PeerState { trust_domain: "west.example".to_owned(), trust_resets: 4, ..Default::default() };
    for (known, trust_resets) in [(peer("west", "west.example"), 1), (peer_resource("west", Spec::PeerState(left)), 5)]
    {
        let refusal = admit(WEST, [&known].into_iter(), &[]).unwrap_err().to_string();
        assert!(refusal.ends_with("confirm it by --trust-domain west.example"), "{refusal}");
        assert_eq!(admit(CONFIRMED, [&known].into_iter(), &[]), Ok(trust_resets));
    }
}

#[test]
fn a_confirmation_covers_only_what_the_administrator_has_stated() {
    let admitted = |candidate, known: Resource| admit(candidate, [&known].into_iter(), &[]);
    for has_name in [peer("west", "other.example"), resource("meshstore.io/v1 ServiceExport", "{to: [west]}")] {
        let refusal = admitted(CONFIRMED, has_name).unwrap_err().to_string();
        assert!(refusal.ends_with("--name west --trust-domain west.example"), "{refusal}");
    }
    assert_eq!(admitted(NAMED, peer("west", "other.example")), Ok(1));
    assert_eq!(admitted(CONFIRMED, peer("north", "west.example")), Err(Refusal::TrustDomainTaken("north".to_owned())));
    let other = admitted(Candidate { confirmed: "partner.example", ..WEST }, peer("north", "north.example"));
    assert!(matches!(other, Err(Refusal::OtherTrustDomain { .. })));
}

#[test]
fn an_unused_token_reserves_its_name_and_its_trust_domain() {
    let admitted = |candidate, [name, trust_domain]: [&str; 2]| {
        let token = UnusedPeeringToken { name: name.to_owned(), trust_domain: trust_domain.to_owned(), expires_at: 0 };
        admit(candidate, [].iter(), &[token])
    };
    assert!(matches!(admitted(CONFIRMED, ["west", ""]), Err(Refusal::NameTaken { .. })));
    assert!(matches!(admitted(WEST, ["north", "west.example"]), Err(Refusal::Unconfirmed { .. })));
    assert_eq!([admitted(NAMED, ["west", ""]), admitted(WEST, ["north", ""])], [Ok(0), Ok(0)]);
}
