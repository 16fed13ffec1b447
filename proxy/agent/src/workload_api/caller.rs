//! Workload attestation: identifies the workload at the other end of a Unix socket by its peer credentials.
//!
//! - UID and GID are those of the process that connected. The kernel recorded them then, so they are certain.
//! - The path is that of the process's executable file. A user can make any executable of its own do something else, so
//!   a path counts only together with the user.

use std::{fs, io, path::Path, sync::Arc};

use tokio::net::UnixStream;

/// A workload that connected.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}", selectors.join(", "))]
pub(crate) struct Caller {
    /// The effective UID.
    pub(super) uid: u32,
    /// What is known of it, in the form of SPIRE's selectors: `unix:uid:70`. The path is missing if this proxy may not
    /// read it, as with other users' workloads unless it runs as root.
    pub(super) selectors: Arc<[String]>,
}

impl Caller {
    /// Identifies the process at the other end of `socket`. This blocks briefly, to read a few small files.
    pub(super) fn of(socket: &UnixStream) -> io::Result<Self> {
        let peer = socket.peer_cred()?;
        let uid = peer.uid();
        let gid = peer.gid();
        let path = peer.pid().and_then(|pid| executable(pid, uid));
        let selectors = [
            Some(format!("unix:uid:{uid}")),
            name(Path::new("/etc/passwd"), uid).map(|name| format!("unix:user:{name}")),
            Some(format!("unix:gid:{gid}")),
            name(Path::new("/etc/group"), gid).map(|name| format!("unix:group:{name}")),
            path.map(|path| format!("unix:path:{path}")),
        ];
        Ok(Self { uid, selectors: selectors.into_iter().flatten().collect() })
    }

    /// Whether the workload matches all of these selectors.
    pub(super) fn has(&self, selectors: &[String]) -> bool {
        selectors.iter().all(|selector| self.selectors.contains(selector))
    }
}

/// The executable file of a process. `None` if the process has exited, and its PID now belongs to another user.
fn executable(pid: i32, uid: u32) -> Option<String> {
    let path = fs::read_link(format!("/proc/{pid}/exe")).ok()?.into_os_string().into_string().ok()?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    // The line has the real, effective, saved and filesystem UID. The effective one is compared.
    let users = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    (users.split_whitespace().nth(1)?.parse() == Ok(uid)).then_some(path)
}

/// The name of a user or a group: the first one in the file with this ID.
fn name(file: &Path, id: u32) -> Option<String> {
    let file = fs::read_to_string(file).ok()?;
    let mut lines = file.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let found = lines.find(|fields| fields.get(2).and_then(|field| field.parse().ok()) == Some(id))?;
    Some(found[0].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn peer_credentials_identify_the_caller() {
        let (here, _there) = UnixStream::pair().expect("a pair");
        let caller = Caller::of(&here).expect("known");
        let own = std::env::current_exe().expect("known").canonicalize().expect("there");
        let uid = rustix::process::geteuid().as_raw();
        assert_eq!(caller.uid, uid);
        assert!(caller.has(&[format!("unix:uid:{uid}"), format!("unix:path:{}", own.display())]), "{caller}");
        assert!(!caller.has(&[format!("unix:uid:{uid}"), "unix:path:/bin/other".to_owned()]));
    }

    #[test]
    fn another_users_process_is_not_taken_for_the_callers() {
        let pid = std::process::id().try_into().expect("small");
        let uid = rustix::process::geteuid().as_raw();
        assert!(executable(pid, uid).is_some());
        assert_eq!(executable(pid, uid + 1), None);
    }

    #[test]
    fn names_are_those_of_the_file() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, "root:x:0:0::/root:/bin/sh\n+\npostgres:x:70:70::/:/bin/sh\nalias:x:70:70::/:\n")
            .expect("written");
        assert_eq!(name(file.path(), 70).as_deref(), Some("postgres"));
        assert_eq!(name(file.path(), 7), None);
    }
}
