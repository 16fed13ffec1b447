//! `txn`: runs a transaction from standard input, in etcdctl's syntax.
//!
//! The input has three blocks: comparisons, requests if all of them are true, and requests if not. An empty line ends
//! each.

use super::{
    Context,
    keys::{DelRequest, GetRequest, PutArgs},
    tokenizer::{self, Tokenizer},
};
use crate::{
    failure::{Exit, Failure},
    output::Response,
};
use clap::Parser;
use client::{Compare, Comparison, Op, Txn};
use std::{
    ffi::OsStr,
    io::{BufRead, Write},
    os::unix::ffi::OsStrExt,
};
use types::LeaseId;

/// Runs a transaction from standard input: comparisons, and requests for success and failure
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: create the key lock if it does not exist, else get it
  meshstore txn <<'END'
  create(\"lock\") = \"0\"

  put lock \"me\"

  get lock

  END

Comparisons: create, mod, version, value or lease of a key, then =, !=, > or <, then a value.
Requests: get, put and del, with the flags of these commands.")]
pub(crate) struct TxnArgs {
    /// Print a prompt for each block
    #[arg(short, long)]
    interactive: bool,
}

impl TxnArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let mut prompts = std::io::stdout();
        let prompt = |block: &str| if self.interactive { writeln!(prompts, "{block}") } else { Ok(()) };
        let txn = parse(&mut std::io::stdin().lock(), prompt)?;
        context.print(&Response::Txn(&context.client()?.txn(txn).await?))
    }
}

/// Parses a transaction.
fn parse(input: &mut dyn BufRead, mut prompt: impl FnMut(&str) -> std::io::Result<()>) -> Result<Txn, Failure> {
    let mut txn = Txn::new();
    prompt("compares:")?;
    for line in block(input)? {
        txn = txn.when(comparison(&line)?);
    }
    prompt("success requests (get, put, del):")?;
    for line in block(input)? {
        txn = txn.then(request(&line)?);
    }
    prompt("failure requests (get, put, del):")?;
    for line in block(input)? {
        txn = txn.otherwise(request(&line)?);
    }
    Ok(txn)
}

/// Reads lines up to an empty one. The input must not end before it.
fn block(input: &mut dyn BufRead) -> Result<Vec<String>, Failure> {
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        input.read_line(&mut line)?;
        if !line.ends_with('\n') {
            let hint = "end each of the three blocks with an empty line: comparisons, requests for success, requests for failure";
            return Err(invalid("EOF").hint(hint));
        }
        let line = line.trim();
        if line.is_empty() {
            return Ok(lines);
        }
        lines.push(line.to_owned());
    }
}

fn invalid(text: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::InvalidInput, text)
}

/// Parses `mod("key") > "0"`. Quotes are optional. A lease is in hexadecimal, and 0 for none.
fn comparison(line: &str) -> Result<Comparison, Failure> {
    let malformed = || invalid(format!("malformed comparison: {line}")).hint("example: mod(\"key\") > \"0\"");
    let (target, rest) = line.split_once('(').ok_or_else(malformed)?;
    let mut tokens = Tokenizer::new(rest);
    let key = tokens.next_until(')').map_err(|_| malformed())?;
    let operator = tokens.operator().ok_or_else(malformed)?;
    let operand = tokens.next_token().map_err(|_| malformed())?.ok_or_else(malformed)?;
    if !tokens.is_at_end() {
        return Err(malformed());
    }
    let not_a_number = || invalid(format!("invalid txn compare request: {line}")).hint("compare it with a number");
    let number = || tokenizer::text(&operand).and_then(|text| text.parse::<i64>().ok()).ok_or_else(not_a_number);
    Ok(match target.trim() {
        "ver" | "version" => Compare::version(key).is(operator, number()?),
        "c" | "create" => Compare::create_revision(key).is(operator, number()?),
        "m" | "mod" => Compare::mod_revision(key).is(operator, number()?),
        "val" | "value" => Compare::value(key).is(operator, operand),
        "lease" => {
            let lease = tokenizer::text(&operand).and_then(|text| i64::from_str_radix(text, 16).ok());
            Compare::lease(key).is(operator, LeaseId::new(lease.ok_or_else(not_a_number)?))
        }
        target => {
            let failure = invalid(format!("malformed comparison: {line} (unknown target {target})"));
            return Err(failure.hint("compare version, create, mod, value or lease"));
        }
    })
}

/// A request, with the arguments of the command of the same name.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_help_subcommand = true, disable_help_flag = true)]
enum Request {
    Get(GetRequest),
    Put(PutArgs),
    Del(DelRequest),
}

