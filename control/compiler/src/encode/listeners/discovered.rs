//! HTTP filters whose content comes by ECDS.
//!
//! An Envoy drains its connections when a listener changes, and any tenant can write a product. So an Envoy's listener
//! has fixed filters in the place of products and limits, and only their content changes.

use prost::Name;
use proto::envoy::{
    config::core::v3::{ExtensionConfigSource, TypedExtensionConfig},
    extensions::filters::{
        http::filter_chain::v3::{FilterChain, FilterChainConfig},
        network::http_connection_manager::v3::{HttpFilter, http_filter::ConfigType},
    },
};

use crate::encode::{
    filters::NamedFilter,
    wire::{any, from_ads},
};

/// A filter that has the content of the ECDS resource with its name. The listener warms until that has arrived.
pub(super) fn filter(name: &str) -> HttpFilter {
    let source = ExtensionConfigSource {
        config_source: Some(from_ads()),
        type_urls: vec![FilterChainConfig::type_url()],
        ..ExtensionConfigSource::default()
    };
    HttpFilter { name: name.to_owned(), config_type: Some(ConfigType::ConfigDiscovery(source)), ..Default::default() }
}

/// The ECDS resource for a [`filter`]. Envoy replaces all of its filters atomically.
pub(super) fn content(name: String, filters: Vec<NamedFilter>) -> TypedExtensionConfig {
    let extension = |NamedFilter { name, config }| TypedExtensionConfig { name, typed_config: Some(config) };
    let chain = FilterChain { filters: filters.into_iter().map(extension).collect() };
    let config = FilterChainConfig { default_filter_chain: Some(chain).filter(|chain| !chain.filters.is_empty()) };
    TypedExtensionConfig { name, typed_config: Some(any(&config)) }
}
