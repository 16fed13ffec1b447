//! Finds another program's data in a directory that has no member yet.
//!
//! A new member there would look like the old store without its keys: with etcd's flags, it even has etcd's IDs.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Names, up to their first dot, that a new file system has, or that a member or a restore writes before its identity
/// file. The empty name stands for hidden files.
const OWN_NAMES: [&str; 8] = ["", "lost+found", "addresses", "ca", "fixtures", "joining", "members", "state"];
/// The extensions of certificates, settings and process files, which operators put beside the data.
const OPERATOR_EXTENSIONS: [&str; 16] = [
    "cnf", "conf", "crl", "crt", "csr", "env", "json", "key", "log", "pem", "pid", "pub", "srl", "token", "yaml", "yml",
];

/// Any one file below `dir` that may be another program's data. `None` also if `dir` does not exist.
pub(super) fn find(dir: &Path) -> io::Result<Option<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if is_expected(&entry.file_name().to_string_lossy()) {
            continue;
        }
        let found = if entry.file_type()?.is_dir() { find(&entry.path())? } else { Some(entry.path()) };
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

fn is_expected(name: &str) -> bool {
    let mut parts = name.split('.');
    parts.next().is_some_and(|stem| OWN_NAMES.contains(&stem))
        || parts.next_back().is_some_and(|extension| OPERATOR_EXTENSIONS.contains(&extension))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_are_foreign_but_certificates_and_own_leftovers_are_not() {
        for (file, is_foreign) in [
            ("member/snap/db", true),
            ("default.etcd/member/wal/0-0.wal", true),
            ("PG_VERSION", true),
            ("server/log/0.wal", true),
            ("lost+found/#12", false),
            (".bashrc", false),
            ("pki/peer.crt", false),
            ("etcd.conf.yml", false),
            ("joining.nonce", false),
            ("ca.new/secret", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "data").unwrap();
            assert_eq!(find(dir.path()).unwrap(), is_foreign.then_some(path), "{file}");
        }
    }
}
