//! `api import`: an `ApiProduct` from an OpenAPI 3 or Swagger 2 document.
//!
//! - An operation is anonymous only if the document says so. Without any `security`, it needs a key.
//! - What a product cannot express is skipped with a warning. No anonymous operation exposes a skipped one that needs a
//!   key.

mod references;

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use filters::PathTemplate;
use http::Uri;
use resources::{
    Documents, Id, Kind, Resource, SourceText, Spec,
    kinds::{
        api::{ApiCredentials, ApiOperation, ApiProduct, OPERATION_NAME_BYTES_MAX, OPERATIONS_MAX},
        rate_limit::{Period, Rate},
    },
};
use serde_json::{Map, Value, json};

use crate::{
    document::{self, MANIFEST_FORMATS, Output},
    failure::{Exit, Failure, unreadable},
};

const METHODS: [&str; 8] = ["get", "put", "post", "delete", "options", "head", "patch", "trace"];

/// Prints an API product for an OpenAPI 3 or Swagger 2 document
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
    limit: Option<Rate>,
    /// Quota of each client, per day or month
    #[arg(long, value_name = "REQUESTS/PERIOD", value_parser = rate)]
    quota: Option<Rate>,
    /// Output format [default: yaml]
    #[arg(short, long, value_parser = Output::one_of(MANIFEST_FORMATS))]
    output: Option<Output>,
}

impl ImportArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        let text =
            if self.file == Path::new("-") { io::read_to_string(io::stdin()) } else { fs::read_to_string(&self.file) };
        let text = text.map_err(|error| unreadable("OPENAPI_FILE", &self.file, &error))?;
        let invalid = |error: String| Failure::new(Exit::InvalidInput, format!("{}: {error}", self.file.display()));
        let mut warnings = Vec::new();
        let product = self.product(&text, &mut warnings).map_err(invalid)?;
        for warning in warnings {
            writeln!(io::stderr(), "warning: {}", types::printable(&warning))?;
        }
        self.output.unwrap_or(Output::Yaml).print(&product, &mut io::stdout().lock(), |_| Ok(()))
    }

    fn product(&self, text: &str, warnings: &mut Vec<String>) -> Result<Value, String> {
        let mut openapi = references::parse(text)?;
        // In YAML, a version without quotes may be a number.
        let has_version = |field: &str, major: &str| openapi[field].to_string().trim_matches('"').starts_with(major);
        if !has_version("openapi", "3.") {
            if !has_version("swagger", "2") {
                return Err("openapi: the document must be OpenAPI 3 or Swagger 2".to_owned());
            }
            upgrade_swagger(&mut openapi);
        }
        references::inline(&mut openapi, &self.file, warnings);
        let urls = if self.urls.is_empty() { server_urls(&openapi) } else { self.urls.clone() };
        let (hosts, base_path) = hosts_and_base_path(&urls, warnings)?;
        let name = self
            .name
            .clone()
            .or_else(|| name_of(openapi["info"]["title"].as_str()?))
            .or_else(|| name_of(hosts.first()?));
        let name = name.ok_or("info.title: no name can be made of it; give --name")?;
        let (credentials, skipped_schemes) = credentials(&openapi, warnings);
        let api = Api { openapi: &openapi, hosts, base_path, has_url_flag: !self.urls.is_empty(), skipped_schemes };
        let product = ApiProduct {
            operations: Some(api.operations(warnings)),
            hosts: api.hosts.into_iter().collect(),
            credentials,
            limit: self.limit.clone(),
            quota: self.quota.clone(),
            ..ApiProduct::default()
        };
        Ok(document::manifest(&resource(&name, product)))
    }
}

fn resource(name: &str, product: ApiProduct) -> Resource {
    Resource::new(Id::new(Kind::ApiProduct, "", name), Spec::ApiProduct(product))
}

/// Why `mesh apply` would reject a product with this host and these credentials.
fn rejection(host: &str, credentials: Option<ApiCredentials>) -> Option<String> {
    let product = ApiProduct { hosts: vec![host.to_owned()], credentials, ..ApiProduct::default() };
    let source = SourceText { name: String::new(), text: resource("api", product).to_json() };
    Documents::parse(&[source], "default").all_errors().pop().map(|error| error.message)
}

/// Parses `100/minute`.
fn rate(text: &str) -> Result<Rate, &'static str> {
    let rate = text.split_once('/').and_then(|(requests, per)| {
        let per: Period = serde_json::from_value(per.into()).ok()?;
        Some(Rate { requests: requests.parse().ok()?, per: Some(per), ..Rate::default() })
    });
    rate.ok_or("write it as 100/minute, with second, minute, hour, day or month")
}

