//! Compresses the dashboard and the book in `dist/`, and embeds them. Without a bundle, one page says how to make it.

use std::{
    env, fs,
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, Write},
    path::Path,
};

use flate2::{Compression, write::GzEncoder};

const BUNDLE: &str = "dist";
const WITHOUT_BUNDLE: &str = "src/without_bundle.html";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={BUNDLE}");
    println!("cargo::rerun-if-changed={WITHOUT_BUNDLE}");
    let out = env::var("OUT_DIR").expect("cargo sets OUT_DIR");
    let rows = files()?.iter().map(|(name, content)| embed(name, content, &out)).collect::<io::Result<String>>()?;
    fs::write(Path::new(&out).join("files.rs"), format!("&[{rows}]"))
}

/// Writes the compressed file, and returns its row for the table in `src/pages.rs`.
fn embed(name: &str, content: &[u8], out: &str) -> io::Result<String> {
    let compressed = format!("/{}.gz", name.replace('/', "%"));
    let mut encoder = GzEncoder::new(fs::File::create(format!("{out}{compressed}"))?, Compression::best());
    encoder.write_all(content)?;
    encoder.finish()?;
    let path = if name == "index.html" { "" } else { name };
    let content_type = content_type(name);
    let etag = format!("\"{:016x}\"", hash(content));
    let gzip = format!("include_bytes!(concat!(env!(\"OUT_DIR\"), {compressed:?}))");
    Ok(format!("({path:?}, File {{ content_type: {content_type:?}, etag: {etag:?}, gzip: {gzip} }}),\n"))
}

/// The files of the bundle, each by its path in the bundle.
fn files() -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut files = Vec::new();
    let mut directories = vec![String::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(Path::new(BUNDLE).join(&directory))? {
            let entry = entry?;
            let name = entry.file_name().into_string().expect("the bundler's names are UTF-8");
            if entry.file_type()?.is_dir() {
                directories.push(format!("{directory}{name}/"));
            } else if !name.starts_with('.') {
                files.push((format!("{directory}{name}"), fs::read(entry.path())?));
            }
        }
    }
    if !files.iter().any(|(name, _)| name == "index.html") {
        files = vec![("index.html".to_owned(), fs::read(WITHOUT_BUNDLE)?)];
    }
    files.sort();
    Ok(files)
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("png") => "image/png",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    }
}

fn hash(content: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish()
}
