//! Parses the settings of ingress-nginx: the annotations of an Ingress, the keys of its `ConfigMap`, and snippets.
//!
//! Owns: the table of all settings, their syntax, and the subset of nginx's configuration language.
//! In:   an Ingress, and the `ConfigMap` of its class.
//! Out:  their [`Annotations`], and a [`Finding`] for each setting that does not work as it is written.

mod annotations;
pub mod snippet;

pub use annotations::{
    Annotations, AuthUrl, Finding, KEY_FIELD, NGINX_CONTROLLER, VALUE_BYTES_MAX, annotation_names, check_class,
    hash_key,
};