fn request(line: &str) -> Result<Op, Failure> {
    let malformed = |reason: &str| invalid(format!("invalid txn request: {line}")).hint(reason);
    let words = tokenizer::split(line).map_err(malformed)?;
    let words = words.iter().map(|word| OsStr::from_bytes(word));
    let first_line = |error: clap::Error| malformed(error.to_string().lines().next().unwrap_or_default());
    match Request::try_parse_from(words).map_err(first_line)? {
        Request::Get(get) => Ok(Op::Get(get.parse()?)),
        Request::Del(del) => Ok(Op::Delete(del.parse()?)),
        Request::Put(put) => Ok(Op::Put(put.parse(|| Err(malformed("no value")))?)),
    }
}

#[cfg(test)]
mod tests {
    use client::CompareResult;

    use super::*;
    use client::{Delete, Get};

    fn parsed(text: &str) -> Result<Txn, Failure> {
        parse(&mut text.as_bytes(), |_| Ok(()))
    }

    #[test]
    fn a_transaction_has_three_blocks() {
        let text = "mod(\"k1\") > \"0\"\nvalue(k2) != x\n\nput k1 \"a b\"\nget foo\ndel zz --prefix\n\nput k1 'f'\n\n";
        let expected = Txn::new()
            .when(Compare::mod_revision("k1").is(CompareResult::Greater, 0))
            .when(Compare::value("k2").is(CompareResult::NotEqual, "x"))
            .then(Op::put("k1", "a b"))
            .then(Op::get("foo"))
            .then(Op::Delete(Delete::prefix("zz")))
            .otherwise(Op::put("k1", "f"));
        assert_eq!(parsed(text).unwrap(), expected);
        assert_eq!(parsed("\n\n\n").unwrap(), Txn::new());
        for truncated in ["", "mod(a) > 0\n\n", "\n\n", "\n\nget a", "\n\nget a\n", "\n\n\t"] {
            assert_eq!(parsed(truncated).unwrap_err().exit, Exit::InvalidInput, "{truncated:?}");
        }
    }

    #[test]
    fn comparisons_are_parsed_as_in_etcdctl() {
        let lease = LeaseId::new(0x1f);
        let cases = [
            (r#"ver("a") = "1""#, Some(Compare::version("a").equal(1))),
            (r#"version("a") = "1""#, Some(Compare::version("a").equal(1))),
            (r#"c("a") < "2""#, Some(Compare::create_revision("a").is(CompareResult::Less, 2))),
            (r#"create("a") < "2""#, Some(Compare::create_revision("a").is(CompareResult::Less, 2))),
            (r#"m("a)b") > "3""#, Some(Compare::mod_revision("a)b").is(CompareResult::Greater, 3))),
            (r#"val("a") = "x y\n""#, Some(Compare::value("a").equal("x y\n"))),
            (r#"lease("a") = "1f""#, Some(Compare::lease("a").equal(lease))),
            ("lease(a) != 0", Some(Compare::lease("a").is(CompareResult::NotEqual, None))),
            ("mod(a)>0", Some(Compare::mod_revision("a").is(CompareResult::Greater, 0))),
            ("mod(a) >= 0", None),
            ("mod(a) > x", None),
            ("mod(a) > 0 1", None),
            ("size(a) > 0", None),
            ("mod a > 0", None),
            (r#"mod("a) > 0"#, None),
        ];
        for (line, expected) in cases {
            let result = comparison(line);
            assert_eq!(result.as_ref().ok(), expected.as_ref(), "{line}");
            assert!(result.is_ok() || result.is_err_and(|failure| failure.exit == Exit::InvalidInput));
        }
    }

    #[test]
    fn requests_are_parsed_like_commands() {
        let revision = types::Revision::new;
        let filtered = Get { min_mod_revision: revision(3), max_create_revision: revision(4), ..Get::key("a") };
        let leased = client::Put { lease: LeaseId::new(0x1f), prev_kv: true, ..client::Put::new("a", "b") };
        let cases = [
            ("get a", Some(Op::get("a"))),
            ("get a --prefix --limit 2", Some(Op::Get(Get { limit: Some(2), ..Get::prefix("a") }))),
            ("put a b --lease 1f --prev-kv", Some(Op::Put(leased))),
            ("put a -1", Some(Op::put("a", "-1"))),
            ("put a \"\"", Some(Op::put("a", ""))),
            (r#"put "\x00\xff" "\xfe""#, Some(Op::put(&b"\0\xff"[..], &b"\xfe"[..]))),
            ("get a --min-mod-rev 3 --max-create-rev 4", Some(Op::Get(filtered))),
            ("put a", None),
            ("put a 'b", None),
            ("watch a", None),
            ("get", None),
            ("get a --endpoints b", None),
        ];
        for (line, expected) in cases {
            assert_eq!(request(line).ok(), expected, "{line}");
        }
    }
}
