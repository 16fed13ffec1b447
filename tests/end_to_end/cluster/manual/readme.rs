//! The commands of README.md.

use super::{
    commands::{Commands, matches_except_secrets},
    site::{Site, stop},
};

const MAKEFILE: &str = include_str!("../../../../Makefile");
const GUIDE: &str = include_str!("../../../../docs/run.md");

pub(super) async fn follow(readme: &mut Commands) {
    make::<3>(readme);
    mesh(readme);
    store(readme).await;
    cluster(readme).await;
    make::<1>(readme);
}

/// The next `COUNT` targets of `make` exist. They are not run: `make test` runs this test.
fn make<const COUNT: usize>(readme: &mut Commands) {
    for command in readme.all::<COUNT>("make ") {
        let target = command.split_whitespace().nth(1).unwrap();
        assert!(MAKEFILE.contains(&format!("\n{target}: ")), "{command}");
    }
}

async fn store(readme: &mut Commands) {
    let site = Site::with_defaults();
    let server = site.serve(1, &in_foreground(&readme.next("meshstore server"))).await;
    site.retry(1, &readme.next("meshstore put greeting hello")).await;
    assert_eq!(site.run_ok(1, &readme.next("meshstore get greeting")).await, "greeting\nhello\n");
    // The watch runs until it is stopped.
    let watch = format!("! timeout 2 {}", readme.next("etcdctl watch greeting"));
    site.retry_until(1, &watch, "PUT\ngreeting\nhello\n").await;
    stop(server).await;

    site.write_config("default.meshstore");
    let _server = site.serve(1, &readme.next("meshstore server --config-file")).await;
    for answer in [r#""value":"aGVsbG8=""#, r#""health":"true""#, "etcd_server_has_leader 1"] {
        site.retry_until(1, &readme.next("curl"), answer).await;
    }
}

async fn cluster(readme: &mut Commands) {
    let site = Site::new();
    let own = readme.next("export ETCD_");
    for host in [1, 2] {
        site.export(host, &own.replace("10.0.0.1", &format!("10.0.0.{host}")));
        // By default both would use the same port for proxies.
        site.export(host, &format!("export ETCD_LISTEN_MESH_ADDR=10.0.0.{host}:15012"));
    }
    let printed = site.run_ok(1, &readme.next("meshstore cluster bootstrap")).await;
    let _first = site.serve(1, &readme.next("meshstore server")).await;
    let (line, join) =
        (printed.lines().last().unwrap(), site.with_real_addresses(&readme.next("meshstore cluster join")));
    assert!(matches_except_secrets(&site.with_real_addresses(line), &join), "{line} is not like {join}");
    site.retry(2, line).await;
    let _second = site.serve(2, &readme.next("meshstore server")).await;
    site.retry_until(1, &readme.next("meshstore cluster members"), "2 of 2 voters are healthy").await;
}

/// The first commands are those of `docs/run.md`, which another test runs.
fn mesh(readme: &mut Commands) {
    for start in ["meshstore server", "meshstore run", "meshstore run"] {
        let command = readme.next(start);
        assert!(GUIDE.contains(&format!("```sh\n{command}\n```")), "{command} is not in docs/run.md");
    }
    for command in ["meshstore mesh graph", "meshstore dashboard"] {
        assert_eq!(readme.next(command), command);
    }
}

/// The command without the `&` at its end.
fn in_foreground(command: &str) -> String {
    command.strip_suffix(" &").expect("a command in the background").to_owned()
}
