//! Keeps new kinds and fields out of the store until every member can decode them.
//!
//! Owns: the schema of this member below [`KEY_PREFIX`].
//!
//! - Each member publishes the kinds, fields and enum values that it knows. The schema stays while the member is down,
//!   since it will read the store again. It is ignored once the member is removed from the cluster.
//! - A member that still reads a resource that is too new for it, after a downgrade or a restore, fails closed.

use std::sync::Arc;

use client::{Client, ClientError, Get, Op};
use compiler::CompiledMesh;
use resources::{Diagnostic, ParsedResource, SCHEMA, SchemaSkew};

/// The key prefix of the members' schemas, which the ID of a member follows. It begins like the configuration's prefix,
/// so one watch covers both.
const KEY_PREFIX: &str = "/mesh/config-schemas/";

/// The ID of the member in the key of a schema.
pub(crate) fn member_of_key(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key).ok()?.strip_prefix(KEY_PREFIX)
}

/// The operation that publishes the schema of this member. `None` if the store has it.
pub(crate) async fn publish(client: &Client, member: &str) -> Result<Option<Op>, ClientError> {
    let key = format!("{KEY_PREFIX}{member}");
    let is_stored = client.get(Get::key(key.clone())).await?.kvs.iter().any(|kv| kv.value == SCHEMA);
    Ok((!is_stored).then(|| Op::put(key, SCHEMA)))
}

/// The members that cannot decode all that this one can, each with its name. Outside of a rolling upgrade there are
/// none.
#[derive(Debug, Default)]
pub(crate) struct OlderMembers(Vec<(String, SchemaSkew)>);

impl OlderMembers {
    /// The members whose schemas `compiled` has. If the store does not list its members, all count as members.
    pub(crate) async fn find(client: &Client, compiled: Option<Arc<CompiledMesh>>) -> Self {
        let skews = compiled.map_or_default(|compiled| compiled.snapshot.schema_skews.clone());
        if skews.is_empty() {
            return Self::default();
        }
        let members = client.member_list().await.ok().map(|list| list.members);
        let name = |id: &String| match &members {
            Some(members) => {
                members.iter().find(|member| format!("{:x}", member.id) == *id).map(|member| member.name.clone())
            }
            None => Some(id.clone()),
        };
        Self(skews.iter().filter_map(|(id, skew)| Some((name(id)?, skew.clone()))).collect())
    }

    /// The error for storing a resource that one of them could not decode.
    pub(crate) fn diagnostic(&self, parsed: Option<&ParsedResource>) -> Option<Diagnostic> {
        let ParsedResource { resource, origin, .. } = parsed?;
        let (member, field) = self.0.iter().find_map(|(member, skew)| Some((member, skew.first_used(resource)?)))?;
        let message = format!("the member {member} runs an earlier release, which does not know this");
        Some(origin.diagnostic(&resource.id, field, message, "upgrade all members first".to_owned()))
    }
}
