//! An administrator that grants and revokes permissions, and a user that tries what is permitted.
//!
//! - If the outcome of a change is unknown, its range is replaced by a new one. So most of the user's operations can be
//!   checked.
//! - The user's operations are part of the history, and `history` checks that rejected ones changed nothing.

use std::time::Duration;

use client::{Client, ClientError, Permission, PermissionKind};
use history::{Compare, Keys, Request, Target};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::time::{Instant, sleep};

use crate::{
    calls::{call, members, range},
    clients::TaskResult,
    context::RunContext,
    permissions::{Grant, ROOT, Resource, user},
};

const USER: &str = "u";
const ROLE: &str = "r";
/// Number of ranges that are granted and revoked at a time.
const RANGES: usize = 3;
/// Number of keys in each range.
const KEYS: usize = 2;
/// The permissions to choose from. Repeated ones are chosen more often.
const GRANTS: [Grant; 6] = [Grant::NOTHING, Grant::NOTHING, Grant::READ, Grant::WRITE, Grant::ALL, Grant::ALL];
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How soon a revoked range is written to.
const REVOKED_WRITE_PAUSE: Duration = Duration::from_millis(5);
/// Client IDs: of the user's normal clients; of those that write to revoked ranges, one for each member; and of the
/// one for the final check.
pub(crate) const PERMISSION_USERS: [u32; 2] = [602, 603];
pub(crate) const REVOKED_WRITERS: u32 = 610;
const PERMISSION_CHECKER: u32 = 604;

/// Enables authentication, and changes permissions until the faults end.
pub(crate) async fn administer(context: RunContext, client_id: u32) -> TaskResult {
    let client = context.client(client_id as usize);
    let mut rng = StdRng::seed_from_u64(context.plan().seed.rotate_left(32) ^ u64::from(client_id));
    while !context.are_faults_over() && enable(&context, &client).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
    while !context.are_faults_over() {
        let resource = choose(&context, &mut rng);
        let grant = *GRANTS.choose(&mut rng).expect("there are some");
        drop(change(&context, &client, resource, grant).await);
        sleep(Duration::from_millis(rng.random_range(5..=400))).await;
    }
    Ok(())
}

/// A random range, or sometimes the role.
fn choose(context: &RunContext, rng: &mut StdRng) -> Resource {
    if rng.random_bool(0.1) && context.permissions().borrow().settled(&Resource::Role).is_some() {
        return Resource::Role;
    }
    ranges(context).choose(rng).expect("there are some").clone()
}

/// The ranges that are being granted and revoked.
fn ranges(context: &RunContext) -> Vec<Resource> {
    context.permissions().borrow_mut().ranges(RANGES)
}

/// Creates the users and roles that do not exist yet, and enables authentication.
async fn enable(context: &RunContext, root: &Client) -> Result<(), ClientError> {
    for name in [ROOT, USER] {
        let added = root.user_add(name, Some(&user(name).password)).await.map(drop);
        added.or_else(ignore_already_exists)?;
    }
    for name in [ROOT, ROLE] {
        root.role_add(name).await.map(drop).or_else(ignore_already_exists)?;
    }
    root.user_grant_role(ROOT, ROOT).await?;
    change(context, root, Resource::Role, Grant::ALL).await?;
    root.auth_enable().await?;
    context.permissions().borrow_mut().enable();
    Ok(())
}

fn ignore_already_exists(error: ClientError) -> Result<(), ClientError> {
    if error.to_string().ends_with("already exists") { Ok(()) } else { Err(error) }
}

/// Changes a permission. Records the change unless it certainly failed.
async fn change(context: &RunContext, root: &Client, resource: Resource, grant: Grant) -> Result<(), ClientError> {
    let requested = context.now();
    let permission = match grant {
        Grant { read: true, write: true } => Some(PermissionKind::Readwrite),
        Grant { read: true, write: false } => Some(PermissionKind::Read),
        Grant { read: false, write: true } => Some(PermissionKind::Write),
        Grant { read: false, write: false } => None,
    };
    let changed = match (&resource, permission) {
        (Resource::Role, Some(_)) => root.user_grant_role(USER, ROLE).await,
        (Resource::Role, None) => root.user_revoke_role(USER, ROLE).await,
        (Resource::Range(prefix), Some(kind)) => {
            let permission = Permission { kind, range: range(&Keys::Prefix(prefix.clone())) };
            root.role_grant_permission(ROLE, permission).await
        }
        (Resource::Range(prefix), None) => {
            root.role_revoke_permission(ROLE, &range(&Keys::Prefix(prefix.clone()))).await
        }
    };
    let grant = if resource == Resource::Role && permission.is_some() { Grant::ALL } else { grant };
    let mut tracker = context.permissions().borrow_mut();
    match &changed {
        Ok(_) => tracker.change(resource, grant, requested, Some(context.now())),
        Err(ClientError::Uncertain { .. }) => tracker.change(resource, grant, requested, None),
        Err(_) => {}
    }
    changed.map(drop)
}

/// Reads and writes as the user until the faults end.
pub(crate) async fn use_permissions(context: RunContext, client_id: u32) -> TaskResult {
    let client = RunContext::client_as(user(USER), context.hosts_from(client_id as usize));
    let mut permission_user = PermissionUser {
        rng: StdRng::seed_from_u64(context.plan().seed.rotate_left(32) ^ u64::from(client_id)),
        client_id,
        puts: 0,
    };
    while !context.are_faults_over() {
        if context.permissions().borrow().is_enabled() {
            let request = permission_user.request(&context);
            drop(call(&context, &client, client_id, request).await);
        }
        sleep(Duration::from_millis(permission_user.rng.random_range(1..=100))).await;
    }
    Ok(())
}

