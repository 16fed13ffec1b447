//! Users and roles in a snapshot.
//!
//! Source: etcd `server/storage/schema/auth.go`, `auth_users.go`, `auth_roles.go`.

use std::io::Write;

use bbolt::Writer;
use prost::Message;
use proto::authpb;
use store::{Auth, PasswordHash, Role, User};

use crate::{
    snapshot::{
        SnapshotError,
        format::write_bucket,
        read::{SnapshotFile, invalid_entry},
    },
    wire::convert,
};

/// Whether authentication is enabled, and the auth revision.
const AUTH: &str = "auth";
/// Users, by their name.
const USERS: &str = "authUsers";
/// Roles, by their name.
const ROLES: &str = "authRoles";

/// Keys of [`AUTH`]: one byte, 1 if enabled; and 8 bytes, big-endian.
const ENABLED: &str = "authEnabled";
const REVISION: &str = "authRevision";

/// Writes users and roles.
pub(crate) fn write(auth: &Auth, writer: &mut Writer<impl Write>) -> Result<(), SnapshotError> {
    let enabled = vec![u8::from(auth.is_enabled())];
    write_bucket(writer, AUTH, [(ENABLED, enabled), (REVISION, auth.revision().to_be_bytes().to_vec())])?;
    write_bucket(writer, ROLES, auth.roles().map(|role| (&role.name, role_record(role).encode_to_vec())))?;
    write_bucket(writer, USERS, auth.users().map(|user| (&user.name, user_record(user).encode_to_vec())))
}

/// Reads users and roles. There are none in a file without these buckets.
pub(crate) fn read(source: &SnapshotFile) -> Result<Auth, SnapshotError> {
    let mut enabled = false;
    let mut revision = 0;
    source.visit_values(AUTH, |key, value| {
        if key == ENABLED.as_bytes() {
            enabled = value == [1];
        }
        if key == REVISION.as_bytes() {
            let bytes = value.try_into().map_err(|_| invalid_entry(AUTH, "the auth revision does not have 8 bytes"))?;
            revision = u64::from_be_bytes(bytes);
        }
        Ok(())
    })?;
    let mut users = Vec::new();
    let mut roles = Vec::new();
    source.visit_values(USERS, |_, value| {
        users.push(user(value).ok_or_else(|| invalid_entry(USERS, "an entry is not a user"))?);
        Ok(())
    })?;
    source.visit_values(ROLES, |_, value| {
        roles.push(role(value).ok_or_else(|| invalid_entry(ROLES, "an entry is not a role"))?);
        Ok(())
    })?;
    Ok(Auth::new(enabled, revision, users, roles))
}

fn user_record(user: &User) -> authpb::User {
    authpb::User {
        name: user.name.clone().into(),
        password: user.password_hash.as_bytes().to_vec().into(),
        roles: user.roles.clone(),
        options: Some(authpb::UserAddOptions { no_password: user.no_password }),
    }
}

fn user(record: &[u8]) -> Option<User> {
    let record = authpb::User::decode(record).ok()?;
    let mut roles = record.roles;
    roles.sort();
    roles.dedup();
    Some(User {
        name: name(&record.name)?,
        password_hash: PasswordHash::new(record.password),
        roles,
        no_password: record.options.is_some_and(|options| options.no_password),
    })
}

fn role_record(role: &Role) -> authpb::Role {
    let key_permission = role.permissions.iter().map(convert::wire_permission).collect();
    authpb::Role { name: role.name.clone().into(), key_permission }
}

fn role(record: &[u8]) -> Option<Role> {
    let record = authpb::Role::decode(record).ok()?;
    let permission = |permission| convert::permission(permission).ok();
    let mut permissions: Vec<_> = record.key_permission.into_iter().map(permission).collect::<Option<_>>()?;
    permissions.sort_by_key(|permission| permission.keys.to_wire());
    Some(Role { name: name(&record.name)?, permissions })
}

fn name(bytes: &[u8]) -> Option<String> {
    String::from_utf8(bytes.to_vec()).ok().filter(|name| !name.is_empty())
}