fn name_of(title: &str) -> Option<String> {
    let words = title.split(|character: char| !character.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    Some(words.collect::<Vec<_>>().join("-").to_lowercase()).filter(|name| resources::is_dns_label(name))
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or_default(Vec::as_slice)
}

fn is_empty_object(value: &Value) -> bool {
    value.as_object().is_some_and(Map::is_empty)
}

/// Moves the server and the security schemes of a Swagger 2 document to where OpenAPI 3 has them.
fn upgrade_swagger(document: &mut Value) {
    if let Some(host) = document["host"].as_str() {
        let url = format!("//{host}{}", document["basePath"].as_str().unwrap_or_default());
        document["servers"] = json!([{"url": url}]);
    }
    let schemes = document["securityDefinitions"].take();
    document["components"] = json!({"securitySchemes": schemes});
}

/// The URLs of the servers of a document, path or operation, with the defaults of their variables.
fn server_urls(object: &Value) -> Vec<String> {
    let url = |server: &Value| {
        let template = server["url"].as_str().unwrap_or_default().to_owned();
        entries(&server["variables"]).fold(template, |url, (name, variable)| {
            let default = &variable["default"];
            url.replace(&format!("{{{name}}}"), &default.as_str().map_or_else(|| default.to_string(), str::to_owned))
        })
    };
    elements(&object["servers"]).iter().map(url).collect()
}

/// The host and the base path. The scheme may be missing.
fn split_url(url: &str) -> Option<(String, String)> {
    let rest = url.split_once("//").map(|(_, rest)| rest).or_else(|| url.contains('.').then_some(url))?;
    let uri: Uri = format!("https://{rest}").parse().ok()?;
    let host = uri.host()?.to_lowercase();
    rejection(&host, None).is_none().then(|| (host, uri.path().trim_end_matches('/').to_owned()))
}

/// The hosts of the servers' URLs, and the base path of the first. A host with another base path stays in the product,
/// since it would need no key otherwise.
fn hosts_and_base_path(urls: &[String], warnings: &mut Vec<String>) -> Result<(BTreeSet<String>, String), String> {
    let mut hosts = BTreeSet::new();
    let mut base_path = None;
    for url in urls {
        let Some((host, path)) = split_url(url) else {
            warnings.push(format!("servers: skipped {url:?}: it has no valid host"));
            continue;
        };
        hosts.insert(host);
        if *base_path.get_or_insert_with(|| path.clone()) != path {
            warnings.push(format!("servers: skipped the base path of {url:?}: a product has one; choose it by --url"));
        }
    }
    Ok((hosts, base_path.ok_or("servers: none has a host; give --url https://HOST/BASE_PATH")?))
}

/// A document, and what its operations depend on.
struct Api<'a> {
    openapi: &'a Value,
    hosts: BTreeSet<String>,
    base_path: String,
    /// `--url` also replaces the servers of paths and operations.
    has_url_flag: bool,
    skipped_schemes: BTreeSet<String>,
}

