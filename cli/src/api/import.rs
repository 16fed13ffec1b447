//! `api import`: an `ApiProduct` from an OpenAPI 3 document.
//!
//! - An operation is anonymous only if the document says so. Without any `security`, it needs a key.
//! - What a product cannot express is an error, so that it offers no more than the document.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use http::Uri;
use serde_json::{Map, Value, json};
use types::rate::Period;
use xds::PathTemplate;

use crate::{
    document,
    failure::{Exit, Failure, unreadable},
};

const METHODS: [&str; 8] = ["get", "put", "post", "delete", "options", "head", "patch", "trace"];

/// Prints an API product for an OpenAPI 3 document
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "Examples:
  meshstore api import openapi.yaml > product.yaml
  meshstore api import openapi.json --name free --limit 10/minute --quota 1000/month | meshstore mesh apply -f -

An operation with 'security: []' is anonymous. Security schemes of type apiKey say where the key is; other types are ignored.")]
pub(crate) struct ImportArgs {
    /// YAML or JSON file, or - for standard input
    #[arg(value_name = "OPENAPI_FILE")]
    file: PathBuf,
    /// Name of the product [default: from the document's title]
    #[arg(long)]
    name: Option<String>,
    /// URL of the API, instead of the document's servers; repeatable
    #[arg(long = "url", value_name = "URL")]
    urls: Vec<String>,
    /// Rate limit of each client, per second, minute or hour
    #[arg(long, value_name = "REQUESTS/PERIOD", value_parser = rate)]
    limit: Option<Value>,
    /// Quota of each client, per day or month
    #[arg(long, value_name = "REQUESTS/PERIOD", value_parser = rate)]
    quota: Option<Value>,
}

impl ImportArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        let text =
            if self.file == Path::new("-") { io::read_to_string(io::stdin()) } else { fs::read_to_string(&self.file) };
        let text = text.map_err(|error| unreadable("OPENAPI_FILE", &self.file, &error))?;
        let invalid = |error: String| Failure::new(Exit::InvalidInput, format!("{}: {error}", self.file.display()));
        document::yaml(&[self.product(&text).map_err(invalid)?], &mut io::stdout().lock())
    }

    fn product(&self, text: &str) -> Result<Value, String> {
        let parsed = serde_json::from_str::<Value>(text).or_else(|_| serde_saphyr::from_str::<Value>(text));
        let openapi = parsed.map_err(|error| error.to_string())?;
        // In YAML, a version without quotes may be a number.
        if !openapi["openapi"].to_string().trim_start_matches('"').starts_with("3.") {
            return Err("openapi: version 3 is required; convert a Swagger 2 document first".to_owned());
        }
        let name = self.name.clone().or_else(|| name_of(openapi["info"]["title"].as_str()?));
        let name = name.ok_or("info.title: no name can be made of it; give --name")?;
        let urls = if self.urls.is_empty() { server_urls(&openapi)? } else { self.urls.clone() };
        let (hosts, base_path) = hosts_and_base_path(&urls)?;
        let mut spec = json!({"hosts": hosts, "operations": operations(&openapi, &base_path)?});
        let optional =
            [("credentials", credentials(&openapi)?), ("limit", self.limit.clone()), ("quota", self.quota.clone())];
        for (field, value) in optional {
            if let Some(value) = value {
                spec[field] = value;
            }
        }
        Ok(json!({"apiVersion": "meshstore.io/v1", "kind": "ApiProduct", "metadata": {"name": name}, "spec": spec}))
    }
}

/// Parses `100/minute`.
fn rate(text: &str) -> Result<Value, &'static str> {
    let parts = text.split_once('/').filter(|(_, per)| Period::parse(per).is_some());
    let rate = parts.and_then(|(requests, per)| Some((requests.parse::<u32>().ok()?, per)));
    let (requests, per) = rate.ok_or("write it as 100/minute, with second, minute, hour, day or month")?;
    Ok(json!({"requests": requests, "per": per}))
}

