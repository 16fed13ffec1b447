//! Directories that no other user can change, as sshd's `StrictModes` demands them.
//!
//! A user who can replace a directory of root's proxy can give that proxy another trust bundle, or redirect its writes
//! by a link.
//!
//! - Each directory and symbolic link on the path belongs to root or to this user. The same holds for the target of
//!   each link.
//! - No other user can write to these directories. An ancestor may be sticky, as `/tmp` is, since only the owner of an
//!   entry can replace it.
//! - The path is checked from the root down, so no other user can change a part that has passed.

use std::{
    fs::{self, DirBuilder, Metadata},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{self, Path, PathBuf},
};

use nix::unistd::{Group, User, geteuid};

use crate::settings::Config;

const WRITABLE_BY_GROUP: u32 = 0o020;
const WRITABLE_BY_OTHERS: u32 = 0o002;
const STICKY: u32 = 0o1000;
const ACL_ATTRIBUTE: &str = "system.posix_acl_access";

/// Checks a directory, and creates what is missing of its path with `mode`. `flag`: the flag by which the user chooses
/// another one.
///
/// # Errors
/// [`io::ErrorKind::PermissionDenied`] if another user controls the directory; otherwise the OS error.
pub fn create(directory: &Path, mode: u32, flag: &str) -> io::Result<()> {
    walk(directory, Some(mode)).and_then(|()| check(directory)).map_err(|error| {
        let text = format!("{error}: give {flag} a path that only root and this user can write to");
        io::Error::new(error.kind(), text)
    })
}

/// Checks a directory that exists.
///
/// # Errors
/// As for [`create`].
pub fn check(directory: &Path) -> io::Result<()> {
    walk(directory, None)?;
    // In a sticky directory, another user could still create a file before this user does.
    check_mode(directory, &fs::metadata(directory)?)
}

/// As [`create`], for a directory of a proxy. A pod's volume is writable by all, but only the containers that mount it
/// can reach it.
pub(crate) fn create_for_proxy(config: &Config, directory: &Path, mode: u32, flag: &str) -> io::Result<()> {
    if config.is_in_pod() {
        return durable::create_dir(directory, mode);
    }
    create(directory, mode, flag)
}

/// Checks each component of a path. With a `mode`, it creates the missing ones.
fn walk(path: &Path, mode: Option<u32>) -> io::Result<()> {
    // With a trailing slash, the kernel would follow a link that is the last component.
    let path: PathBuf = path::absolute(path)?.components().collect();
    // In a user namespace, the files of root appear with another UID.
    let trusted_users = [0, fs::metadata("/")?.uid(), geteuid().as_raw()];
    for component in path.ancestors().collect::<Vec<_>>().into_iter().rev() {
        let metadata = find_or_create(component, mode)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", component.display())))?;
        if !trusted_users.contains(&metadata.uid()) {
            return Err(denied(component, &format!("belongs to the user with UID {}", metadata.uid())));
        }
        if metadata.is_symlink() {
            walk_link(component)?;
        } else if metadata.mode() & STICKY == 0 {
            check_mode(component, &metadata)?;
        }
    }
    Ok(())
}

fn find_or_create(path: &Path, mode: Option<u32>) -> io::Result<Metadata> {
    let create = |mode| {
        DirBuilder::new().mode(mode).create(path)?;
        // The umask must not lock out an application that runs as another user.
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
        durable::sync_dir(durable::parent(path))
    };
    let created = mode.map_or(Ok(()), create);
    match created {
        Err(error) if fs::symlink_metadata(path).is_err() => Err(error),
        _ => fs::symlink_metadata(path),
    }
}

/// Checks the target of a link. systemd makes the state directory of a unit with `DynamicUser=` a link.
fn walk_link(link: &Path) -> io::Result<()> {
    // This fails for a loop of links, which would never end below.
    fs::metadata(link)?;
    // A link in `/proc/self/fd` leads to an already open directory, so the path that it shows needs no check.
    if link.parent() == Some(Path::new("/proc/self/fd")) {
        return Ok(());
    }
    walk(&link.with_file_name(fs::read_link(link)?), None)
}

