//! Attaches the `AuthorizationPolicy`s of a workload to its listeners. Source: Istio's `pilot/pkg/security/authz`.
//!
//! If the provider of a `CUSTOM` policy is unavailable, or if policies name several, everything that their rules match
//! is denied. A dry run may name another provider.

mod rule;

use std::collections::BTreeSet;

use model::{AccessAction, AccessPolicy, AuthProtocol, AuthProvider, FilterKind, Listener, Traffic};
use resources::kinds::{authorization_policy::Action, cluster_peer::ClusterPeer};

use super::protected;
use crate::{
    mesh::{
        MeshContext,
        policies::{AppliedPolicy, authorization_policies},
    },
    proxy::Proxy,
    translate::{istio::authorizer, source_of},
};

pub(crate) use rule::{Port, access_rule};

/// The trust domains that rules can name.
pub(super) struct TrustDomains {
    /// The mesh's trust domain and its aliases.
    own: Vec<String>,
    /// The trust domains of peers and of external CAs, unless they are aliases.
    federated: Vec<String>,
}

impl TrustDomains {
    pub(super) fn of(MeshContext { mesh, trust_domain, .. }: &MeshContext) -> Self {
        let own = mesh.snapshot.mesh_config.trust_domains(trust_domain);
        let peers = mesh.snapshot.all::<ClusterPeer>().map(|(_, peer)| peer.trust_domain.clone());
        let peers = peers.chain(mesh.snapshot.mesh_config.external_trust_domains(trust_domain));
        Self { federated: peers.filter(|peer| !own.contains(peer)).collect(), own }
    }

    /// Describes the port for which authorization rules are compiled: its numbers, whether it carries HTTP, and the
    /// trust domains.
    pub(super) fn port<'a>(&'a self, numbers: &'a [u16], traffic: Traffic) -> Port<'a> {
        Port { numbers, is_http: traffic == Traffic::Requests, trust_domains: &self.own, federated: &self.federated }
    }
}

pub(super) fn attach(listeners: &mut [Listener], context: &MeshContext, proxy: &Proxy) {
    let policies = with_actions(authorization_policies(&context.snapshot, &proxy.namespace, &proxy.labels), context);
    let trust_domains = TrustDomains::of(context);
    for (listener, numbers) in protected(listeners) {
        for traffic in [Traffic::Requests, Traffic::Tcp] {
            for (applied, action) in &policies {
                if !listener.carries(traffic) || traffic == Traffic::Tcp && skips_tcp(applied, action, listener) {
                    continue;
                }
                let (source, port) = (source_of(applied.id()), trust_domains.port(&numbers, traffic));
                let rules = applied.policy().rules.iter().enumerate();
                let rules = rules.filter_map(|rule| access_rule(&source, rule, port, *action == AccessAction::Allow));
                let policy =
                    AccessPolicy { action: action.clone(), is_dry_run: applied.is_dry_run, rules: rules.collect() };
                listener.add_filter(source, traffic, FilterKind::Authorization(policy));
            }
        }
    }
}

/// The policies with their actions, ordered so that those of one provider are consecutive. A dry run without a provider
/// is left out.
fn with_actions(mut policies: Vec<AppliedPolicy>, context: &MeshContext) -> Vec<(AppliedPolicy, AccessAction)> {
    let provider_name = |applied: &AppliedPolicy| Some(applied.policy().provider.as_ref()?.name.clone());
    policies.sort_by_cached_key(|applied| (applied.is_dry_run, provider_name(applied)));
    let enforced: BTreeSet<_> = policies.iter().filter(|one| !one.is_dry_run).filter_map(provider_name).collect();
    let action = |applied: &AppliedPolicy| match applied.policy().action {
        Action::Allow => Some(AccessAction::Allow),
        Action::Deny => Some(AccessAction::Deny),
        Action::Audit => Some(AccessAction::Audit),
        Action::Custom => {
            let name = provider_name(applied)?;
            let service = authorizer(context, &name).filter(|_| applied.is_dry_run || enforced.len() == 1);
            let has_effect = service.is_some() || !applied.is_dry_run;
            has_effect.then(|| AccessAction::Custom(Box::new(AuthProvider { name, service })))
        }
    };
    policies.into_iter().filter_map(|applied| action(&applied).map(|action| (applied, action))).collect()
}

/// Whether a policy does not apply to TCP, because its provider checks only requests. On a port that detects its
/// protocol, a caller could evade such a provider. So there, the policy denies the connections that it matches.
fn skips_tcp(applied: &AppliedPolicy, action: &AccessAction, listener: &Listener) -> bool {
    let AccessAction::Custom(provider) = action else { return false };
    let checks_only_requests = provider.service.as_ref().is_some_and(|auth| auth.protocol != AuthProtocol::Grpc);
    checks_only_requests && (applied.is_dry_run || !listener.detects_protocol())
}
