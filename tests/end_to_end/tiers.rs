//! The end-to-end tests of the fast tier are named in `.config/nextest.toml`.

/// nextest ignores a name that matches nothing, so a renamed test would leave the fast tier unnoticed.
#[test]
fn every_test_of_the_fast_tier_exists() {
    let this_program = std::env::current_exe().unwrap();
    let listed = harness::commands::run(this_program.to_str().unwrap(), &["--list"]).unwrap();
    for rest in include_str!("../../.config/nextest.toml").split("test(=").skip(1) {
        let name = rest.split(')').next().unwrap();
        assert!(listed.lines().any(|line| line.strip_suffix(": test") == Some(name)), "there is no test {name}");
    }
}
