//! `identity tokens`: the join tokens that can still be used, without their secrets.

use std::io::{self, Write};

use ca::Time;
use client::{Client, identity::JoinTokenInfo};
use serde_json::{Value, json};

use super::text;
use crate::{
    document::Output,
    failure::Failure,
    mesh::{AdminFlags, failed},
    output::table,
};

/// Lists the join tokens that can still be used, or deletes them
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: 'meshstore cluster token create' makes tokens; an ID does not reveal the token
  meshstore identity tokens
  meshstore identity tokens --delete 0f61c9e2a7b54d3891d2c05be6f7a843")]
pub(crate) struct TokensArgs {
    /// Delete the tokens with these IDs, so that they cannot be used
    #[arg(long, value_name = "ID", num_args = 1.., conflicts_with = "output")]
    delete: Vec<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl TokensArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.admin.client().await?;
        if self.delete.is_empty() {
            return print(&fetch(&client).await?, self.output, Time::now(), &mut io::stdout().lock());
        }
        for id in &self.delete {
            let deleted = client.delete_join_token(id).await.map_err(failed)?;
            writeln!(io::stdout(), "join token {id} for {} deleted", text::short_identity(&deleted.spiffe_id))?;
        }
        Ok(())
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

fn print(tokens: &[JoinTokenInfo], output: Output, now: Time, out: &mut dyn Write) -> Result<(), Failure> {
    let document = |one: &JoinTokenInfo| -> Value {
        let labels = one.labels.iter().collect::<std::collections::BTreeMap<_, _>>();
        json!({"id": one.id, "spiffeId": one.spiffe_id, "labels": labels, "expires": text::timestamp(one.expires_at)})
    };
    let documents = json!({"tokens": tokens.iter().map(document).collect::<Vec<_>>()});
    output.print(&documents, out, |out| {
        if tokens.is_empty() {
            return writeln!(out, "No unused join tokens");
        }
        let row = |one: &JoinTokenInfo| {
            let expiry = text::expiry(one.expires_at, now);
            vec![text::short_identity(&one.spiffe_id), text::labels(&one.labels), expiry, one.id.clone()]
        };
        let rows: Vec<_> = tokens.iter().map(row).collect();
        table::columns(&["IDENTITY", "LABELS", "EXPIRES", "ID"], &rows, out)
    })
}
