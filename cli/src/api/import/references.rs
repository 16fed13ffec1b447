//! Follows the `$ref`s of an OpenAPI document, within the document and to local files.
//!
//! - Only the parts that a product needs are followed: paths, operations and security schemes.
//! - A reference that cannot be followed stays in the document, and causes a warning. No URL is fetched.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
};

use percent_encoding::percent_decode_str;
use serde_json::Value;

/// The longest chain of references. A cycle ends here.
const CHAIN_MAX: usize = 16;
/// The bytes that are read from other files or copied, in total.
const BYTES_MAX: u64 = 64 << 20;

/// Parses JSON or YAML.
pub(super) fn parse(text: &str) -> Result<Value, String> {
    let parsed = serde_json::from_str::<Value>(text).or_else(|_| serde_saphyr::from_str::<Value>(text));
    parsed.map_err(|error| error.to_string())
}

/// Replaces the references of a document by their targets. `file` is the path of the document.
pub(super) fn inline(document: &mut Value, file: &Path, warnings: &mut Vec<String>) {
    let files = HashMap::from([(file.to_owned(), document.clone())]);
    let mut resolver = Resolver { files, bytes_left: BYTES_MAX, warnings };
    resolver.descend(document, file, &[&["paths"], &[], &super::METHODS]);
    resolver.descend(document, file, &[&["components"], &["securitySchemes"], &[]]);
}

struct Resolver<'a> {
    files: HashMap<PathBuf, Value>,
    bytes_left: u64,
    warnings: &'a mut Vec<String>,
}

impl Resolver<'_> {
    /// Follows the references below `node`. Each level lists the keys to visit, or is empty for all keys.
    fn descend(&mut self, node: &mut Value, file: &Path, levels: &[&[&str]]) {
        let Some((keys, deeper)) = levels.split_first() else { return };
        for (key, child) in node.as_object_mut().into_iter().flatten() {
            if keys.is_empty() || keys.contains(&key.as_str()) {
                self.follow(child, file, deeper, CHAIN_MAX);
            }
        }
    }

    /// Follows the reference of `node` and those below it. Each is relative to the file in which it is written.
    fn follow(&mut self, node: &mut Value, file: &Path, levels: &[&[&str]], steps_left: usize) {
        self.descend(node, file, levels);
        let Some(reference) = node["$ref"].as_str().map(str::to_owned) else { return };
        let found =
            if steps_left == 0 { Err("it is part of a cycle".to_owned()) } else { self.target(&reference, file) };
        match found {
            Ok((mut target, target_file)) => {
                self.follow(&mut target, &target_file, levels, steps_left - 1);
                // The fields beside a reference override the fields of its target.
                for (key, value) in super::entries(node).filter(|(key, _)| *key != "$ref") {
                    target[key] = value.clone();
                }
                *node = target;
            }
            Err(error) => self.warnings.push(format!("{}: cannot follow $ref {reference:?}: {error}", file.display())),
        }
    }

    /// A copy of the object that a reference in the file `from` names, and the file of that object.
    fn target(&mut self, reference: &str, from: &Path) -> Result<(Value, PathBuf), String> {
        let (path, pointer) = reference.split_once('#').unwrap_or((reference, ""));
        let [path, pointer] = [path, pointer].map(|part| percent_decode_str(part).decode_utf8_lossy());
        if path.contains("://") || path.starts_with('/') {
            return Err("only relative paths are read; save the file beside the document".to_owned());
        }
        let file = if path.is_empty() { from.to_owned() } else { from.with_file_name(&*path) };
        if !self.files.contains_key(&file) {
            let metadata = fs::metadata(&file).ok().filter(fs::Metadata::is_file);
            self.charge(metadata.ok_or_else(|| format!("there is no file {}", file.display()))?.len())?;
            let text = fs::read_to_string(&file).map_err(|error| error.to_string())?;
            // The parser's message is dropped, because it could quote any local file that the document's author has
            // named.
            let parsed = parse(&text).map_err(|_| "the file is neither JSON nor YAML")?;
            self.files.insert(file.clone(), parsed);
        }
        let target = self.files[&file].pointer(&pointer).filter(|target| target.is_object());
        let target = target.ok_or("the file has no such object")?.clone();
        self.charge(target.to_string().len() as u64)?;
        Ok((target, file))
    }

    fn charge(&mut self, bytes: u64) -> Result<(), String> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.ok_or_else(|| format!("the references exceed {} MiB", BYTES_MAX >> 20))?;
        Ok(())
    }
}
