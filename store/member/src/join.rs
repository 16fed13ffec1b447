//! How new members join: an administrator creates a join token, and the new member uses it.
//!
//! - A join token is valid once, for one member with one name. Its secret is shown once. The cluster keeps only a
//!   hash.
//! - A new member receives the keys of the cluster's CAs. The join token contains the hash of a CA certificate, so
//!   the new member sends its secret only to that cluster.

pub(crate) mod data_dir;
pub(crate) mod service;

/// Longest name of a member, bytes.
const NAME_BYTES_MAX: usize = 253;

/// Whether a member may have this name. `--initial-cluster` cannot express other names.
fn is_member_name(name: &str) -> bool {
    let is_allowed =
        |character: char| !character.is_whitespace() && !character.is_control() && !"=,".contains(character);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_names_fit_into_initial_cluster() {
        for name in ["a", "node-1.example", "größer", &"x".repeat(NAME_BYTES_MAX)] {
            assert!(is_member_name(name), "{name}");
        }
        for name in ["", "a b", "a=b", "a,b", "a\n", &"x".repeat(NAME_BYTES_MAX + 1)] {
            assert!(!is_member_name(name), "{name}");
        }
    }
}