impl Api<'_> {
    fn operations(&self, warnings: &mut Vec<String>) -> Vec<ApiOperation> {
        let mut operations = Vec::<ApiOperation>::new();
        // The paths of the skipped operations that need a key.
        let mut protected = Vec::new();
        // The methods and paths that the product's key must not open, also not as a variant of another operation.
        let mut closed = Vec::new();
        for (key, item) in entries(&self.openapi["paths"]).filter(|(key, _)| !key.starts_with("x-")) {
            if item.get("$ref").is_some() {
                warnings.push(format!("paths.{key}: skipped its $ref: write the path item in its place"));
                protected.extend(covering_template(&format!("{}{key}", self.base_path)));
            }
            for (method, operation) in entries(item).filter(|(key, _)| METHODS.contains(&key.as_str())) {
                let method = method.to_uppercase();
                let base_path = self.base_path_of(item, operation);
                let path = format!("{}{}", base_path.as_ref().unwrap_or(&self.base_path), request_path(key));
                let security = operation.get("security").unwrap_or(&self.openapi["security"]);
                let is_unresolved = operation.get("$ref").is_some();
                // In OpenAPI, an empty security requirement makes the other requirements optional.
                let is_anonymous = !is_unresolved
                    && security.as_array().is_some_and(|all| all.is_empty() || all.iter().any(is_empty_object));
                if is_anonymous && key.contains('?') {
                    warnings.push(format!("paths.{key}: {path} may need no key with any other query either"));
                }
                let problem = if base_path.is_none() {
                    Some("the product does not protect its servers; give --url for all paths".to_owned())
                } else if is_unresolved {
                    closed.push((method.clone(), path.clone()));
                    Some("its $ref cannot be followed".to_owned())
                } else if self.needs_skipped_scheme(elements(security)) {
                    closed.push((method.clone(), path.clone()));
                    Some("its security schemes were skipped".to_owned())
                } else if let Some(earlier) = operations.iter_mut().find(|one| is_operation(one, &method, &path)) {
                    if earlier.anonymous != is_anonymous {
                        warnings.push(format!("paths: {path} needs a key, since one of its variants does"));
                        earlier.anonymous = false;
                    }
                    continue;
                } else if operations.len() == OPERATIONS_MAX {
                    Some(format!("a product has at most {OPERATIONS_MAX} operations"))
                } else {
                    PathTemplate::parse(&path).err().as_ref().map(ToString::to_string)
                };
                if let Some(problem) = problem {
                    warnings.push(format!("paths.{key}: skipped {method}: {problem}"));
                    protected.extend(covering_template(&path).filter(|_| !is_anonymous));
                } else {
                    operations.push(api_operation(&method, &path, operation["operationId"].as_str(), is_anonymous));
                }
            }
        }
        operations.retain(|one| !closed.iter().any(|(method, path)| is_operation(one, method, path)));
        require_keys(&mut operations, &protected, warnings);
        if operations.is_empty() {
            warnings.push("paths: there is no operation, so the product denies all requests".to_owned());
        }
        operations
    }

    /// The base path of an operation. `None` if the operation has servers of its own, and none is a host of the
    /// product.
    fn base_path_of(&self, item: &Value, operation: &Value) -> Option<String> {
        let own = [operation, item].into_iter().map(server_urls).find(|urls| !urls.is_empty() && !self.has_url_flag);
        let Some(urls) = own else { return Some(self.base_path.clone()) };
        urls.iter().find_map(|url| match split_url(url) {
            Some((host, path)) => self.hosts.contains(&host).then_some(path),
            None => url.starts_with('/').then(|| url.trim_end_matches('/').to_owned()),
        })
    }

    /// Whether an operation accepts only security schemes that the import has skipped. The product's API key must not
    /// replace such a credential, which may be an administrator's.
    fn needs_skipped_scheme(&self, alternatives: &[Value]) -> bool {
        let is_skipped =
            |one: &Value| !is_empty_object(one) && entries(one).all(|(id, _)| self.skipped_schemes.contains(id));
        !alternatives.is_empty() && alternatives.iter().all(is_skipped)
    }
}

fn is_operation(operation: &ApiOperation, method: &str, path: &str) -> bool {
    operation.path == path && operation.methods == [method]
}

fn api_operation(method: &str, path: &str, id: Option<&str>, anonymous: bool) -> ApiOperation {
    let mut name = id.map_or_else(|| format!("{method} {path}"), |id| id.replace(char::is_control, " "));
    let needs_name = id.is_some() || name.len() > OPERATION_NAME_BYTES_MAX;
    name.truncate(if needs_name { name.floor_char_boundary(OPERATION_NAME_BYTES_MAX) } else { 0 });
    ApiOperation { name, methods: vec![method.to_owned()], path: path.to_owned(), anonymous, cost: None }
}

/// The path of a key of `paths`, without its query or fragment. Some documents, such as box/box-openapi, tell the
/// variants of an operation apart by those.
fn request_path(key: &str) -> &str {
    key.split_once(['?', '#']).map_or(key, |(path, _)| path)
}

/// A template for at least the requests to `path`. It has `**` from the first segment that is invalid.
fn covering_template(path: &str) -> Option<PathTemplate> {
    let path = request_path(path);
    let below = |(end, _): (usize, &str)| PathTemplate::parse(&format!("{}/**", &path[..end])).ok();
    PathTemplate::parse(path).ok().or_else(|| path.rmatch_indices('/').find_map(below))
}

/// Requires a key for each anonymous operation that may match a `protected` path.
fn require_keys(operations: &mut [ApiOperation], protected: &[PathTemplate], warnings: &mut Vec<String>) {
    for operation in operations.iter_mut().filter(|one| one.anonymous) {
        let path = &operation.path;
        if PathTemplate::parse(path).is_ok_and(|own| protected.iter().any(|other| own.may_overlap(other))) {
            warnings.push(format!("paths: {path} needs a key, since it may match a skipped operation that does"));
            operation.anonymous = false;
        }
    }
}

