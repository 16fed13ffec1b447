use std::{sync::Arc, time::Duration};

use message::ResponseHead;
use proptest::{collection::vec, prelude::*};

use crate::{
    fuzzing::{self, Fixture, request},
    *,
};

const CALL: &str = "{[':method'] = 'POST', [':path'] = '/check', [':authority'] = 'a'}";

fn fixture() -> Fixture {
    Fixture::new(Limits::default())
}

/// Runs statements as `envoy_on_request(h)`. They begin in line 2.
fn run_as(fixture: &mut Fixture, name: &str, statements: &str) -> Result<Outcome, ScriptError> {
    let code = format!("function envoy_on_request(h)\n{statements}\nend").replace("CALL", CALL);
    fixture.run(&Arc::new(Script::new(name.to_owned(), code)), Head::Request { head: &request(), scheme: "http" })
}

fn run(fixture: &mut Fixture, statements: &str) -> Result<Outcome, ScriptError> {
    run_as(fixture, "shop/a", statements)
}

fn log(fixture: &Fixture) -> String {
    fixture.stream.log.lock().join("|").replace("\\t", " ")
}

#[test]
fn a_script_reads_its_request() {
    for (statements, expected) in [
        ("local s = h:headers() print(s:get('X-List'), s:get('no'), s:get('host'))", "a,b nil shop"),
        (
            "local s = h:headers() print(s:getAtIndex('x-list', 1), s:getAtIndex('x-list', -1), s:getNumValues('x-list'))",
            "b nil 2",
        ),
        (
            "for k, v in pairs(h:headers()) do print(k, v) end",
            ":authority shop|:path /|:method GET|:scheme http|x-list a|x-list b",
        ),
        ("for chunk in h:bodyChunks() do print(chunk:length(), chunk:getBytes(1, 3)) end", "6 ell"),
        (
            "local c = h:streamInfo():dynamicMetadata():get('envoy.filters.http.jwt_authn').payload print(c.sub, #c.groups, c.exp)",
            "ada 2 1900000000",
        ),
        ("local s, b = h:httpCall('known', CALL, 'q', 5) print(s[':status'], s['x-list'], b)", "201 b q"),
        (
            "local s, b = h:httpCall('known', CALL, '', {return_duplicate_headers = true}) print(#s['x-list'], b)",
            "2 nil",
        ),
        ("print(pcall(h.httpCall, h, 'other', CALL, '', 5))", "false no cluster other"),
        ("h:body() for chunk in h:bodyChunks() do print(chunk:length()) end", "6"),
        ("function string.twice(s) return s .. s end print(h:base64Escape(('a'):twice()))", "YWE="),
        ("print(('%s %d %s'):format(nil, 7, true))", "nil 7 true"),
        ("print(os.date('!%F %T %s %%F', 61))", "1970-01-01 00:01:01 61 %F"),
        ("print(h:streamInfo():protocol(), h:connection():ssl():tlsVersion())", "protocol tlsVersion"),
        ("print(#tostring(h:timestamp()), #h:timestampString(EnvoyTimestampResolution.MICROSECOND))", "13 16"),
        ("h:logErr('a\\nb@c')", "a\\nb@c"),
    ] {
        let mut fixture = fixture();
        run(&mut fixture, statements).expect(statements);
        assert_eq!(log(&fixture), expected, "{statements}");
    }
}

#[test]
fn the_globals_are_only_those_that_were_reviewed() {
    let mut fixture = fixture();
    let list = "for _, library in {_G, os} do local names = {} for name in library do table.insert(names, name) end \
                table.sort(names) print(unpack(names)) end";
    run(&mut fixture, list).unwrap();
    assert_eq!(
        log(&fixture),
        "EnvoyTimestampResolution _G _VERSION assert bit32 collectgarbage envoy_on_request error gcinfo getmetatable ipairs math newproxy next os pairs pcall \
         print rawequal rawget rawlen rawset select setmetatable string table tonumber tostring type typeof unpack utf8 xpcall|\
         clock date difftime time"
    );
}

#[test]
fn edits_have_only_real_changes_and_no_framing() {
    let statements = "local s = h:headers() s:add('x-list', 3) s:add('gone', 'a') s:remove('gone') s:replace(':method', 'GET') \
                      s:remove(':path') s:add(':path', '/b') s:replace('Transfer-Encoding', 'chunked') h:body():setBytes('new')";
    let Outcome { edits, body, .. } = run(&mut fixture(), statements).unwrap();
    assert_eq!((edits.method, edits.path.unwrap().as_str(), &*body.unwrap()), (None, "/b", &b"new"[..]));
    assert_eq!(edits.headers, [("x-list".parse().unwrap(), vec![b"a".to_vec(), b"b".to_vec(), b"3".to_vec()])]);
}

