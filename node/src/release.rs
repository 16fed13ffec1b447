//! Copies what a proxy needs from the agent's image to the node. The kubelet may delete that image while the proxy runs.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use sha2::{Digest, Sha256};

use crate::files::{self, RELEASES_DIR};

/// What a proxy reads besides the binary and its libraries.
const DATA_FILES: [&str; 2] = ["/etc/nsswitch.conf", "/etc/ssl/certs/ca-certificates.crt"];

/// Returns the directory of this release, and removes the others. Its name changes with the image and with the binary.
pub(crate) fn install(image: &str) -> io::Result<PathBuf> {
    let digest = Sha256::new().chain_update(image).chain_update(fs::read("/proc/self/exe")?).finalize();
    let release = Path::new(RELEASES_DIR).join(const_hex::encode(&digest[..8]));
    if release.exists() {
        return Ok(release);
    }
    files::clear(RELEASES_DIR)?;
    let incomplete = release.with_extension("new");
    // The image has no symbolic links, so the mapped files have the paths at which the loader looks for them.
    let maps = fs::read_to_string("/proc/self/maps")?;
    let mapped: BTreeSet<_> = maps.split_whitespace().filter(|word| word.starts_with('/')).collect();
    for source in mapped.into_iter().chain(DATA_FILES).filter(|path| Path::new(path).is_file()) {
        let target = incomplete.join(source.trim_start_matches('/'));
        target.parent().map(fs::create_dir_all).transpose()?;
        fs::copy(source, &target)?;
        // After a power loss, a release that exists must be complete.
        File::open(target)?.sync_all()?;
    }
    fs::rename(incomplete, &release)?;
    Ok(release)
}
