//! Users, roles and permissions at one auth revision.

use std::{collections::BTreeMap, sync::Arc};

use types::Revision;

use super::{
    Access, Application, Principal,
    access::{Grants, Scope},
};
use crate::{AuthRejection, GrantUsage, Role, User, key_set::KeySet};

/// The auth revision before the first change. Source: etcd.
const REVISION_FIRST: u64 = 1;

/// Users and roles at one auth revision. Clones share them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    pub(super) user_entries: BTreeMap<String, Arc<UserEntry>>,
    pub(super) roles: BTreeMap<String, Arc<Role>>,
    /// The service accounts that have a `StoreGrant`, by `NAMESPACE/NAME`. They are derived from keys of the store, so
    /// they have no rows of their own.
    applications: Arc<BTreeMap<String, Application>>,
    /// The store's revision at which `applications` were last replaced. The auth revision does not count those changes,
    /// because each of them would invalidate all JWTs.
    grants_revision: Option<Revision>,
}

/// A value that changes whenever the permissions of any principal change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthVersion {
    enabled: bool,
    revision: u64,
    grants_revision: Option<Revision>,
}

/// A user with its effective permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UserEntry {
    pub(super) user: User,
    /// The auth revision at which the password was set. Earlier logins are no longer valid.
    pub(super) password_revision: u64,
    pub(super) grants: Grants,
}

impl UserEntry {
    fn access(&self) -> Access<'_> {
        Access(if self.user.is_root() { Scope::All } else { Scope::Granted(&self.grants) })
    }
}

impl Default for Auth {
    fn default() -> Self {
        Self::new(false, REVISION_FIRST, [], [])
    }
}

impl Auth {
    /// Creates a state from exported users and roles. A `revision` of 0 means that there was none.
    pub fn new(
        enabled: bool,
        revision: u64,
        users: impl IntoIterator<Item = User>,
        roles: impl IntoIterator<Item = Role>,
    ) -> Self {
        let revision = revision.max(REVISION_FIRST);
        let roles = roles.into_iter().map(|role| (role.name.clone(), Arc::new(role))).collect();
        let mut auth = Self {
            enabled,
            revision,
            user_entries: BTreeMap::new(),
            roles,
            applications: Arc::default(),
            grants_revision: None,
        };
        for user in users {
            auth.put_user_entry(user, revision);
        }
        auth
    }

