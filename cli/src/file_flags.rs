//! Adds the name of the flag to an error about a file.

use std::path::{Path, PathBuf};

/// Flags and their files.
#[derive(Debug, Default)]
pub(crate) struct FileFlags(Vec<(&'static str, PathBuf)>);

impl FileFlags {
    /// Adds a flag, if it is given.
    pub(crate) fn with(mut self, flag: &'static str, file: Option<&Path>) -> Self {
        self.0.extend(file.map(|file| (flag, file.to_owned())));
        self
    }

    /// Prefixes `error` with the flag that gave `file`.
    pub(crate) fn add_flag(&self, file: Option<&Path>, error: String) -> String {
        match file.and_then(|file| self.0.iter().find(|(_, named)| named == file)) {
            Some((flag, _)) => format!("{flag}: {error}"),
            None => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_gets_the_flag_of_its_file() {
        let files = FileFlags::default().with("--cacert", None).with("--cert", Some(Path::new("a")));
        let message = |file: Option<&str>| files.add_flag(file.map(Path::new), "a: holds no CERTIFICATE".to_owned());
        assert_eq!(message(Some("a")), "--cert: a: holds no CERTIFICATE");
        assert_eq!(message(Some("b")), "a: holds no CERTIFICATE");
        assert_eq!(message(None), "a: holds no CERTIFICATE");
    }
}
