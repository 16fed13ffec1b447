//! Scheduled backups into a real `MinIO`, and a restore from there.

use harness::{
    Requirement,
    commands::{or_skip, run},
    tools,
};

use crate::run::host::{Host, User};

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_cluster_comes_back_from_the_bucket() {
    let minio = tools().join("minio");
    let Some(_) = or_skip(Requirement::MINIO, run(minio.to_str().unwrap(), &["--version"])) else { return };
    let Some(host) = Host::new(User::Root) else { return };
    host.write("backups.sh", include_str!("backups.sh"));
    let script =
        format!("timeout 240 bash -ex backups.sh {} > script.log 2>&1 || ! tail -n 30 *.log >&2", minio.display());
    host.run(&script).await.unwrap_or_else(|logs| panic!("{logs}"));
}