fn check_mode(directory: &Path, metadata: &Metadata) -> io::Result<()> {
    let mode = metadata.mode() & 0o7777;
    if mode & WRITABLE_BY_OTHERS != 0
        || (mode & WRITABLE_BY_GROUP != 0 && (has_acl(directory) || !has_private_group(metadata)))
    {
        return Err(denied(directory, &format!("is writable by other users (mode {mode:o})")));
    }
    Ok(())
}

/// Whether a POSIX ACL names further users or groups. The group's bits of the mode then show the most that any of them
/// may do.
fn has_acl(directory: &Path) -> bool {
    rustix::fs::getxattr(directory, ACL_ATTRIBUTE, &mut [0; 0][..]).is_ok()
}

/// Whether the group is the owner's user private group. Ubuntu and Fedora let that group write by default. Debian's
/// sshd allows it too.
fn has_private_group(metadata: &Metadata) -> bool {
    let owner = User::from_uid(metadata.uid().into()).ok().flatten();
    let group = Group::from_gid(metadata.gid().into()).ok().flatten();
    owner
        .zip(group)
        .is_some_and(|(owner, group)| group.name == owner.name && group.mem.iter().all(|member| *member == owner.name))
}

fn denied(path: &Path, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("{} {reason}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_path_is_trusted_unless_others_can_write_to_a_part_of_it() {
        let root = tempfile::tempdir().expect("a directory");
        let at = |name: &str| root.path().join(name);
        for (name, mode) in [("own", 0o755), ("open", 0o777), ("sticky", 0o1777), ("open/own", 0o700)] {
            fs::create_dir(at(name)).expect("made");
            fs::set_permissions(at(name), fs::Permissions::from_mode(mode)).expect("changed");
        }
        for (link, target) in [("to-own", "own"), ("to-open", "open/own"), ("loop", "loop"), ("dangling", "none")] {
            symlink(target, at(link)).expect("linked");
        }
        for trusted in ["own", "own/new/state", "sticky/state", "to-own", "to-own/state", "own/../own"] {
            create(&at(trusted), 0o700, "--state-dir").expect(trusted);
        }
        for refused in
            ["open", "open/own", "open/new", "sticky", "to-open", "to-open/", "to-open/new", "loop", "dangling"]
        {
            let error = create(&at(refused), 0o700, "--state-dir").expect_err(refused);
            assert!(error.to_string().contains("give --state-dir"), "{error}");
        }
        assert!(["open/new", "open/own/new", "none"].iter().all(|name| !at(name).exists()));
    }

    #[test]
    fn a_directory_whose_acl_lets_another_user_write_is_refused() {
        let root = tempfile::tempdir().expect("a directory");
        // Version 2, and the tag, permissions and ID of each entry: the owner, the user 65533, the group, the mask, and
        // others.
        let entries =
            [(1_u16, 7_u16, u32::MAX), (2, 7, 65_533), (4, 0, u32::MAX), (0x10, 7, u32::MAX), (0x20, 0, u32::MAX)];
        let mut acl = 2_u32.to_le_bytes().to_vec();
        for (tag, permissions, id) in entries {
            acl.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
        }
        // A file system without ACLs has no such directory.
        let has_acl = rustix::fs::setxattr(root.path(), ACL_ATTRIBUTE, &acl, rustix::fs::XattrFlags::empty()).is_ok();
        assert!(!has_acl || create(&root.path().join("state"), 0o700, "--state-dir").is_err());
    }

    #[test]
    fn a_pod_accepts_a_directory_that_all_can_write_to() {
        let volume = tempfile::tempdir().expect("a directory");
        fs::set_permissions(volume.path(), fs::Permissions::from_mode(0o777)).expect("changed");
        let open = |config: Config| create_for_proxy(&config, &volume.path().join("proxy"), 0o700, "--state-dir");
        open(Config::default()).expect_err("on a host");
        open(Config { pod_token: Some("token".into()), ..Config::default() }).expect("in a pod");
    }
}
