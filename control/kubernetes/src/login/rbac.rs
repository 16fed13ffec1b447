//! Asks the API server what a user may do, by `SubjectAccessReview`.

use std::collections::BTreeSet;

use control::{Login, LoginSource, Namespaces};
use futures_util::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::{
    authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec},
    certificates::v1::CertificateSigningRequestSpec,
};
use kube::{Api, api::PostParams};

use crate::api_call::{WriteError, call};

/// The prefix that sets the users of Kubernetes apart from others in the history.
const NAME_PREFIX: &str = "k8s:";
const CONCURRENT_REVIEWS: usize = 16;

/// A verb, a resource and its subresource.
type Permission = [&'static str; 3];
/// The permission that makes a user a viewer. A viewer sees the paths of requests, which is about what the logs of pods
/// show. Kubernetes' role `view` has this permission.
const VIEW: Permission = ["get", "pods", "log"];
/// The permission that makes a user an editor. An editor can shift the traffic of a rollout, as a change of the Service
/// can. Kubernetes' role `edit` has this permission.
const EDIT: Permission = ["update", "services", ""];

/// The login of the user who has created a request. `None` if it may see none of the `namespaces`.
pub(super) async fn login(
    api: &kube::Client,
    request: CertificateSigningRequestSpec,
    namespaces: BTreeSet<String>,
) -> Result<Option<Login>, WriteError> {
    let extra = request.extra.unwrap_or_default();
    let mut login = Login {
        name: format!("{NAME_PREFIX}{}", request.username.unwrap_or_default()),
        groups: request.groups.into_iter().flatten().collect(),
        namespaces: Namespaces::All,
        source: LoginSource::Kubernetes { extra: extra.clone(), edited: BTreeSet::new() },
    };
    let viewed = allowed(api, &login, VIEW, &namespaces).await?;
    if viewed.is_empty() {
        return Ok(None);
    }
    login.source = LoginSource::Kubernetes { extra, edited: allowed(api, &login, EDIT, &viewed).await? };
    if !is_allowed(api, &login, VIEW, "").await? {
        login.namespaces = Namespaces::Only(viewed);
    }
    Ok(Some(login))
}

/// Whether RBAC still gives a login by Kubernetes all its access.
pub async fn is_granted(api: &kube::Client, login: &Login) -> Result<bool, WriteError> {
    let LoginSource::Kubernetes { edited, .. } = &login.source else { return Ok(false) };
    let sees_as_much = match &login.namespaces {
        Namespaces::All => is_allowed(api, login, VIEW, "").await?,
        Namespaces::Only(names) => allowed(api, login, VIEW, names).await? == *names,
    };
    Ok(sees_as_much && allowed(api, login, EDIT, edited).await? == *edited)
}

/// Those of the namespaces in which the user has the permission.
async fn allowed(
    api: &kube::Client,
    user: &Login,
    permission: Permission,
    namespaces: &BTreeSet<String>,
) -> Result<BTreeSet<String>, WriteError> {
    if namespaces.is_empty() || is_allowed(api, user, permission, "").await? {
        return Ok(namespaces.clone());
    }
    let review = |name: String| async move {
        is_allowed(api, user, permission, &name).await.map(|is_allowed| is_allowed.then_some(name))
    };
    let found: Vec<_> =
        stream::iter(namespaces.clone()).map(review).buffer_unordered(CONCURRENT_REVIEWS).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// The empty namespace stands for all.
async fn is_allowed(
    api: &kube::Client,
    user: &Login,
    permission: Permission,
    namespace: &str,
) -> Result<bool, WriteError> {
    let LoginSource::Kubernetes { extra, .. } = &user.source else { return Ok(false) };
    let spec = SubjectAccessReviewSpec {
        user: user.name.strip_prefix(NAME_PREFIX).map(str::to_owned),
        groups: Some(user.groups.iter().cloned().collect()),
        extra: Some(extra.clone()),
        resource_attributes: Some(attributes(permission, namespace)),
        ..SubjectAccessReviewSpec::default()
    };
    let review = SubjectAccessReview { spec, ..SubjectAccessReview::default() };
    Ok(call(Api::all(api.clone()).create(&PostParams::default(), &review))
        .await?
        .status
        .is_some_and(|status| status.allowed))
}

pub(super) fn attributes(permission: Permission, namespace: &str) -> ResourceAttributes {
    let [verb, resource, subresource] = permission.map(|text| Some(text.to_owned()));
    ResourceAttributes {
        verb,
        resource,
        subresource,
        namespace: Some(namespace.to_owned()),
        ..ResourceAttributes::default()
    }
}