    /// Whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// The auth revision, which counts changes from 1.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn version(&self) -> AuthVersion {
        AuthVersion { enabled: self.enabled, revision: self.revision, grants_revision: self.grants_revision }
    }

    /// What the grants give to the service account `NAMESPACE/NAME`.
    ///
    /// # Errors
    /// [`AuthRejection::PermissionDenied`] if no grant names it.
    pub fn application(&self, account: &str) -> Result<&Application, AuthRejection> {
        self.applications.get(account).ok_or(AuthRejection::PermissionDenied)
    }

    pub(crate) fn set_grants(&mut self, grants: &[GrantUsage], revision: Revision) {
        let applications = Application::all(grants);
        if *self.applications != applications {
            self.applications = Arc::new(applications);
            self.grants_revision = Some(revision);
        }
    }

    /// Whether the principal has all permissions without a look at users, roles or grants.
    pub(crate) fn is_unrestricted(&self, principal: &Principal) -> bool {
        self.user_to_check(principal) == Ok(None)
    }

    /// All users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.user_entries.values().map(|entry| &entry.user)
    }

    /// One user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.user_entries.get(name).map(|entry| &entry.user)
    }

    /// All roles, sorted by name.
    pub fn roles(&self) -> impl Iterator<Item = &Role> {
        self.roles.values().map(AsRef::as_ref)
    }

    /// One role.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(AsRef::as_ref)
    }

    /// The principal's permissions for keys. While authentication is disabled, only service accounts are restricted.
    ///
    /// # Errors
    /// [`AuthRejection::UserEmpty`] if the principal is not authenticated, [`AuthRejection::OldRevision`] if users or
    /// roles changed since, [`AuthRejection::PermissionDenied`] if the user does not exist.
    pub fn access(&self, principal: &Principal) -> Result<Access<'_>, AuthRejection> {
        if let Some(account) = principal.service_account() {
            return self.application(account).map(Application::access);
        }
        let Some((name, revision)) = self.user_to_check(principal)? else { return Ok(Access(Scope::All)) };
        if revision < self.revision {
            return Err(AuthRejection::OldRevision);
        }
        Ok(self.user_entries.get(name).ok_or(AuthRejection::PermissionDenied)?.access())
    }

    /// Like [`Auth::access`], for a principal who was authenticated when a long-lived stream began. Later changes of
    /// other users and roles do not matter.
    ///
    /// # Errors
    /// [`AuthRejection::UserEmpty`] if the principal is not authenticated, [`AuthRejection::OldRevision`] if the
    /// password changed since, [`AuthRejection::PermissionDenied`] if the user does not exist.
    pub fn access_now(&self, principal: &Principal) -> Result<Access<'_>, AuthRejection> {
        if let Some(account) = principal.service_account() {
            return self.application(account).map(Application::access);
        }
        let Some(named) = self.user_to_check(principal)? else { return Ok(Access(Scope::All)) };
        self.authenticated_user(named, AuthRejection::PermissionDenied).map(UserEntry::access)
    }

    /// Requires an existing user, or a service account with a grant. Allows every other principal if authentication is
    /// disabled.
    ///
    /// # Errors
    /// [`AuthRejection::UserEmpty`] if the principal is not authenticated, [`AuthRejection::PermissionDenied`] if the
    /// user does not exist, [`AuthRejection::OldRevision`] if the password changed since.
    pub fn require_user(&self, principal: &Principal) -> Result<(), AuthRejection> {
        if let Some(account) = principal.service_account() {
            return self.application(account).map(drop);
        }
        let Some(named) = self.user_to_check(principal)? else { return Ok(()) };
        self.authenticated_user(named, AuthRejection::PermissionDenied).map(drop)
    }

    /// Requires the role `root`, which no service account has. Allows every other principal if authentication is
    /// disabled.
    ///
    /// An administrator's token stays valid after changes of users and roles, as in etcd, but not after a change of the
    /// administrator's password.
    ///
    /// # Errors
    /// [`AuthRejection::UserEmpty`] if the principal is not authenticated, [`AuthRejection::UserNotFound`],
    /// [`AuthRejection::PermissionDenied`] if the user lacks the role `root`, [`AuthRejection::OldRevision`] if the
    /// password changed since.
    pub fn require_root(&self, principal: &Principal) -> Result<(), AuthRejection> {
        let Some(named) = self.user_to_check(principal)? else { return Ok(()) };
        let entry = self.authenticated_user(named, AuthRejection::UserNotFound)?;
        if entry.user.is_root() { Ok(()) } else { Err(AuthRejection::PermissionDenied) }
    }

    /// The name and auth revision of a principal whose permissions must be checked. `None` if the principal has all
    /// permissions.
    fn user_to_check<'a>(&self, principal: &'a Principal) -> Result<Option<(&'a str, u64)>, AuthRejection> {
        match principal {
            Principal::ServiceAccount(_) => Err(AuthRejection::PermissionDenied),
            _ if !self.enabled => Ok(None),
            Principal::Trusted | Principal::Administrator => Ok(None),
            Principal::Anonymous => Err(AuthRejection::UserEmpty),
            Principal::User { name, revision } => Ok(Some((name, *revision))),
        }
    }

    fn authenticated_user(
        &self,
        (name, revision): (&str, u64),
        unknown: AuthRejection,
    ) -> Result<&UserEntry, AuthRejection> {
        let entry = self.user_entries.get(name).ok_or(unknown)?;
        if revision < entry.password_revision { Err(AuthRejection::OldRevision) } else { Ok(entry) }
    }

    /// Adds or replaces a user, and computes its permissions.
    pub(super) fn put_user_entry(&mut self, user: User, password_revision: u64) {
        let grants = self.grants(&user);
        self.user_entries.insert(user.name.clone(), Arc::new(UserEntry { user, password_revision, grants }));
    }

    /// Recomputes the permissions of all users who have a role.
    pub(super) fn refresh_permissions(&mut self, role: &str) {
        let users_with_role: Vec<_> =
            self.user_entries.values().filter(|entry| entry.user.has_role(role)).cloned().collect();
        for entry in users_with_role {
            self.put_user_entry(entry.user.clone(), entry.password_revision);
        }
    }

    fn grants(&self, user: &User) -> Grants {
        let permissions = || user.roles.iter().filter_map(|role| self.role(role)).flat_map(|role| &role.permissions);
        let readable = permissions().filter(|permission| permission.kind.reads());
        let writable = permissions().filter(|permission| permission.kind.writes());
        Grants {
            read: KeySet::union(readable.map(|permission| &permission.keys)),
            write: KeySet::union(writable.map(|permission| &permission.keys)),
        }
    }
}
