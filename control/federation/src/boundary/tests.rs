//! `tests/end_to_end/federation/hostile.rs` gives mutated certificates and CRLs to a real Envoy.

use super::*;
use crate::testing::{bundle, crl, root};

fn parse(roots: String, crls: String) -> Result<ReceivedBundle, String> {
    let bundle = bundle(roots, crls, &[(1, 100), (2, 100)].into());
    parse_bundle(bundle, &TrustDomain::parse("west").unwrap(), &Limits::default()).map_err(|error| error.to_string())
}

#[test]
fn a_bundle_has_nothing_but_its_own_roots_and_crls() {
    let valid = parse(root("west") + &root("west"), crl(&[1])).unwrap();
    assert_eq!((valid.roots.len(), valid.revoked.len(), valid.expirations.len()), (2, 1, 1));
    for crls in [root("west"), crl(&[1]).replace("X509 CRL", "CRL"), crl(&[1]) + "text", tls::revocation_list_pem(b"0")]
    {
        assert_eq!(parse(root("west"), crls).unwrap_err(), "its CRLs are malformed");
    }
    for roots in [
        String::new(),
        root("north"),
        root("west") + &root("north"),
        root("west") + &crl(&[1]),
        root("west").repeat(33),
    ] {
        assert!(parse(roots, String::new()).is_err());
    }
}

#[test]
fn an_invalid_part_leaves_the_others_alone() {
    let service =
        |name: &str| ExportedService { namespace: "shop".to_owned(), name: name.to_owned(), ..Default::default() };
    let update = Update {
        trust_bundle: Some(PeerTrustBundle::default()),
        topology: Some(Topology { servers: vec!["no port".to_owned(), "a:1".to_owned()], gateways: Vec::new() }),
        services: vec![service("\u{1b}[2J"), service("cart")],
        ..Update::default()
    };
    let parsed = parse_update(update, "west", &TrustDomain::parse("west").unwrap(), &Limits::default());
    assert!(parsed.bundle.unwrap().is_err());
    assert_eq!(parsed.topology.unwrap().servers, ["a:1"]);
    assert_eq!(parsed.services.iter().map(|(_, import)| import.is_ok()).collect::<Vec<_>>(), [false, true]);
    assert!(!parsed.services[0].0.contains('\u{1b}'));
}
