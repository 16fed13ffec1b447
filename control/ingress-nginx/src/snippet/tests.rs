//! How much a snippet closes. `tests/end_to_end/ingress/snippets.rs` compares the translated forms with nginx.

use proptest::prelude::*;

use super::*;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Works,
    Warns,
    ClosesBlock,
    ClosesAll,
}

fn verdict(snippet: &Snippet) -> Verdict {
    let of_finding = |finding: &Finding| match (finding.closes, finding.is_of_block) {
        (false, _) => Verdict::Warns,
        (true, true) => Verdict::ClosesBlock,
        (true, false) => Verdict::ClosesAll,
    };
    snippet.findings("").iter().map(of_finding).max().unwrap_or(Verdict::Works)
}

#[test]
fn a_directive_outside_the_subset_closes_at_most_its_block() {
    for (text, expected) in [
        ("rewrite ^(/app)$ $1/ redirect; # lua;", Verdict::Works),
        ("location /admin { deny all; }", Verdict::Works),
        ("if ( $http_a = '' ){return 403}", Verdict::Works),
        ("if ($request_uri ~* %2f) { return 403; }", Verdict::Warns),
        ("gzip on; expires 1h;", Verdict::Warns),
        ("proxy_set_header X-User $user;", Verdict::Warns),
        ("if ($cookie_a) { add_header A b; }", Verdict::Warns),
        ("location /admin { proxy_pass http://admin; }", Verdict::ClosesBlock),
        ("location /admin { if ($cookie_a) { return 403; } }", Verdict::ClosesBlock),
        (r"location ~ /\.(?!well-known) { deny all; }", Verdict::ClosesBlock),
        ("if ($host ~ ^www.(.*)) { return 301 https://$1/; }", Verdict::ClosesBlock),
        ("rewrite ^/admin /login last;", Verdict::ClosesBlock),
        ("limit_except GET { deny all; }", Verdict::ClosesBlock),
        ("if ($uri !~ ^/a(?!b)) { return 403; }", Verdict::ClosesAll),
        ("if ($cookie_a = '') { return 403; }", Verdict::ClosesAll),
        ("if ($arg_a) { more_clear_input_headers X-Admin; }", Verdict::ClosesAll),
        ("more_clear_input_headers 'X-Internal-*';", Verdict::ClosesAll),
        ("deny 10.0.0.0/33;", Verdict::ClosesAll),
        ("location /a { deny all;", Verdict::ClosesAll),
        ("} location /a { deny all; }", Verdict::ClosesAll),
        (&"location / {".repeat(1_000), Verdict::ClosesAll),
    ] {
        assert_eq!(verdict(&read(Context::Path, text)), expected, "{text}");
    }
}

#[test]
fn the_setting_decides_what_a_directive_means() {
    assert_eq!(verdict(&read(Context::Server, "map $a $b { default 0; } server { return 308 /; }")), Verdict::Warns);
    assert_eq!(verdict(&read(Context::Auth, "if ($request_method = OPTIONS) { return 200; }")), Verdict::ClosesBlock);
    assert_eq!(verdict(&read(Context::Auth, "deny all;")), Verdict::ClosesAll);
    assert_eq!(verdict(&blocked_clients("user-agent", "~a(?!b)")), Verdict::Warns);
    assert_eq!(verdict(&blocked_clients("user-agent", &"~*crawler,'Old Bot/1.0',".repeat(100))), Verdict::Works);
}

proptest! {
    #[test]
    fn no_text_panics(text in r#"(if|location|return|rewrite|\$uri|\$1|301|https://|[ ;{}()~=/"\\ä]){0,24}"#) {
        read(Context::Server, &text).findings("");
    }
}