/// The locations of the key, if the document has a usable scheme for API keys, and the IDs of the skipped schemes.
fn credentials(openapi: &Value, warnings: &mut Vec<String>) -> (Option<ApiCredentials>, BTreeSet<String>) {
    let schemes = entries(&openapi["components"]["securitySchemes"]);
    let mut schemes: Vec<_> =
        schemes.filter(|(_, scheme)| scheme["type"] == "apiKey" || scheme.get("$ref").is_some()).collect();
    let defaults = elements(&openapi["security"]);
    schemes.sort_by_key(|(id, _)| defaults.iter().position(|one| one.get(id.as_str()).is_some()).unwrap_or(usize::MAX));
    let mut locations = ApiCredentials::default();
    let mut skipped = BTreeSet::new();
    for (id, scheme) in schemes {
        let problem = match (scheme["in"].as_str(), scheme["name"].as_str()) {
            (Some(location @ ("header" | "query" | "cookie")), Some(name)) => {
                let mut alone = ApiCredentials::default();
                key_name(&mut alone, location).push_str(name);
                rejection("example.com", Some(alone)).or_else(|| {
                    let first = key_name(&mut locations, location);
                    if first.is_empty() {
                        first.push_str(name);
                    }
                    (first.as_str() != name).then(|| format!("a product takes its key from one {location}, {first:?}"))
                })
            }
            _ => Some("'name' is required, and 'in' with header, query or cookie".to_owned()),
        };
        if let Some(problem) = problem {
            warnings.push(format!("components.securitySchemes.{id}: skipped: {problem}"));
            skipped.insert(id.clone());
        }
    }
    ((locations != ApiCredentials::default()).then_some(locations), skipped)
}

/// The field of `credentials` for the `in` of a security scheme.
fn key_name<'a>(credentials: &'a mut ApiCredentials, location: &str) -> &'a mut String {
    match location {
        "header" => &mut credentials.header,
        "query" => &mut credentials.query,
        _ => &mut credentials.cookie,
    }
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
        let product = ImportArgs { limit: rate("5/minute").ok(), ..ImportArgs::default() }
            .product(OPENAPI, &mut Vec::new())
            .unwrap();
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
            ("openapi: 3.0.3", "swagger: '1.2'", "openapi: "),
            ("https://{region}.example.com:8443", "", "servers: none has a host"),
        ] {
            let error = ImportArgs::default().product(&OPENAPI.replace(old, new), &mut Vec::new()).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn what_a_product_cannot_express_is_skipped() {
        for (old, new, operations, expected) in [
            ("servers:", "servers:\n- url: //a.example/v2", 2, "servers: skipped the base path"),
            ("parameters: []", "servers: [{url: a.example}]", 1, "paths./pets/{id}: skipped GET"),
            ("parameters: []", "$ref: other.yaml", 2, "paths./pets/{id}: skipped its $ref"),
            ("http, scheme: basic", "apiKey, in: query, name: other", 2, "components.securitySchemes.user: "),
            ("http, scheme: basic", "apiKey, in: header, name: Cookie", 2, "components.securitySchemes.user: "),
            ("/pets/{id}", "/health?view=secrets", 1, "paths: /v1/health needs a key"),
        ] {
            let mut warnings = Vec::new();
            let product = ImportArgs::default().product(&OPENAPI.replace(old, new), &mut warnings).unwrap();
            assert_eq!(elements(&product["spec"]["operations"]).len(), operations, "{new}");
            assert!(warnings.last().unwrap().starts_with(expected), "{warnings:?}");
        }
    }

    #[test]
    fn a_swagger_document_in_several_files_becomes_a_product() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("paths")).unwrap();
        fs::write(dir.path().join("paths/all.yaml"), "{'/{id}': {get: {$ref: open.yaml}}}").unwrap();
        fs::write(dir.path().join("paths/open.yaml"), "security: []").unwrap();
        let swagger = "
swagger: '2.0'
host: a.example
basePath: /v1
securityDefinitions: {key: {type: apiKey, in: header, name: x-token}}
paths:
  /a?b=c: {$ref: 'paths/all.yaml#/~1%7Bid%7D'}
  /cycle: {$ref: '#/paths/~1cycle'}
  /remote: {get: {$ref: 'https://a.example/open.yaml'}}
";
        let arguments = ImportArgs { file: dir.path().join("api.yaml"), ..ImportArgs::default() };
        let expected = json!({
            "hosts": ["a.example"],
            "operations": [{"methods": ["GET"], "path": "/v1/a", "anonymous": true}],
            "credentials": {"header": "x-token"},
        });
        assert_eq!(arguments.product(swagger, &mut Vec::new()).unwrap()["spec"], expected);
    }
}
