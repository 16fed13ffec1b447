use control::federation::put_import;
use proto::federation::{ExportedPort, ExportedService};

use super::*;

fn imports() -> Imports {
    Imports::new(Vec::new(), Limits { peer_xds_clusters_max: 10, ..Limits::default() })
}

fn put(imports: &mut Imports, name: &str, ports: u32, now: u64) {
    let ports = (1..=ports).map(|number| ExportedPort { number, ..Default::default() }).collect();
    let (namespace, digest) = ("shop".to_owned(), "digest".to_owned());
    let service = ExportedService { namespace, name: name.to_owned(), digest, ports, ..Default::default() };
    imports.put(format!("shop/{name}"), put_import("west", service), now);
}

#[test]
fn a_rejected_service_is_requested_again_when_it_fits() {
    let mut imports = imports();
    put(&mut imports, "large", 9, 0);
    put(&mut imports, "other", 3, 0);
    put(&mut imports, "in.valid", 0, 0);
    assert_eq!(imports.rejections().count(), 2);
    put(&mut imports, "large", 8, 0);
    assert!(!imports.has_room_for_rejected());
    put(&mut imports, "large", 7, 0);
    assert!(imports.has_room_for_rejected());
    assert_eq!(["shop/large", "shop/other"].map(|name| imports.begin_stream()[name].clone()), ["digest", ""]);
    put(&mut imports, "other", 3, 0);
    imports.remove("shop/in.valid", 0);
    assert_eq!(imports.rejections().count(), 0);
}

#[test]
fn what_waits_is_bounded_by_the_limits_and_keeps_its_age() {
    let mut imports = imports();
    put(&mut imports, "stored", 1, 0);
    assert_eq!(imports.next_batch(|_| true).len(), 1);
    for now in 1..100 {
        put(&mut imports, "flapping", 1, now);
        put(&mut imports, &format!("passing-{now}"), 1, now);
        imports.remove(&format!("shop/passing-{now}"), now);
    }
    imports.remove("shop/stored", 100);
    assert_eq!(imports.next_batch(|_| false).len(), 1, "a deletion does not wait");
    assert_eq!(imports.waiting_since(), Some(1));
    assert_eq!(imports.next_batch(|_| true).len(), 1);
    assert_eq!(imports.waiting_since(), None);
}

#[test]
fn a_service_beyond_the_remembered_ones_is_requested_again_too() {
    let mut imports = imports();
    for number in 0..=REJECTED_MAX {
        put(&mut imports, &format!("s{number}"), 11, 0);
    }
    assert!(!imports.has_room_for_rejected());
    imports.remove("shop/s0", 0);
    assert!(imports.has_room_for_rejected());
    imports.begin_stream();
    assert!(!imports.has_room_for_rejected());
}
