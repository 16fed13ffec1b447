//! What a person may access who has logged in by single sign-on or by Kubernetes.
//!
//! A login gets a certificate that cannot be renewed, and the CA log records its [`Login`]. So it is listed, revoked
//! and checked as any other credential is. A login never gains access later. If it loses any, the server revokes its
//! certificate.

use std::collections::BTreeSet;

use compiler::Snapshot;
use resources::kinds::{editor_grant::EditorGrant, single_sign_on::SingleSignOn};
use serde::{Deserialize, Serialize};
use tonic::Status;
use types::UserRole;

/// The namespaces whose configuration and telemetry a user sees.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Namespaces {
    /// All, and what belongs to no namespace.
    All,
    /// Only the namespaces with these names.
    Only(BTreeSet<String>),
}

impl Namespaces {
    /// Whether the user sees a namespace. The empty name stands for the whole mesh.
    pub fn contains(&self, namespace: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.contains(namespace),
        }
    }

    /// # Errors
    /// `PermissionDenied` unless it [contains](Self::contains) the namespace.
    pub fn require(&self, namespace: &str) -> Result<(), Status> {
        match self {
            Self::Only(names) if !names.contains(namespace) => {
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                Err(Status::permission_denied(format!("this login sees only these namespaces: {}", names.join(", "))))
            }
            _ => Ok(()),
        }
    }
}

/// A person, and its access at the time of its login.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Login {
    /// The person's name in the history, such as an email address.
    pub name: String,
    /// The groups from which the person's access follows.
    pub groups: BTreeSet<String>,
    /// The namespaces that the person sees.
    pub namespaces: Namespaces,
    /// What has authenticated the person, and what the person may change.
    pub source: LoginSource,
}

/// What has authenticated a person.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum LoginSource {
    /// The provider of the `SingleSignOn`.
    Oidc {
        /// The provider's URL.
        issuer: String,
        /// Whether the person is in a group of administrators.
        is_administrator: bool,
        /// The namespace and name of each `EditorGrant` for one of its groups.
        grants: BTreeSet<(String, String)>,
    },
    /// The API server.
    Kubernetes {
        /// What the authenticator has added for authorizers, such as the scopes of a token.
        extra: std::collections::BTreeMap<String, Vec<String>>,
        /// The namespaces in which the person may plan changes and control rollouts.
        edited: BTreeSet<String>,
    },
}

impl Login {
    /// The access that the configuration gives to these groups of the `SingleSignOn` provider. `None` if it gives none.
    pub fn of_groups(snapshot: &Snapshot, name: String, groups: &BTreeSet<String>) -> Option<Self> {
        let settings = snapshot.get(&SingleSignOn::id())?.spec::<SingleSignOn>()?;
        let mut used = BTreeSet::new();
        let mut is_member = |of: &[String]| {
            used.extend(of.iter().filter(|group| groups.contains(*group)).cloned());
            of.iter().any(|group| groups.contains(group))
        };
        let is_administrator = is_member(&settings.administrators);
        let grants = snapshot.all::<EditorGrant>().filter(|(_, grant)| is_member(&grant.groups));
        let grants: BTreeSet<_> =
            grants.map(|(stored, _)| (stored.id().namespace.clone(), stored.id().name.clone())).collect();
        let viewed = settings.viewers.iter().filter(|viewer| is_member(std::slice::from_ref(&viewer.group)));
        let names = viewed.flat_map(|viewer| &viewer.namespaces).chain(grants.iter().map(|(namespace, _)| namespace));
        let names: BTreeSet<_> = names.cloned().collect();
        let namespaces =
            if is_administrator || names.contains("*") { Namespaces::All } else { Namespaces::Only(names) };
        let source = LoginSource::Oidc { issuer: settings.oidc.issuer.clone(), is_administrator, grants };
        (!used.is_empty()).then_some(Self { name, groups: used, namespaces, source })
    }

    /// The role in its certificate.
    pub fn role(&self) -> UserRole {
        match &self.source {
            LoginSource::Oidc { is_administrator: true, .. } => UserRole::Administrator,
            LoginSource::Oidc { grants, .. } if !grants.is_empty() => UserRole::Editor,
            LoginSource::Kubernetes { edited, .. } if !edited.is_empty() => UserRole::Editor,
            _ => UserRole::Viewer,
        }
    }

    /// Whether the configuration still gives a login by single sign-on all its access.
    pub fn is_granted_by(&self, snapshot: &Snapshot) -> bool {
        let Some(now) = Self::of_groups(snapshot, String::new(), &self.groups) else { return false };
        let sees_as_much = match &self.namespaces {
            Namespaces::All => now.namespaces == Namespaces::All,
            Namespaces::Only(names) => names.iter().all(|name| now.namespaces.contains(name)),
        };
        let (
            LoginSource::Oidc { issuer, grants, .. },
            LoginSource::Oidc { issuer: issuer_now, grants: grants_now, is_administrator },
        ) = (&self.source, &now.source)
        else {
            return false;
        };
        issuer == issuer_now
            && now.role() >= self.role()
            && sees_as_much
            && (*is_administrator || grants.is_subset(grants_now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIGURATION: &str = "
{apiVersion: meshstore.io/v1, kind: SingleSignOn, metadata: {name: default}, spec: {
  oidc: {issuer: 'https://idp.test', clientId: mesh}, dashboardUrl: 'https://mesh.test',
  administrators: [platform], viewers: [{group: support, namespaces: [bank]}, {group: audit, namespaces: ['*']}]}}
---
{apiVersion: meshstore.io/v1, kind: EditorGrant, metadata: {name: team, namespace: cart}, spec: {groups: [developers]}}";

    fn login(groups: &str) -> Option<Login> {
        let snapshot = compiler::testing::mesh(CONFIGURATION);
        Login::of_groups(&snapshot, "ann".to_owned(), &groups.split(' ').map(str::to_owned).collect())
    }

    #[test]
    fn groups_give_a_role_and_namespaces() {
        assert_eq!(login("guests team"), None);
        for (groups, role, expected) in [
            ("support", UserRole::Viewer, [true, false, false]),
            ("audit", UserRole::Viewer, [true; 3]),
            ("developers", UserRole::Editor, [false, true, false]),
            ("developers support", UserRole::Editor, [true, true, false]),
            ("platform support", UserRole::Administrator, [true; 3]),
        ] {
            let login = login(groups).unwrap();
            assert_eq!(
                (login.role(), ["bank", "cart", ""].map(|name| login.namespaces.contains(name))),
                (role, expected),
                "{groups}"
            );
        }
    }

    #[test]
    fn a_login_ends_only_if_it_loses_access() {
        for (groups, from, to, is_kept) in [
            ("support", "[bank]", "[bank, cart]", true),
            ("support", "[developers]", "[others]", true),
            ("support", "[bank]", "[cart]", false),
            ("support", "idp.test", "other.test", false),
            ("audit developers", "[developers]", "[others]", false),
            ("audit platform", "[platform]", "[others]", false),
        ] {
            let changed = compiler::testing::mesh(&CONFIGURATION.replace(from, to));
            assert_eq!(login(groups).unwrap().is_granted_by(&changed), is_kept, "{groups}: {to}");
        }
    }
}