struct PermissionUser {
    rng: StdRng,
    client_id: u32,
    puts: u32,
}

impl PermissionUser {
    fn range(&mut self, context: &RunContext) -> String {
        match ranges(context).choose(&mut self.rng) {
            // One request in ten is for the keys of other clients, to which the user never has access.
            Some(Resource::Range(range)) if self.rng.random_bool(0.9) => range.clone(),
            _ => "k".to_owned(),
        }
    }

    fn key(&mut self, context: &RunContext) -> String {
        format!("{}{}", self.range(context), self.rng.random_range(0..KEYS))
    }

    fn put(&mut self, key: String) -> Request {
        self.puts += 1;
        let value = format!("{}.{}", self.client_id, self.puts);
        Request::Put { key, value, lease: 0, prev: self.rng.random_bool(0.3) }
    }

    fn request(&mut self, context: &RunContext) -> Request {
        let key = self.key(context);
        match self.rng.random_range(0..10) {
            0..=1 => Request::read(Keys::One(key)),
            2 => Request::read(Keys::Prefix(self.range(context))),
            3 => Request::Delete { keys: Keys::One(key), prev: self.rng.random_bool(0.5) },
            4 => {
                let compares = vec![Compare { key, target: Target::Version(0) }];
                let one = self.key(context);
                let other = self.key(context);
                Request::Txn { compares, success: vec![self.put(one)], failure: vec![self.put(other)] }
            }
            _ => self.put(key),
        }
    }
}

/// Writes to a range that was just revoked, through one member that may not know of it yet.
pub(crate) async fn write_revoked(context: RunContext, client_id: u32) -> TaskResult {
    let host = context.hosts().swap_remove((client_id - REVOKED_WRITERS) as usize);
    let client = RunContext::client_as(user(USER), vec![host]);
    let mut revocations_tested = 0;
    while !context.are_faults_over() {
        let range = {
            let tracker = context.permissions().borrow();
            let (revoked, range) = tracker.revoked();
            range.filter(|_| std::mem::replace(&mut revocations_tested, revoked) < revoked).map(str::to_owned)
        };
        if let Some(range) = range {
            let put = Request::Put {
                key: format!("{range}0"),
                value: format!("{client_id}.{revocations_tested}"),
                lease: 0,
                prev: false,
            };
            drop(call(&context, &client, client_id, put).await);
        }
        sleep(REVOKED_WRITE_PAUSE).await;
    }
    Ok(())
}

/// After the recovery: checks that every member permits what is granted. Whether they reject what is revoked is checked
/// with the history.
///
/// # Errors
/// Describes the member that rejects, or why no member could be reached by `deadline`.
pub(crate) async fn check_permissions(
    context: &RunContext,
    members: &[String],
    deadline: Instant,
) -> Result<(), String> {
    let client = context.client(0);
    while let Err(error) = enable(context, &client).await {
        retry_until(deadline, &error).await?;
    }
    let fresh = context.permissions().borrow_mut().new_range();
    let as_user = |host: &String| (host.clone(), RunContext::client_as(user(USER), vec![host.clone()]));
    let mut checker = PermissionChecker { context, members: members.iter().map(as_user).collect(), deadline, puts: 0 };
    for (resource, grant) in [(&fresh, Grant::ALL), (&fresh, Grant::READ), (&fresh, Grant::NOTHING)] {
        while let Err(error) = change(context, &client, resource.clone(), grant).await {
            retry_until(deadline, &error).await?;
        }
        checker.check_resource(resource, grant).await?;
    }
    for resource in ranges(context) {
        let settled = context.permissions().borrow().settled(&resource);
        if let Some(grant) = settled {
            checker.check_resource(&resource, grant).await?;
        }
    }
    Ok(())
}

async fn retry_until(deadline: Instant, error: &ClientError) -> Result<(), String> {
    if Instant::now() > deadline {
        return Err(format!("permissions cannot be changed: {error}"));
    }
    sleep(RETRY_DELAY).await;
    Ok(())
}

/// Sends requests to every member as the user.
struct PermissionChecker<'a> {
    context: &'a RunContext,
    members: Vec<(String, Client)>,
    deadline: Instant,
    puts: u32,
}

impl PermissionChecker<'_> {
    async fn check_resource(&mut self, resource: &Resource, grant: Grant) -> Result<(), String> {
        let Resource::Range(range) = resource else { return Ok(()) };
        let key = format!("{range}0");
        for at in 0..self.members.len() {
            self.issue(at, grant.write, |puts| {
                let value = format!("{PERMISSION_CHECKER}.{puts}");
                Request::Put { key: key.clone(), value, lease: 0, prev: false }
            })
            .await?;
            self.issue(at, grant.read, |_| Request::read(Keys::One(key.clone()))).await?;
        }
        Ok(())
    }

    /// Sends a request until there is a response.
    async fn issue(&mut self, at: usize, is_granted: bool, request: impl Fn(u32) -> Request) -> Result<(), String> {
        let (host, client) = &self.members[at];
        loop {
            self.puts += 1;
            let request = request(self.puts);
            match call(self.context, client, PERMISSION_CHECKER, request.clone()).await {
                Err(error @ ClientError::Denied { .. }) if is_granted => {
                    return Err(format!("{host} rejects a permitted request: {request:?}: {error}"));
                }
                Ok(_) | Err(ClientError::Denied { .. }) => return Ok(()),
                Err(error) => retry_until(self.deadline, &error).await?,
            }
            // The member may have been removed since it was listed.
            if !members(self.context, self.deadline).await?.contains(host) {
                return Ok(());
            }
        }
    }
}
