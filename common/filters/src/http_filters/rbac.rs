//! The RBAC HTTP filter: denies the requests that authorization policies do not allow.

use std::{mem, sync::Arc};

use http::StatusCode;
use proto::{envoy::extensions::filters::http::rbac::v3::Rbac, google::protobuf::Any};

use super::{Decision, FilterRequest, HttpFilter, LocalReply};
use crate::{
    DenialReason, DryRun, RecordedAttributes, Sanitizer,
    protobuf::{XdsError, reject_unread_fields, unpack},
    provider_of_rule,
    rbac::{Authorization, DynamicMetadata, RbacDenial, RbacInput, Rules},
    source_of_rule,
};

/// Stored in a request's extensions: the `LOG` rules that it matches.
#[derive(Clone, Debug, Default)]
pub struct AuditedRules(pub Vec<Arc<str>>);

/// The rules that matched a request. Filters add theirs if it is among the request's extensions.
#[derive(Clone, Debug, Default)]
pub struct MatchedRules(pub Vec<String>);

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let mut wire: Rbac = unpack(config)?;
    let prefix = mem::take(&mut wire.shadow_rules_stat_prefix);
    let filter = Authorization::compile(wire.rules.take(), wire.shadow_rules.take(), &prefix)?;
    // The names of Envoy's statistics, which this proxy does not have.
    wire.rules_stat_prefix.clear();
    reject_unread_fields(&wire)?;
    Ok(Arc::new(filter))
}

impl HttpFilter for Authorization {
    fn reserve_headers(&self, sanitizer: &mut Sanitizer) {
        self.reserve_aliases(sanitizer);
    }

    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let input = RbacInput { connection: request.connection, request: Some((request.view(), request.client())) };
        let enforced = self.enforced.as_ref().map(|rules| rules.check(input));
        let mut metadata = request.head.extensions.get().cloned().unwrap_or_default();
        let shadow_denial = self.shadow_rules.as_ref().and_then(|rules| rules.check(input, &mut metadata));
        let filter_state = &mut request.head.extensions;
        if self.shadow_rules.is_some() {
            filter_state.insert::<DynamicMetadata>(metadata);
        }
        if let Some(denied) = shadow_denial {
            filter_state.insert(DryRun(denied.to_string()));
        }
        let allowed = match enforced.transpose() {
            Err(denied) => return Decision::LocalReply(denied.reply()),
            Ok(allowed) => allowed.unwrap_or_default(),
        };
        if let Some(rule) = allowed.by {
            filter_state.get_mut::<MatchedRules>().into_iter().for_each(|all| all.0.push(rule.to_string()));
        }
        if let Some(rule) = allowed.audited {
            filter_state.get_or_insert_default::<AuditedRules>().0.push(rule);
        }
        Decision::Continue
    }

    fn is_rechecked(&self) -> bool {
        true
    }

    fn is_indeterminate(&self, request: &FilterRequest<'_>, recorded: RecordedAttributes) -> bool {
        let input = RbacInput { connection: request.connection, request: Some((request.view(), request.client())) };
        self.depends_on_unrecorded(input, recorded)
    }

    fn reads_path(&self) -> bool {
        // Shadow rules either only report, or enable `ext_authz`, which reads the path itself.
        self.enforced.as_ref().is_some_and(Rules::reads_path)
    }
}

impl RbacDenial {
    /// The response to the denied request.
    pub fn reply(&self) -> LocalReply {
        let reason = match (&self.policy, self.policy.as_deref().and_then(provider_of_rule)) {
            (None, _) => DenialReason::NoAllowRule,
            (Some(rule), None) => DenialReason::DenyRule(rule.clone()),
            (Some(_), Some(provider)) => DenialReason::ProviderUnusable(provider.to_owned()),
        };
        let source = self.policy.as_deref().and_then(|rule| source_of_rule("AuthorizationPolicy", rule));
        LocalReply::denying(reason, self.to_string(), StatusCode::FORBIDDEN, "RBAC: access denied").with_source(source)
    }
}
