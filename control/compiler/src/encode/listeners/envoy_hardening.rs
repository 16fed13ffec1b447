//! Configures an Envoy to reject what our proxy rejects without any configuration.
//!
//! - The certificates of hosts and administrators, on mesh mTLS ports.
//! - Resumed TLS sessions, where clients have certificates. Envoy does not verify the certificate again, so an expired
//!   one would work.
//! - A peer's certificate with an identity of another trust domain, also inside its own. Envoy copies all into
//!   `x-forwarded-client-cert`.
//! - A certificate of a gateway's client CA with an identity of the mesh, where policies apply. Envoy would match it as
//!   a principal.
//! - Methods in lower case, where policies apply. Policies compare them exactly, but many applications ignore their
//!   case.
//!
//! Envoy's SAN matchers cannot be negated, and RE2 has no lookahead. So the regexes enumerate everything else.

use std::collections::BTreeMap;

use proto::envoy::{
    config::{
        core::v3::transport_socket::ConfigType,
        listener::v3::{Filter, FilterChain, Listener, filter},
        rbac::v3::{
            Permission, Policy, Principal, Rbac,
            permission::Rule,
            principal::{Authenticated, Identifier},
            rbac::Action,
        },
        route::v3::header_matcher::HeaderMatchSpecifier,
    },
    extensions::{
        filters::{
            http::rbac::v3::Rbac as HttpRbac,
            network::{
                http_connection_manager::v3::{HttpConnectionManager, HttpFilter},
                rbac::v3::Rbac as NetworkRbac,
            },
        },
        transport_sockets::tls::v3::{
            CommonTlsContext, DownstreamTlsContext, common_tls_context::ValidationContextType,
            downstream_tls_context::SessionTicketKeysType,
        },
    },
    r#type::matcher::v3::string_matcher::MatchPattern,
};
use types::{RESERVED_NAMESPACES, SpiffeId, TrustDomain};

use crate::encode::{
    filters::{self, authorization, network_filter},
    resource::EncodedResource,
    tls::CERTIFICATE,
    wire::{any, edit, match_header, regex, safe_regex_matcher},
};

/// The same resource with these settings, if it is a listener.
pub fn hardened_for_envoy(resource: &EncodedResource, trust_domain: &TrustDomain) -> EncodedResource {
    let mut body = resource.body.clone();
    edit(&mut body, |listener: &mut Listener| {
        listener
            .filter_chains
            .iter_mut()
            .chain(&mut listener.default_filter_chain)
            .for_each(|chain| harden(chain, trust_domain));
    });
    EncodedResource { name: resource.name.clone(), version: resource.version, body }
}

fn harden(chain: &mut FilterChain, trust_domain: &TrustDomain) {
    let FilterChain { filters, transport_socket, .. } = chain;
    let mut has_policies = filters.iter().any(|filter| filter.name == authorization::NETWORK);
    for filter in filters.iter_mut() {
        if let Some(filter::ConfigType::TypedConfig(config)) = &mut filter.config_type {
            edit(config, |manager: &mut HttpConnectionManager| {
                if manager.http_filters.iter().any(|filter| filter.name == authorization::HTTP) {
                    has_policies = true;
                    manager.http_filters.insert(0, deny_lower_case_methods());
                }
            });
        }
    }
    let Some(ConfigType::TypedConfig(context)) = transport_socket.as_mut().and_then(|one| one.config_type.as_mut())
    else {
        return;
    };
    edit(context, |tls: &mut DownstreamTlsContext| {
        let Some(common) = tls.common_tls_context.as_mut().filter(|one| one.validation_context_type.is_some()) else {
            return;
        };
        if common.tls_certificate_sds_secret_configs.iter().any(|secret| secret.name == CERTIFICATE) {
            filters.splice(..0, peer_domain(common).map(|peer| deny_identities(&identities_outside(peer))));
            restrict(common);
        } else if has_policies {
            let own = trust_domain.as_str().replace('.', r"\.");
            filters.insert(0, deny_identities(&format!(r"(?i)\C*spiffe://{own}/\C*")));
        }
        tls.session_ticket_keys_type = Some(SessionTicketKeysType::DisableStatelessSessionResumption(true));
        tls.disable_stateful_session_resumption = true;
    });
}

pub(super) fn deny_lower_case_methods() -> HttpFilter {
    let method = match_header(":method", HeaderMatchSpecifier::StringMatch(safe_regex_matcher(".*[a-z].*")));
    let rules = Some(denying("method-in-lower-case", Rule::Header(method), Identifier::Any(true)));
    filters::filter(authorization::HTTP, any(&HttpRbac { rules, ..Default::default() }))
}