fn name_of(title: &str) -> Option<String> {
    let words = title.split(|character: char| !character.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    Some(words.collect::<Vec<_>>().join("-").to_lowercase()).filter(|name| resources::is_dns_label(name))
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// The URLs of the servers, with the defaults of their variables.
fn server_urls(openapi: &Value) -> Result<Vec<String>, String> {
    let has_servers = |object: &Value| object["servers"].is_array();
    let overrides = |item: &Value| has_servers(item) || METHODS.iter().any(|method| has_servers(&item[*method]));
    if let Some((path, _)) = entries(&openapi["paths"]).find(|(_, item)| overrides(item)) {
        return Err(format!("paths.{path}: it has servers of its own; give --url for all paths"));
    }
    let url = |server: &Value| {
        let template = server["url"].as_str().unwrap_or_default().to_owned();
        entries(&server["variables"]).fold(template, |url, (name, variable)| {
            let default = &variable["default"];
            url.replace(&format!("{{{name}}}"), &default.as_str().map_or_else(|| default.to_string(), str::to_owned))
        })
    };
    Ok(openapi["servers"].as_array().into_iter().flatten().map(url).collect())
}

fn hosts_and_base_path(urls: &[String]) -> Result<(BTreeSet<String>, String), String> {
    let mut hosts = BTreeSet::new();
    let mut base_paths = BTreeSet::new();
    for url in urls {
        let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme().is_some());
        let uri =
            uri.ok_or_else(|| format!("servers: {url:?} is not an absolute URL; give --url https://HOST/BASE_PATH"))?;
        hosts.extend(uri.host().map(str::to_lowercase));
        base_paths.insert(uri.path().trim_end_matches('/').to_owned());
    }
    if base_paths.len() > 1 {
        return Err(format!("servers: a product has one base path, not {base_paths:?}; choose one by --url"));
    }
    Ok((hosts, base_paths.pop_first().ok_or("servers: there is none; give --url https://HOST/BASE_PATH")?))
}

fn operations(openapi: &Value, base_path: &str) -> Result<Vec<Value>, String> {
    let mut operations = Vec::new();
    for (path, item) in entries(&openapi["paths"]).filter(|(path, _)| !path.starts_with("x-")) {
        if item.get("$ref").is_some() {
            return Err(format!("paths.{path}: $ref is not supported here; write the path item in its place"));
        }
        PathTemplate::parse(path).map_err(|error| format!("paths.{path}: {error}"))?;
        for (method, operation) in entries(item).filter(|(key, _)| METHODS.contains(&key.as_str())) {
            let mut imported = json!({"methods": [method.to_uppercase()], "path": format!("{base_path}{path}")});
            if let Some(name) = operation["operationId"].as_str() {
                imported["name"] = name.into();
            }
            // An empty requirement makes the others optional.
            let security = operation.get("security").unwrap_or(&openapi["security"]).as_array();
            if security.is_some_and(|requirements| requirements.is_empty() || requirements.contains(&json!({}))) {
                imported["anonymous"] = true.into();
            }
            operations.push(imported);
        }
    }
    if operations.is_empty() { Err("paths: there is no operation".to_owned()) } else { Ok(operations) }
}

/// `None` if the document has no scheme for API keys.
fn credentials(openapi: &Value) -> Result<Option<Value>, String> {
    let mut locations = Map::new();
    for (id, scheme) in
        entries(&openapi["components"]["securitySchemes"]).filter(|(_, scheme)| scheme["type"] == "apiKey")
    {
        let field = format!("components.securitySchemes.{id}");
        let (Some(location @ ("header" | "query" | "cookie")), Some(name)) =
            (scheme["in"].as_str(), scheme["name"].as_str())
        else {
            return Err(format!("{field}: 'name' is required, and 'in' with header, query or cookie"));
        };
        if locations.insert(location.to_owned(), name.into()).is_some_and(|earlier| earlier != name) {
            return Err(format!(
                "{field}: a product takes its key from one {location}, and an earlier scheme names another"
            ));
        }
    }
    Ok((!locations.is_empty()).then_some(Value::Object(locations)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPENAPI: &str = "
openapi: 3.0.3
info: {title: Pet Store (v1)}
servers:
- url: 'https://{region}.example.com:8443/v1/'
  variables: {region: {default: eu}}
components: {securitySchemes: {key: {type: apiKey, in: query, name: key}, user: {type: http, scheme: basic}}}
paths:
  /pets/{id}:
    parameters: []
    get: {operationId: getPet, responses: {200: {description: a pet}}}
  /health:
    get: {security: []}
";

    #[test]
    fn a_document_becomes_a_product() {
        let product = ImportArgs { limit: rate("5/minute").ok(), ..ImportArgs::default() }.product(OPENAPI).unwrap();
        let expected = json!({
            "hosts": ["eu.example.com"],
            "operations": [
                {"name": "getPet", "methods": ["GET"], "path": "/v1/pets/{id}"},
                {"methods": ["GET"], "path": "/v1/health", "anonymous": true},
            ],
            "credentials": {"query": "key"},
            "limit": {"requests": 5, "per": "minute"},
        });
        assert_eq!(product["metadata"]["name"], "pet-store-v1");
        assert_eq!(product["spec"], expected);
    }

    #[test]
    fn an_error_names_its_field() {
        for (old, new, expected) in [
            ("openapi: 3.0.3", "swagger: '2.0'", "openapi: "),
            ("https://{region}.example.com:8443", "", "servers: \"/v1/\" is not"),
            ("servers:", "servers:\n- url: https://a.example/v2", "servers: a product has one base path"),
            ("/pets/{id}", "/pets/{id}.{format}", "paths./pets/{id}.{format}: "),
            ("parameters: []", "servers: []", "paths./pets/{id}: it has servers"),
            ("parameters: []", "$ref: other.yaml", "paths./pets/{id}: $ref"),
            ("type: http, scheme: basic", "type: apiKey, in: query, name: other", "components.securitySchemes.user: "),
        ] {
            let error = ImportArgs::default().product(&OPENAPI.replace(old, new)).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
