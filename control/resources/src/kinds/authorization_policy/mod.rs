//! Istio's `AuthorizationPolicy`: which requests and connections a workload accepts.
//!
//! - A policy holds for the workloads that its selector matches, in its namespace; in the root namespace, in the whole mesh.
//! - Policies of all scopes are united. A request is refused if a `DENY` rule matches, or if there is an `ALLOW` policy and
//!   none of its rules match. `AUDIT` rules only mark requests. What `CUSTOM` rules match is also decided by a provider.
//! - `compile/authorization.rs` turns the policies of a proxy into Envoy's filters.

mod provider;
mod validate;
mod warnings;

use super::{
    ConfigKind, Names,
    check::Check,
    peer_authentication::MatchLabels,
    policy_scope::{Scope, TargetRef},
    resource::Stored,
};
use crate::document::field::{choice, message};

pub use validate::{cidr, claim_path, header_name};

/// On a policy with this annotation, the verdict is counted and not enforced.
const DRY_RUN: &str = "istio.io/dry-run";

message! {
    /// Which requests and connections workloads accept.
    AuthorizationPolicy {
        /// Unset means all workloads of the namespace, or of the mesh in the root namespace.
        selector: Option<MatchLabels>,
        /// The older form of `target_refs`.
        target_ref: Option<Box<TargetRef>>,
        /// Instead of `selector`: Gateways, their classes, or Services.
        target_refs: Vec<TargetRef>,
        /// One of them has to match. Without rules, an `ALLOW` policy matches nothing, so everything is refused.
        rules: Vec<Rule>,
        action: Action,
        /// With the action `CUSTOM`: who decides about the requests that a rule matches.
        provider: Option<Provider>,
    }
}

choice! {
    Action { Allow = "ALLOW", Deny = "DENY", Audit = "AUDIT", Custom = "CUSTOM", }
}

message! {
    Provider {
        /// That of one of the mesh's `extensionProviders`.
        name: String,
    }
}

message! {
    /// `from`, `to` and `when` have to match. An empty rule matches everything.
    Rule {
        /// One of them has to match.
        from: Option<Vec<From>>,
        /// One of them has to match.
        to: Option<Vec<To>>,
        /// All of them have to match.
        when: Vec<When>,
    }
}

message! {
    From {
        source: Option<Source>,
    }
}

message! {
    /// The caller. All given fields have to match. A text is exact, `PREFIX*`, `*SUFFIX`, or `*` for any.
    Source {
        /// SPIFFE IDs without `spiffe://`.
        principals: Vec<String>,
        not_principals: Vec<String>,
        namespaces: Vec<String>,
        not_namespaces: Vec<String>,
        /// The first part of SPIFFE IDs.
        trust_domains: Vec<String>,
        not_trust_domains: Vec<String>,
        /// `NAMESPACE/NAME`, or `NAME` in the policy's namespace.
        service_accounts: Vec<String>,
        not_service_accounts: Vec<String>,
        /// Addresses and networks. Behind a gateway, this is the gateway.
        ip_blocks: Vec<String>,
        not_ip_blocks: Vec<String>,
        /// The client's address, as the gateway saw it.
        remote_ip_blocks: Vec<String>,
        not_remote_ip_blocks: Vec<String>,
        /// Users, as `ISSUER/SUBJECT` of their tokens. A `RequestAuthentication` says which tokens are accepted.
        request_principals: Vec<String>,
        not_request_principals: Vec<String>,
    }
}

message! {
    To {
        operation: Option<Operation>,
    }
}

message! {
    /// What is asked for. All given fields have to match.
    Operation {
        /// With the port, if the request has one. Upper and lower case are the same.
        hosts: Vec<String>,
        not_hosts: Vec<String>,
        /// Ports on which the workload listens.
        ports: Vec<String>,
        not_ports: Vec<String>,
        /// For gRPC, `POST`.
        methods: Vec<String>,
        not_methods: Vec<String>,
        /// For gRPC, `/PACKAGE.SERVICE/METHOD`. `{*}` is one segment, `{**}` any number.
        paths: Vec<String>,
        not_paths: Vec<String>,
    }
}

message! {
    When {
        /// Such as `request.headers[X]`, `source.ip` or `request.auth.claims[X]`.
        key: String,
        /// One of them has to match.
        values: Vec<String>,
        /// None of them may match.
        not_values: Vec<String>,
    }
}

impl AuthorizationPolicy {
    /// The fields that name its workloads.
    pub fn scope(&self) -> Scope<'_> {
        Scope {
            selector: self.selector.as_ref(),
            target_ref: self.target_ref.as_deref(),
            target_refs: &self.target_refs,
        }
    }
}

impl ConfigKind for AuthorizationPolicy {
    const NAMES: Names = Names::security("AuthorizationPolicy", "authorizationpolicies", &["ap"]);

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        validate::validate(self, check);
        warnings::check(self, check);
    }
}

/// Reads the annotation as Go reads a truth value. A policy with any other text is enforced.
pub fn is_dry_run(stored: &Stored) -> bool {
    let value = stored.resource.annotations.get(DRY_RUN).map(String::as_str);
    matches!(value, Some("1" | "t" | "T" | "true" | "TRUE" | "True"))
}
