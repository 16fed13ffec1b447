//! Many concurrent changes of the mesh configuration, through all members.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use harness::{Cluster, eventually};
use proto::mesh::{ApplyRequest, DiffRequest, HistoryRequest, RollbackRequest, Source};

const WRITERS: usize = 12;
/// More than the attempts of a commit, so that a member which always loses would fail.
const CHANGES: usize = 25;

fn change(writer: usize, port: usize) -> ApplyRequest {
    let text = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: s{writer}}}, spec: {{ports: [{{port: {port}}}]}}}}"
    );
    let sources = vec![Source { name: "service.yaml".to_owned(), text }];
    ApplyRequest { sources, message: format!("{writer} {port}"), ..ApplyRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_change_of_a_burst_on_three_members_is_stored_with_its_own_history() {
    let cluster = Cluster::of_three().await;
    let admins = [0, 1, 2].map(|at| cluster.administrator(at));
    for admin in &admins {
        eventually("the mesh API", || async { admin.mesh_history(HistoryRequest::default()).await.ok() }).await;
    }
    let written = join_all((0..WRITERS).map(async |writer| {
        let mut messages = Vec::new();
        for port in 0..=CHANGES {
            let applied = admins[writer % 3].mesh_apply(change(writer, port)).await;
            assert_eq!(applied.is_ok(), port != 0, "{applied:?}");
            messages.extend(applied.map(|applied| (applied.revision, change(writer, port).message)));
        }
        messages
    }));
    let written: BTreeMap<_, _> = written.await.into_iter().flatten().collect();
    assert_eq!(written.len(), WRITERS * CHANGES);

    let history = admins[0].mesh_history(HistoryRequest { limit: 500, ..HistoryRequest::default() }).await.unwrap();
    let entries = history.entries.into_iter().take(written.len());
    assert_eq!(entries.map(|entry| (entry.revision, entry.message)).collect::<BTreeMap<_, _>>(), written);

    let middle = *written.keys().nth(written.len() / 2).unwrap();
    let diff = async |from, to| admins[1].mesh_diff(DiffRequest { from, to, filter: None }).await.unwrap().len();
    assert_eq!(diff(middle - 1, middle).await, 1);
    let rollback = admins[2].mesh_rollback(RollbackRequest { to: middle, ..RollbackRequest::default() }).await.unwrap();
    assert_eq!(diff(middle, rollback.result.unwrap().revision).await, 0);
}
