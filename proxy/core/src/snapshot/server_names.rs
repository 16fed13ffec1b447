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
use xds::{ListenerConfig, ServerName, ServerNames};

use super::{ResourceError, SnapshotBuilder, same_name};

/// The parts of the listeners. All keys are the names of listeners.
#[derive(Default)]
pub(super) struct ListenerParts {
    templates: BTreeMap<String, ListenerConfig>,
    server_names: BTreeMap<String, ServerNames>,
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
            parts.server_names.entry(listener.to_owned()).or_default().set(server_name, Some(compiled));
            parts.changed.insert(listener.to_owned());
            return Ok(());
        }
        let config = ListenerConfig::compile(wire)?;
        if config.has_templates() {
            parts.templates.insert(name.to_owned(), config);
            parts.changed.insert(name.to_owned());
        } else {
            parts.templates.remove(name);
            self.set_listener(config.name.clone(), Some((Arc::new(config), now + self.warming)));
        }
        Ok(())
    }

    pub(super) fn remove_listener(&mut self, name: &str) {
        let parts = &mut self.listener_parts;
        let Some((listener, server_name)) = ServerName::split(name) else {
            parts.templates.remove(name);
            self.set_listener(name.into(), None);
            return;
        };
        let Some(names) = parts.server_names.get_mut(listener) else { return };
        names.set(server_name, None);
        if names.count() == 0 {
            parts.server_names.remove(listener);
        }
        parts.changed.insert(listener.to_owned());
    }

    /// Accepts a new version of each listener whose parts have changed. Nothing is parsed again.
    pub(super) fn assemble_listeners(&mut self, now: Instant) {
        for name in mem::take(&mut self.listener_parts.changed) {
            let ListenerParts { templates, server_names, .. } = &self.listener_parts;
            let assembled = || templates.get(&name)?.with_server_names(server_names.get(&name)?);
            if let Some(config) = assembled() {
                self.set_listener(config.name.clone(), Some((Arc::new(config), now + self.warming)));
            }
        }
    }

    /// Replaces or removes a listener, and updates the subscriptions by the difference.
    fn set_listener(&mut self, name: Arc<str>, new: Option<(Arc<ListenerConfig>, Instant)>) {
        let old = self.listeners.set(name, new.clone());
        let new = new.map(|(config, _)| config);
        if let Some(added) = new.as_ref().map(|new| new.without_server_names_of(old.as_deref())) {
            added.route_names().for_each(|name| self.hosts.route_names.acquire(name));
            added.secret_names().for_each(|name| self.secret_names.acquire(name));
        }
        if let Some(removed) = old.map(|old| old.without_server_names_of(new.as_deref())) {
            removed.route_names().for_each(|name| self.hosts.route_names.release(name));
            removed.secret_names().for_each(|name| self.secret_names.release(name));
        }
    }
}
