//! The user of `meshstore run --user`.

use std::ffi::{CString, OsStr};

use anyhow::{Context, ensure};
use nix::unistd::{Gid, Uid, User, geteuid, getgrouplist, setgid, setgroups, setuid};

/// A user of this host, as whom an application runs.
#[derive(Debug)]
pub struct ApplicationUser {
    user: User,
    groups: Vec<Gid>,
}

impl ApplicationUser {
    /// Finds a user by name or UID.
    ///
    /// # Errors
    /// There is no such user, or this process cannot become it.
    pub fn find(name: &str) -> anyhow::Result<Self> {
        let found = name.parse().map_or_else(|_| User::from_name(name), |uid| User::from_uid(Uid::from_raw(uid)));
        let found = found.with_context(|| format!("cannot look up the user {name:?}"))?;
        let user = found.with_context(|| format!("this host has no user {name:?}: create it with useradd"))?;
        ensure!(geteuid().is_root() || geteuid() == user.uid, "only root can run an application as {name}: use sudo");
        let groups = getgrouplist(&CString::new(user.name.as_str())?, user.gid);
        Ok(Self { groups: groups.with_context(|| format!("cannot look up the groups of {name}"))?, user })
    }

    /// Its UID.
    pub fn uid(&self) -> u32 {
        self.user.uid.as_raw()
    }

    pub(super) fn name(&self) -> &str {
        &self.user.name
    }

    /// The environment variables that systemd sets for `User=`.
    pub(super) fn variables(&self) -> [(&'static str, &OsStr); 4] {
        let User { name, dir, shell, .. } = &self.user;
        [("USER", name.as_ref()), ("LOGNAME", name.as_ref()), ("HOME", dir.as_ref()), ("SHELL", shell.as_ref())]
    }

    /// Makes this process the user, with its groups. That drops root's capabilities.
    pub(super) fn drop_privileges(&self) -> anyhow::Result<()> {
        let User { name, uid, gid, .. } = &self.user;
        if geteuid() != *uid {
            let assumed = setgroups(&self.groups).and_then(|()| setgid(*gid)).and_then(|()| setuid(*uid));
            assumed.with_context(|| {
                format!("cannot become {name}, which needs CAP_SETUID, CAP_SETGID, CAP_SYS_ADMIN and CAP_NET_ADMIN")
            })?;
        }
        Ok(())
    }
}
