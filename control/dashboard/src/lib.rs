//! The files of the dashboard, embedded in the binary.
//!
//! `make build` bundles them from `app/`. Without that, there is one page, which says so.

/// A file of the dashboard.
#[derive(Clone, Copy, Debug)]
pub struct File {
    /// The value of `content-type`.
    pub content_type: &'static str,
    /// The value of `etag`, with its quotes.
    pub etag: &'static str,
    /// The content, compressed by gzip.
    pub gzip: &'static [u8],
}

/// Each path with its file, made by `build.rs`.
const FILES: &[(&str, File)] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// The file at a path below `/dashboard/`, for example `app.js`. The empty path is the page itself.
pub fn file(path: &str) -> Option<File> {
    FILES.iter().find(|(name, _)| *name == path).map(|(_, file)| *file)
}

#[cfg(test)]
mod tests {
    use super::file;

    #[test]
    fn the_page_is_there_with_and_without_a_bundle() {
        let page = file("").expect("a page");
        assert!(page.content_type.starts_with("text/html"));
        assert_eq!(page.gzip[..2], [0x1f, 0x8b], "it is compressed by gzip");
        assert!(file("app.ts").is_none());
    }
}