/// The trust domain of the peer whose trust bundle verifies the clients.
fn peer_domain(context: &CommonTlsContext) -> Option<&str> {
    let Some(ValidationContextType::CombinedValidationContext(combined)) = &context.validation_context_type else {
        return None;
    };
    combined.validation_context_sds_secret_config.as_ref()?.name.strip_prefix("spiffe://")
}

/// Envoy matches a principal against each SAN, and against the subject.
fn deny_identities(expression: &str) -> Filter {
    let principal_name = Some(safe_regex_matcher(expression));
    let principal = Identifier::Authenticated(Authenticated { principal_name });
    let rules = Some(denying("identity-from-the-wrong-ca", Rule::Any(true), principal));
    let config = NetworkRbac { rules, stat_prefix: "tcp.".to_owned(), ..Default::default() };
    network_filter(authorization::NETWORK, any(&config))
}

/// A regex for the SANs and subjects that are, or contain, a SPIFFE ID of another trust domain.
fn identities_outside(trust_domain: &str) -> String {
    // In older Envoys, a dot does not match a byte that is not UTF-8.
    let others = without_prefixes(&[&format!("{trust_domain}/")]).replace(".*", r"\C*");
    format!(r"(?i)\C+spiffe://\C*|spiffe://{others}")
}

fn denying(name: &str, rule: Rule, identifier: Identifier) -> Rbac {
    let policy = Policy {
        permissions: vec![Permission { rule: Some(rule) }],
        principals: vec![Principal { identifier: Some(identifier) }],
        ..Default::default()
    };
    Rbac { action: Action::Deny.into(), policies: [(name.to_owned(), policy)].into(), ..Default::default() }
}

/// Excludes the identities of [`RESERVED_NAMESPACES`].
fn restrict(context: &mut CommonTlsContext) {
    let Some(ValidationContextType::CombinedValidationContext(combined)) = &mut context.validation_context_type else {
        return;
    };
    let names = combined.default_validation_context.iter_mut().flat_map(|one| &mut one.match_typed_subject_alt_names);
    for pattern in names.filter_map(|name| name.matcher.as_mut()?.match_pattern.as_mut()) {
        match pattern {
            MatchPattern::Prefix(domain) => *pattern = MatchPattern::SafeRegex(regex(&workloads_of(domain))),
            // Without any matcher, Envoy would accept every client.
            MatchPattern::Exact(uri) if SpiffeId::parse(uri).is_ok_and(|id| id.is_reserved()) => uri.insert(0, '!'),
            _ => {}
        }
    }
}

/// A regex for the SPIFFE IDs of workloads. `domain`: `spiffe://TRUST_DOMAIN/`.
fn workloads_of(domain: &str) -> String {
    let reserved = RESERVED_NAMESPACES.map(|namespace| format!("ns/{namespace}/"));
    domain.replace('.', r"\.") + &without_prefixes(&reserved.each_ref().map(String::as_str))
}

/// A regex for all strings that start with none of `prefixes`, whose only special character is the dot.
fn without_prefixes(prefixes: &[&str]) -> String {
    let mut rests = BTreeMap::<&str, Vec<&str>>::new();
    for (first, rest) in prefixes.iter().map(|prefix| prefix.split_at(1)) {
        rests.entry(first).or_default().push(rest);
    }
    let mut choices = vec![format!("[^{}].*", rests.keys().copied().collect::<String>())];
    let unfinished = rests.iter().filter(|(_, rests)| !rests.contains(&""));
    choices
        .extend(unfinished.map(|(first, rests)| format!("{}{}", first.replace('.', r"\."), without_prefixes(rests))));
    format!("(?:{})?", choices.join("|"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_workloads_of_the_trust_domain_match() {
        let workloads = types::full_match_regex(&super::workloads_of("spiffe://a.b/")).unwrap();
        for (id, expected) in [
            ("a.b/ns/default/sa/meshstore-hosts", true),
            ("a.b/ns/meshstore-host/sa/x", true),
            ("a.b/ns/meshstore-systems/sa/x", true),
            ("a.b/other/path", true),
            ("a.b/ns/meshstore-hosts/sa/x", false),
            ("a.b/ns/meshstore-system/sa/admin", false),
            ("axb/ns/default/sa/x", false),
        ] {
            assert_eq!(workloads.is_match(format!("spiffe://{id}").as_ref()), expected, "{id}");
        }
    }
}
