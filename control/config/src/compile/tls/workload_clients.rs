//! Makes an Envoy reject the certificates of hosts and administrators on its mesh mTLS ports. Our proxy needs no
//! configuration for that.
//!
//! - Envoy's SAN matchers cannot be negated, and RE2 has no lookahead. So the expression spells out every other path.

use std::collections::BTreeMap;

use proto::envoy::{
    config::{core::v3::transport_socket::ConfigType, listener::v3::Listener},
    extensions::transport_sockets::tls::v3::{
        CommonTlsContext, DownstreamTlsContext, common_tls_context::ValidationContextType,
    },
    r#type::matcher::v3::string_matcher::MatchPattern,
};
use types::{RESERVED_NAMESPACES, SpiffeId};

use super::CERTIFICATE;
use crate::compile::{
    EncodedResource,
    wire::{edit, regex},
};

/// The same resource, in which no listener accepts an identity of [`RESERVED_NAMESPACES`].
pub fn with_workload_clients_only(resource: &EncodedResource) -> EncodedResource {
    let mut body = resource.body.clone();
    edit(&mut body, |listener: &mut Listener| {
        let chains = listener.filter_chains.iter_mut().chain(&mut listener.default_filter_chain);
        for socket in chains.filter_map(|chain| chain.transport_socket.as_mut()) {
            if let Some(ConfigType::TypedConfig(context)) = &mut socket.config_type {
                edit(context, |tls: &mut DownstreamTlsContext| tls.common_tls_context.iter_mut().for_each(restrict));
            }
        }
    });
    EncodedResource { name: resource.name.clone(), version: resource.version, body }
}

fn restrict(context: &mut CommonTlsContext) {
    if !context.tls_certificate_sds_secret_configs.iter().any(|secret| secret.name == CERTIFICATE) {
        return;
    }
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

/// An expression for the SPIFFE IDs of workloads. `domain`: `spiffe://TRUST_DOMAIN/`.
fn workloads_of(domain: &str) -> String {
    let reserved = RESERVED_NAMESPACES.map(|namespace| format!("ns/{namespace}/"));
    domain.replace('.', r"\.") + &without_prefixes(&reserved.each_ref().map(String::as_str))
}

/// An expression for all strings that start with none of `prefixes`, which have no special characters.
fn without_prefixes(prefixes: &[&str]) -> String {
    let mut rests = BTreeMap::<&str, Vec<&str>>::new();
    for (first, rest) in prefixes.iter().map(|prefix| prefix.split_at(1)) {
        rests.entry(first).or_default().push(rest);
    }
    let mut choices = vec![format!("[^{}].*", rests.keys().copied().collect::<String>())];
    let unfinished = rests.iter().filter(|(_, rests)| !rests.contains(&""));
    choices.extend(unfinished.map(|(first, rests)| format!("{first}{}", without_prefixes(rests))));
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
