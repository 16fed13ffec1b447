//! Follows `docs/start/two-hosts.md` on two hosts with the addresses that it names.

use harness::eventually;

use super::{blocks, matches_pattern, page};
use crate::run::host::{Host, User};

#[tokio::test(flavor = "multi_thread")]
async fn a_second_host_joins_and_serves() {
    let Some(mut hosts) = Host::several::<2>(User::Nobody) else { return };
    let page = page("start/two-hosts.md");
    let mut printed = String::new();
    for (info, text) in blocks(&page) {
        let number: usize = info.strip_prefix("sh 10.0.0.").expect("a host's commands").parse().unwrap();
        let host = &mut hosts[number - 1];
        for command in text.lines() {
            if let Some(command) = command.strip_suffix(" &") {
                host.start(command.split(' ').nth(1).unwrap(), command);
            } else if command.contains('…') {
                let join = printed.lines().last().unwrap();
                assert!(matches_pattern(join, command), "{join} is not like {command}");
                host.join(join).await;
            } else {
                printed = eventually(command, || async { host.run(command).await.ok() }).await;
            }
        }
    }
    assert!(printed.contains("default/reviews"), "{printed}");
}
