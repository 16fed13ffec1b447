//! Copies what a proxy needs from the agent's image to the node. The kubelet may delete that image while the proxy
//! runs.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    io::{self, BufRead, BufReader},
    os::unix::{fs::MetadataExt, process::CommandExt},
    path::{Path, PathBuf},
    process::Command,
};

use rustix::mount::{MountFlags, mount_bind, mount_remount};
use sha2::{Digest, Sha256};

use crate::files::{self, RELEASES_DIR};

/// What a proxy reads besides the binary and its libraries. The loader needs its cache for a library outside its
/// default directories, such as that of a newer GCC.
const DATA_FILES: [&str; 3] = ["/etc/ld.so.cache", "/etc/nsswitch.conf", "/etc/ssl/certs/ca-certificates.crt"];

/// Returns the directory of this release, and removes the others. Its name changes with the image and with the binary.
pub(crate) fn install(image: &str) -> io::Result<PathBuf> {
    let release = Path::new(RELEASES_DIR).join(name(image, Path::new("/proc/self/exe"))?);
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
        durable::create_dir(durable::parent(&target), 0o777)?;
        fs::copy(source, &target)?;
        // After a power loss, a release that exists must be complete.
        File::open(&target)?.sync_all()?;
        durable::sync_dir(durable::parent(&target))?;
    }
    durable::rename(&incomplete, &release)?;
    Ok(release)
}

/// Replaces this process by the copy of its binary in `release`, unless it runs that copy already. The agent then
/// shares its code with the proxies. Otherwise the node would keep the pages of two equal files in memory.
pub(crate) fn execute(release: &Path, image: &str) -> io::Result<()> {
    let binary = env::current_exe()?;
    let copy = release.join(binary.strip_prefix("/").unwrap_or(&binary));
    let inode = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
    // The agent is privileged, so it does not run a copy that differs from its image.
    if inode(&binary)? == inode(&copy)? || !release.ends_with(name(image, &copy)?) {
        return Ok(());
    }
    // The binary keeps its path, by which a sandbox finds it. The remount clears the `noexec` that some nodes have for
    // /var.
    mount_bind(&copy, &binary)?;
    mount_remount(&binary, MountFlags::BIND | MountFlags::RDONLY, "")?;
    Err(Command::new(binary).args(env::args_os().skip(1)).exec())
}

/// The name of a release. The binary is read in parts, because it is several times as large as the agent's heap.
fn name(image: &str, binary: &Path) -> io::Result<String> {
    let mut digest = Sha256::new_with_prefix(image);
    let mut file = BufReader::new(File::open(binary)?);
    while let length @ 1.. = file.fill_buf()?.len() {
        digest.update(file.buffer());
        file.consume(length);
    }
    Ok(const_hex::encode(&digest.finalize()[..8]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_covers_the_image_and_the_whole_binary() {
        let content = vec![7_u8; 20_000];
        let binary = tempfile::NamedTempFile::new().unwrap();
        fs::write(&binary, &content).unwrap();
        let whole = Sha256::new().chain_update("image").chain_update(content).finalize();
        assert_eq!(name("image", binary.path()).unwrap(), const_hex::encode(&whole[..8]));
    }
}
