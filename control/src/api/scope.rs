//! Confines editors to their namespaces.

use resources::{
    Problem,
    kinds::editor_grant::{EditorGrant, EditorScope},
};
use tonic::Status;
use types::{SpiffeId, UserRole};

use super::MeshApi;
use crate::{editor::Change, status::status};

impl MeshApi {
    /// The changes that `author` may not make.
    pub(super) async fn outside_scope(&self, author: &SpiffeId, changes: &[Change]) -> Result<Vec<Problem>, Status> {
        let Some((UserRole::Editor, name)) = author.user() else { return Ok(Vec::new()) };
        let compiled = self.editor.newest().await.map_err(|error| status(&error))?;
        let grants = compiled.snapshot.all::<EditorGrant>().filter(|(stored, _)| stored.id().name == name);
        let grants = grants.map(|(stored, grant)| (stored.id().namespace.as_str(), grant));
        let scope = EditorScope::new(grants, &compiled.snapshot.domain);
        Ok(changes.iter().flat_map(|change| change.outside(&scope)).collect())
    }
}
