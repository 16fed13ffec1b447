//! `cluster token list`: the join tokens that can still be used, without their secrets.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use ca::Time;
use client::{Client, identity::JoinTokenInfo};
use serde::Serialize;

use crate::{
    document::{Output, Timestamp, named_list},
    failure::Failure,
    mesh::{AdminFlags, failed},
    output::{cell, table},
};

/// Lists the join tokens that can still be used
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: an ID does not reveal the token\n  meshstore cluster token list")]
pub(crate) struct ListArgs {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl ListArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let tokens = fetch(&self.admin.client().await?).await?;
        print(&tokens, self.output, Time::now(), &mut io::stdout().lock())
    }
}

async fn fetch(client: &Client) -> Result<Vec<JoinTokenInfo>, Failure> {
    let mut found = Vec::new();
    let mut page_token = String::new();
    loop {
        let page = client.list_join_tokens(&page_token).await.map_err(failed)?;
        found.extend(page.tokens);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            found.sort_by(|one, other| (&one.spiffe_id, one.expires_at).cmp(&(&other.spiffe_id, other.expires_at)));
            return Ok(found);
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TokenDocument<'a> {
    id: &'a str,
    spiffe_id: &'a str,
    labels: BTreeMap<&'a String, &'a String>,
    expires: Timestamp,
}

fn print(tokens: &[JoinTokenInfo], output: Output, now: Time, out: &mut dyn Write) -> Result<(), Failure> {
    let documents = tokens.iter().map(|one| TokenDocument {
        id: &one.id,
        spiffe_id: &one.spiffe_id,
        labels: one.labels.iter().collect(),
        expires: Timestamp::from_seconds(one.expires_at),
    });
    output.print(&named_list("tokens", documents), out, |out| {
        if tokens.is_empty() {
            return writeln!(out, "No unused join tokens");
        }
        let row = |one: &JoinTokenInfo| {
            let expiry = cell::expiry(one.expires_at, now);
            vec![cell::short_identity(&one.spiffe_id), cell::labels(&one.labels), expiry, one.id.clone()]
        };
        let rows: Vec<_> = tokens.iter().map(row).collect();
        table::columns(&["IDENTITY", "LABELS", "EXPIRES", "ID"], &rows, out)
    })
}
