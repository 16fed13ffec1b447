//! Assembles the listeners whose server names arrive one by one. See [`ServerName`].
//!
//! The control plane sends all changes of a revision in one response, and each such listener has at least one server
//! name. A listener without any is either incomplete or about to be removed, so it is not assembled.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Instant,
};

use filters::protobuf::unpack;
use proto::{envoy::config::listener::v3::Listener, google::protobuf::Any};
use xds::{ListenerConfig, ServerName};

use super::{ResourceError, SnapshotBuilder, same_name};

/// The parts of the listeners. All keys are the names of listeners.
#[derive(Default)]
pub(super) struct ListenerParts {
    templates: BTreeMap<String, ListenerConfig>,
    /// The server names of each listener, by their own names.
    server_names: BTreeMap<String, BTreeMap<String, ServerName>>,
    /// The listeners with a part that has changed since they were assembled.
    changed: BTreeSet<String>,
}

impl SnapshotBuilder {
    /// Accepts an LDS resource: a listener, or a server name of one.
    pub(super) fn accept_listener(&mut self, name: &str, any: &Any, now: Instant) -> Result<(), ResourceError> {
        let wire: Listener = unpack(any)?;
        same_name(name, &wire.name)?;
        let parts = &mut self.listener_parts;
        if let Some((listener, server_name)) = ServerName::split(name) {
            let compiled = ServerName::compile(wire)?;
            parts.server_names.entry(listener.to_owned()).or_default().insert(server_name.to_owned(), compiled);
            parts.changed.insert(listener.to_owned());
            return Ok(());
        }
        let config = ListenerConfig::compile(wire)?;
        if config.has_templates() {
            parts.templates.insert(name.to_owned(), config);
            parts.changed.insert(name.to_owned());
        } else {
            parts.templates.remove(name);
            self.listeners.insert(config.name.clone(), (Arc::new(config), now + self.warming));
        }
        Ok(())
    }

    pub(super) fn remove_listener(&mut self, name: &str) {
        let parts = &mut self.listener_parts;
        let Some((listener, server_name)) = ServerName::split(name) else {
            parts.templates.remove(name);
            self.listeners.remove(name);
            return;
        };
        if parts.server_names.get_mut(listener).is_some_and(|all| all.remove(server_name).is_some() && all.is_empty()) {
            parts.server_names.remove(listener);
        }
        parts.changed.insert(listener.to_owned());
    }

    /// Accepts a new version of each listener whose parts have changed. Nothing is parsed again.
    pub(super) fn assemble_listeners(&mut self, now: Instant) {
        let ListenerParts { templates, server_names, changed } = &mut self.listener_parts;
        for name in mem::take(changed) {
            let assembled = || templates.get(&name)?.with_server_names(server_names.get(&name)?.values());
            if let Some(config) = assembled() {
                self.listeners.insert(config.name.clone(), (Arc::new(config), now + self.warming));
            }
        }
    }
}