#[test]
fn a_client_keeps_no_alias_of_a_header_that_a_script_controls() {
    for (statements, expected) in [
        ("s:replace('x-a', 1)", r#"{"x-a": "1"}"#),
        ("s:replace('x_a', 1)", r#"{"X_a": "1"}"#),
        ("s:replace('x-a', 1) s:replace('x_a', 2)", r#"{"x-a": "1", "X_a": "2"}"#),
        ("s:remove('x-a')", "{}"),
        ("s:remove('x_a')", r#"{"x-a": "sent"}"#),
    ] {
        let mut head = request();
        head.headers = [("x-a", "sent"), ("X_a", "sent")].into_iter().collect();
        let code = format!("function envoy_on_request(h) local s = h:headers() {statements} end");
        let outcome =
            fixture().run(&Arc::new(Script::new(String::new(), code)), Head::Request { head: &head, scheme: "http" });
        outcome.unwrap().edits.apply_to_request(&mut head);
        assert_eq!(format!("{:?}", head.headers), expected, "{statements}");
    }
}

#[test]
fn respond_ends_the_run_even_inside_pcall() {
    let statements =
        "pcall(h.respond, h, {[':status'] = 403, a = {'1', '2'}, ['content-length'] = 9}, 'no') error('continued')";
    let Reply { head, body } = run(&mut fixture(), statements).unwrap().reply.unwrap();
    assert_eq!(format!("{} {:?} {body:?}", head.status, head.headers), r#"403 Forbidden {"a": "1", "a": "2"} b"no""#);
}

#[test]
fn an_error_has_its_line_and_its_cause() {
    for (statements, expected) in [
        ("h:trailers()", "the method handle:trailers() is not supported"),
        ("h.headers()", "as in handle:headers()"),
        ("local x = h:headers():get('no'):upper()", "attempt to index nil"),
        ("h:headers():add('a', nil)", "nil"),
        ("string.find(nil, 'a')", "string expected"),
        ("error()", ""),
        ("error({})", "table"),
        ("h:headers():add('a', 'b\\r\\nc: d')", "control character"),
        ("h:headers():add('a b', 'c')", "not a header name"),
        ("h:headers():add('X-Reserved', 'c')", "only the proxy"),
        ("h:headers():replace(':path', '/ HTTP/1.1')", "percent-encoded"),
        ("h:headers():replace(':method', 'HEAD')", "HEAD"),
        ("h:headers():replace(':method', 'CONNECT')", "CONNECT"),
        ("h:respond({[':status'] = 101})", "200 to 599"),
        ("h:httpCall('known', {}, '', 1)", "lack :authority"),
        ("h:body():getBytes(4, 3)", "range"),
        ("h:bodyChunks()() h:headers():add('a', 'b')", "has forwarded the headers"),
        ("h:bodyChunks()() h:headers():remove('a')", "has forwarded the headers"),
        ("h:bodyChunks()() h:body()", "cannot follow bodyChunks()"),
        ("h:streamInfo():dynamicMetadata():set('envoy.filters.http.jwt_authn', 'payload', {})", "read-only"),
        ("local t = {} t[1] = t h:streamInfo():dynamicMetadata():set('a', 'b', t)", "levels"),
        ("local t = {} for _ = 1, 30 do t = {t, t} end h:streamInfo():dynamicMetadata():set('a', 'b', t)", "bytes"),
        ("while true do h:headers():replace('a', ('b'):rep(999)) end", "bytes of headers"),
        ("while true do h:httpCall('known', CALL, '', 1, true) end", "16 times"),
        ("h:body():setBytes(('a'):rep(3e6))", "the limit"),
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local function f() ('a'):gsub('a', f) end f()", "stack overflow"),
        ("local s = ('a'):rep(1e9)", "memory limit"),
        ("local s = ('a'):rep(1e6) s:find(s:sub(5e5) .. 'b', 1, true)", "too long"),
    ] {
        let error = run(&mut fixture(), statements).expect_err(statements);
        assert!(error.line == Some(2) && error.message.contains(expected), "{statements}: {error}");
    }
}

#[test]
fn a_script_can_skip_an_error_but_no_limit() {
    for (statements, is_skipped) in [
        ("error('no')", true),
        ("h:trailers()", true),
        ("h:httpCall('other', CALL, '', 1)", true),
        ("for _ in h:bodyChunks() do error() end", true),
        ("while true do end", false),
        ("for _ in h:bodyChunks() do while true do end end", false),
        ("local s = ('a'):rep(1e9)", false),
        ("error(select(2, pcall(string.rep, 'a', 1e9)))", false),
        ("local function f() return 1 + f() end f()", false),
        ("while true do h:headers():replace('b', ('b'):rep(999)) end", false),
        ("while true do h:httpCall('known', CALL, '', 1, true) end", false),
        ("h:body():setBytes(('a'):rep(3e6))", false),
        ("h:streamInfo():dynamicMetadata():set('a', 'b', ('a'):rep(3e6))", false),
        ("local s = ('a'):rep(1e6) s:find(s:sub(5e5) .. 'b', 1, true)", false),
    ] {
        let code = format!("function envoy_on_request(h) h:headers():add('a', 1) {statements} end");
        let mut script = Script::new("shop/a".to_owned(), code.replace("CALL", CALL));
        script.skips_errors = true;
        let result = fixture().run(&Arc::new(script), Head::Request { head: &request(), scheme: "http" });
        let skipped = result.ok().map(|outcome| (outcome.skipped_error.is_some(), outcome.edits.headers.len()));
        assert_eq!(skipped, is_skipped.then_some((true, 1)), "{statements}");
    }
}

#[test]
fn no_loop_outlasts_the_cpu_time() {
    let mut fixture = Fixture::new(Limits { cpu_time: Duration::from_millis(10), ..Limits::default() });
    for statements in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function f() while true do xpcall(f, f) end end f()",
        "while true do pcall(h.respond, h) end",
        "pcall(string.find, ('a'):rep(40), ('a?'):rep(40) .. ('a'):rep(40) .. 'b')",
        "local s = ('a'):rep(1e6) local t = {} for i = 1, 9999 do t[i] = s end t[9] = s .. 'b' while true do table.sort(t) end",
        "error(setmetatable({}, {__tostring = function() while true do end end}))",
        "table.sort(table.create(2e4, table.create(2e5, 1)), table.find)",
        "end while true do",
    ] {
        let error = run(&mut fixture, statements).expect_err(statements);
        assert!(error.line.is_some() && error.message.contains("CPU time"), "{statements}: {error}");
    }
    assert!(fixture.host.pauses > 0);
}

#[test]
fn a_script_with_only_a_local_entry_point_fails() {
    let error = run(&mut fixture(), "end envoy_on_request = nil local function envoy_on_request()").unwrap_err();
    assert!(error.message.contains("no global function"), "{error}");
}

#[test]
fn a_waiting_run_counts_its_heap() {
    let mut fixture = fixture();
    run(&mut fixture, "local s = ('a'):rep(3e6) h:body()").unwrap();
    assert!(fixture.host.reserved_bytes > 3_000_000);
}

/// Begins a run whose request declares a length, and which has to wait for a chunk.
fn suspended(fixture: &mut Fixture, statements: &str) -> Box<SuspendedRun> {
    let mut head = request();
    head.headers.insert("content-length", "9");
    let code = format!("function envoy_on_request(h) {statements} end").replace("CALL", CALL);
    let script = Arc::new(Script::new("shop/a".to_owned(), code));
    fixture.begin(&script, Head::Request { head: &head, scheme: "http" }).unwrap().suspended.unwrap()
}

#[test]
fn a_long_stream_exhausts_no_limit() {
    let mut fixture = Fixture::new(Limits { memory_bytes: 4 << 20, body_bytes: 1 << 10, ..Limits::default() });
    let statements = "local count = 0 for chunk in h:bodyChunks() do count += 1 print(count) \
                      h:httpCall('known', CALL, '', 1, true) h:streamInfo():dynamicMetadata():set('a', 'b', count) end";
    let mut run = suspended(&mut fixture, statements);
    for count in 0..200 {
        run = fixture.resume(run, &vec![count; 256 << 10], false).unwrap().suspended.unwrap();
        assert!(fixture.host.reserved_bytes > 256 << 10);
    }
    assert!(fixture.resume(run, b"", true).unwrap().suspended.is_none());
    assert!(log(&fixture).ends_with("|199|200"));
}

#[test]
fn each_chunk_has_its_own_cpu_time() {
    let mut fixture = Fixture::new(Limits { cpu_time: Duration::from_millis(50), ..Limits::default() });
    let statements = "for chunk in h:bodyChunks() do local stop = os.clock() + 0.01 \
                      while os.clock() < stop or chunk:length() > 1 do end end";
    let mut run = suspended(&mut fixture, statements);
    for _ in 0..10 {
        run = fixture.resume(run, b"a", false).unwrap().suspended.unwrap();
    }
    assert!(fixture.resume(run, b"forever", false).unwrap_err().message.contains("CPU time"));
}

#[test]
fn a_chunk_changes_its_size_only_without_a_declared_length() {
    for (before, text, expected) in [
        ("", "new", Some("new")),
        ("", "newer", None),
        ("h:headers():remove('content-length')", "newer", Some("newer")),
        ("h:headers():replace('content-length', 5)", "", Some("")),
    ] {
        let mut fixture = fixture();
        let run = suspended(&mut fixture, &format!("{before} for c in h:bodyChunks() do c:setBytes('{text}') end"));
        assert_eq!(run.keeps_length, before.is_empty());
        let body = fixture.resume(run, b"old", false).ok().and_then(|outcome| outcome.body);
        assert_eq!(body.as_deref(), expected.map(str::as_bytes), "{before} {text}");
    }
}

#[test]
fn globals_belong_to_one_script_and_are_reset_by_a_failure_or_a_large_heap() {
    for third_run in ["error()", "big = ('a'):rep(5e6)"] {
        let mut fixture = fixture();
        let statements = format!("count = (count or 0) + 1 print(count) if count == 3 then {third_run} end");
        for name in ["shop/a", "shop/a", "shop/b", "shop/a", "shop/a"] {
            let _any_result = run_as(&mut fixture, name, &statements);
        }
        assert_eq!(log(&fixture), "1|2|1|3|1");
    }
}

#[test]
fn an_object_of_an_earlier_request_is_dead() {
    let mut fixture = fixture();
    let statements = "kept = kept or h:headers() kept:get('a')";
    run(&mut fixture, statements).unwrap();
    assert!(run(&mut fixture, statements).unwrap_err().message.contains("of the current request"));
}

#[test]
fn metadata_reaches_the_response_and_stays_in_its_namespace() {
    let mut fixture = fixture();
    run(&mut fixture, "h:streamInfo():dynamicMetadata():set('f', 'k', {'v'})").unwrap();
    let code =
        "function envoy_on_response(h) local f = h:streamInfo():dynamicMetadata():get('f') print(f and f.k[1]) end";
    for name in ["shop/b", "blog/a"] {
        fixture
            .run(&Arc::new(Script::new(name.to_owned(), code.to_owned())), Head::Response(&ResponseHead::default()))
            .unwrap();
    }
    assert_eq!(log(&fixture), "v|nil");
}

#[test]
fn the_syntax_check_runs_nothing_and_names_the_line() {
    assert_eq!(check_syntax("while true do end -- a@b"), Ok(()));
    for code in ["\nif then", "\n@native function f() end", "\n\x06\x03"] {
        assert_eq!(check_syntax(code).unwrap_err().line, Some(2), "{code}");
    }
}

#[test]
fn deep_nesting_overflows_no_stack() {
    let nestings = [
        ("x=", "(", "a", ")"),
        ("x=", "{", "a", "}"),
        ("x=", "f(", "a", ")"),
        ("x=", "`{", "a", "}`"),
        ("x=", "function() return ", "a", " end"),
        ("x=", "a+", "a", ""),
        ("x=", "a..", "a", ""),
        ("x=", "a.", "a", ""),
        ("x=", "- ", "a", ""),
        ("x=if a then a ", "elseif a then a ", "else a", ""),
        ("if a then ", "elseif a then ", "end", ""),
        ("", "function f() ", "", " end"),
        ("", "for a in b do ", "", " end"),
        ("function a", ".a", "() end", ""),
        ("type T=", "{", "a", "}"),
        ("type T=", "()->", "a", ""),
        ("type T=", "a<", "a", ">"),
    ];
    let compile_all = move || {
        for (start, open, middle, close) in nestings {
            for depth in [490, 990, 60_000 / (open.len() + close.len())] {
                let _any_result =
                    check_syntax(&format!("{start}{}{middle}{}", open.repeat(depth), close.repeat(depth)));
            }
        }
    };
    std::thread::Builder::new().stack_size(64 << 10).spawn(compile_all).unwrap().join().unwrap();
}

proptest! {
    #[test]
    fn arbitrary_calls_keep_the_rules(data in vec(any::<u8>(), 0..24)) {
        fuzzing::run(&data);
    }
}
