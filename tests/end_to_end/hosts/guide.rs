//! Follows the tasks with manual sidecars: all their commands, as they are written, on hosts with the addresses that
//! they name. `book.rs` says what the code blocks mean.

use std::net::Ipv4Addr;

use super::testbed::Testbed;
use crate::book::{blocks, matches_pattern, page};

/// The later pages build on the first.
const PAGES: [&str; 3] = ["tasks/manual-sidecar.md", "tasks/envoy.md", "tasks/workload-api.md"];

#[tokio::test(flavor = "multi_thread")]
async fn every_command_of_the_guide_works() {
    let steps = steps();
    let mut hosts: Vec<_> = steps.iter().filter_map(Step::host).collect();
    hosts.sort_unstable();
    hosts.dedup();
    assert_eq!(hosts.len(), 3, "{hosts:?}");
    let Some(mut testbed) = Testbed::build(&hosts) else { return };
    let mut started = 0;
    for (at, step) in steps.iter().enumerate() {
        match step {
            Step::File { name, text } => {
                let host = steps[at..].iter().find_map(Step::host).expect("a command after the file");
                testbed.write(host, name, text);
            }
            Step::Run { host, command } => {
                if let Some(command) = command.strip_suffix(" &") {
                    started += 1;
                    let program: Vec<_> = command.split_whitespace().take(3).collect();
                    testbed.start(&format!("{started} {}", program.join(" ")), *host, command);
                } else if let Some(copied) = command.strip_prefix("scp ") {
                    copy(&testbed, *host, copied);
                } else {
                    let output = match steps.get(at + 1) {
                        Some(Step::Output(output)) => output.as_str(),
                        _ => "",
                    };
                    testbed
                        .retry(*host, command, |printed| output.is_empty() || matches_pattern(printed, output))
                        .await;
                }
            }
            Step::Output(_) => {}
        }
    }
}

/// `scp FILE… HOST:`
fn copy(testbed: &Testbed, from: Ipv4Addr, args: &str) {
    let args: Vec<_> = args.split_whitespace().collect();
    let (to, files) = args.split_last().expect("a target");
    let to = to.strip_suffix(':').expect("a host").parse().expect("an address");
    for file in files {
        testbed.copy(from, file, to);
    }
}

enum Step {
    Run { host: Ipv4Addr, command: String },
    File { name: String, text: String },
    Output(String),
}

impl Step {
    fn host(&self) -> Option<Ipv4Addr> {
        match self {
            Self::Run { host, .. } => Some(*host),
            Self::File { .. } | Self::Output(_) => None,
        }
    }
}

/// The steps of the guide, in order.
fn steps() -> Vec<Step> {
    let pages = PAGES.map(page).concat();
    let steps = blocks(&pages).flat_map(|(info, text)| {
        match info.split_once(' ').unwrap_or((info, "")) {
            ("sh", host) => {
                let host = host.parse().unwrap_or_else(|_| panic!("`sh {host}` names no host"));
                let text = text.replace("\\\n", " ");
                let run = |line: &str| {
                    let command = line.split(" # ").next().expect("a first part").trim_end().to_owned();
                    Step::Run { host, command }
                };
                text.lines().map(run).collect()
            }
            ("yaml", name) if !name.is_empty() => vec![Step::File { name: name.to_owned(), text: text.to_owned() }],
            ("text", "") => vec![Step::Output(text.to_owned())],
            // A unit for systemd.
            ("ini", _) => Vec::new(),
            _ => panic!("a block of another kind: {info:?}"),
        }
    });
    steps.collect()
}
