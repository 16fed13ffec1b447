//! `api key`: creates, lists and revokes the keys of an `ApiClient`.
//!
//! - A key is generated here and printed once. Only its hash reaches the server.

use std::{
    io::{self, Write},
    time::Duration,
};

use ca::Time;
use client::{Client, mesh::GetRequest};
use resources::{Id, Kind, Resource, Spec, kinds::api::ApiKey};
use serde_json::{Value, json};

use crate::{
    document::{Output, named_list},
    duration,
    failure::Failure,
    mesh::{AdminFlags, CREATED_BY, apply_one, delete_named, failed},
    output::table,
};

/// The prefix of each API key, by which secret scanners recognize one.
const PREFIX: &str = "msk_";

/// Creates, lists and revokes API keys
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Key {
    /// Creates a key for an API client, and prints it once
    #[command(after_help = "Examples:
  meshstore api key create acme > acme.key
  meshstore api key create acme --expires 720h -n shop")]
    Create(CreateArgs),
    /// Lists the names of keys, and when they expire
    #[command(after_help = "Examples:
  meshstore api key list
  meshstore api key list acme -o json")]
    List(ListArgs),
    /// Revokes one key, or all keys of a client
    #[command(after_help = "Examples:
  meshstore api key revoke acme-3f9a01c2
  meshstore api key revoke --client acme

A key's name ends with the first 8 digits of its hash: printf %s \"$KEY\" | sha256sum")]
    Revoke(RevokeArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Name of the `ApiClient`
    client: String,
    /// Time until the key expires, such as 720h [default: never]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_ttl)]
    expires: Option<Duration>,
    /// Namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Name of an `ApiClient` [default: all]
    client: Option<String>,
    /// Namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RevokeArgs {
    /// Name of the key, as 'meshstore api key list' prints it
    #[arg(required_unless_present = "client", conflicts_with = "client")]
    name: Option<String>,
    /// Revoke all keys of this `ApiClient`
    #[arg(long)]
    client: Option<String>,
    /// Namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl Key {
    pub(super) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Create(arguments) => arguments.run().await,
            Self::List(arguments) => arguments.run().await,
            Self::Revoke(arguments) => arguments.run().await,
        }
    }
}

impl CreateArgs {
    async fn run(self) -> Result<(), Failure> {
        let Self { client, expires, namespace, output, admin } = self;
        let mesh = admin.client().await?;
        let request = GetRequest {
            kind: "apiclient".to_owned(),
            namespace: namespace.clone(),
            name: client.clone(),
            revision: 0,
        };
        if mesh.mesh_get(request).await.map_err(failed)?.resources.is_empty() {
            let failure = Failure::error(format!("there is no ApiClient {client:?} in namespace {namespace}"));
            return Err(failure.hint("apply it first; 'meshstore mesh get apiclients -A' lists all"));
        }
        let key = format!("{PREFIX}{}", const_hex::encode(rand::random::<[u8; 32]>()));
        let expires = expires.map(|ttl| Time::now().saturating_add(ttl).rfc3339());
        let resource = api_key(&key, &namespace, &client, expires.as_deref());
        apply_one(&mesh, &resource).await?;
        let name = resource.id.name;
        let until = expires.as_ref().map_or_default(|time| format!(", valid until {time}"));
        writeln!(io::stderr(), "Created the key {name}{until}. It cannot be shown again.")?;
        output.print_line(&json!({"name": name, "client": client, "key": key, "expires": expires}), &key)
    }
}

/// The `ApiKey` that has the hash of `key`.
fn api_key(key: &str, namespace: &str, client: &str, expires: Option<&str>) -> Resource {
    let digest = filters::Credential::of_key(key.as_bytes()).digest;
    let id = Id::new(Kind::ApiKey, namespace, &format!("{client}-{}", const_hex::encode(&digest[..4])));
    let expires = expires.unwrap_or_default().to_owned();
    let spec = Spec::ApiKey(ApiKey { client: client.to_owned(), sha256: const_hex::encode(digest), expires });
    let annotations = [(CREATED_BY.to_owned(), "meshstore api key create".to_owned())].into();
    Resource { annotations, ..Resource::new(id, spec) }
}

impl ListArgs {
    async fn run(self) -> Result<(), Failure> {
        let keys = stored_keys(&self.admin.reader().await?, &self.namespace, self.client.as_deref()).await?;
        let row = |key: &StoredKey| {
            vec![key.name.clone(), key.client.clone(), key.expires.as_deref().unwrap_or("never").to_owned()]
        };
        self.output.print(&named_list("keys", &keys), &mut io::stdout().lock(), |out| {
            if keys.is_empty() {
                return writeln!(io::stderr(), "No API keys found in namespace {}", self.namespace);
            }
            table::columns(&["NAME", "CLIENT", "EXPIRES"], &keys.iter().map(row).collect::<Vec<_>>(), out)
        })
    }
}

impl RevokeArgs {
    async fn run(self) -> Result<(), Failure> {
        let Self { name, client, namespace, output, admin } = self;
        if name.as_ref().is_some_and(|name| name.starts_with(PREFIX)) {
            let failure = Failure::bad_args("this is a key, not the name of one");
            return Err(failure.hint("'meshstore api key revoke --help' says how to find its name"));
        }
        let mut names: Vec<_> = name.into_iter().collect();
        if let Some(client) = client {
            let keys = stored_keys(&admin.client().await?, &namespace, Some(&client)).await?;
            if keys.is_empty() {
                return Err(Failure::error(format!("the client {client:?} has no key in namespace {namespace}")));
            }
            names.extend(keys.into_iter().map(|key| key.name));
        }
        delete_named(admin, "apikey", &namespace, names, output).await
    }
}

/// An `ApiKey`, without its hash.
#[derive(serde::Serialize)]
struct StoredKey {
    name: String,
    client: String,
    expires: Option<String>,
}

/// The keys of a namespace, or of one of its clients.
async fn stored_keys(mesh: &Client, namespace: &str, client: Option<&str>) -> Result<Vec<StoredKey>, Failure> {
    let request = GetRequest { kind: "apikey".to_owned(), namespace: namespace.to_owned(), ..GetRequest::default() };
    let keys = mesh.mesh_get(request).await.map_err(failed)?.resources.into_iter().map(|resource| {
        let document: Value = serde_json::from_str(&resource.json).unwrap_or_default();
        let field = |name: &str| document["spec"][name].as_str().map(str::to_owned);
        StoredKey { name: resource.name, client: field("client").unwrap_or_default(), expires: field("expires") }
    });
    Ok(keys.filter(|key| client.is_none_or(|name| key.client == name)).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_hash_of_a_key_is_stored() {
        let resource = crate::document::manifest(&api_key("abc", "shop", "acme", Some("2030-01-31T00:00:00Z")));
        let sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(resource["metadata"]["name"], "acme-ba7816bf");
        assert_eq!(resource["spec"], json!({"client": "acme", "sha256": sha256, "expires": "2030-01-31T00:00:00Z"}));
    }
}
